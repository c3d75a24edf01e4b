package wire

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const most = 1 << 20

// registration returns the message with which a target registers at startup.
func registration() *Message {
	const iqn = "iqn.2013-05.com.magedu:tsan.disk1"
	return &Message{Function: DevAttrReg, Replace: true, Transaction: 7, Attrs: []Attr{
		Str(NodeName, iqn), Str(EntityID, "127.0.0.1"), Ask(Delimiter),
		Str(EntityID, "127.0.0.1"), Num(EntityProtocol, ProtocolISCSI), Addr(PortalIP, netip.MustParseAddr("127.0.0.1")),
		Num(PortalPort, 23977), Num(SCNPort, 54271), Str(NodeName, iqn), Num(NodeType, TypeTarget),
	}}
}

// The encoding matches the standard in its header, tags, lengths and the zero padding of text.
func TestBytes(t *testing.T) {
	t.Parallel()
	m := &Message{Function: DevAttrQry, Transaction: 0x0102, Attrs: []Attr{Str(NodeName, "iqn.a"), Ask(Delimiter),
		Num(NodeType, 1)}}
	want := "0001" + "0002" + "0024" + "8c00" + "0102" + "0000" +
		"00000020" + "00000008" + "69716e2e61000000" + "0000000000000000" + "00000021" + "00000004" + "00000001"
	if got := hex.EncodeToString(m.Append(nil)); got != want {
		t.Errorf("%s, want %s", got, want)
	}
	r := &Message{Function: DevAttrQry, Response: true, Server: true, Status: NoSuchEntry}
	if got := hex.EncodeToString(r.Append(nil)); got != "0001"+"8002"+"0004"+"4c00"+"0000"+"0000"+"00000009" {
		t.Errorf("a response is %s", got)
	}
	if b := registration().Append(nil); len(b) != headerLen+208 || b[6] != 0x9c {
		t.Errorf("tgtd's registration has %d bytes and the flags %x", len(b), b[6:8])
	}
}

func TestRoundTrip(t *testing.T) {
	t.Parallel()
	long := &Message{Function: DevAttrQry, Response: true, Server: true, Transaction: 9}
	for i := range 3000 { // spans several PDUs, split at arbitrary offsets
		long.Attrs = append(long.Attrs, Str(NodeName, "iqn.2026-01.x:"+strings.Repeat("a", i%200)), Num(NodeIndex, uint32(i)))
	}
	var stream []byte
	all := []*Message{registration(), long, {Function: ESI, Server: true, Attrs: []Attr{Time(Timestamp, 1<<40)}}}
	for _, m := range all {
		stream = m.Append(stream)
	}
	r := bytes.NewReader(stream)
	for _, want := range all {
		got, err := Read(r, most)
		if err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%v of %d attributes came back as %v of %d", want.Function, len(want.Attrs), got.Function, len(got.Attrs))
		}
	}
	if _, err := Read(r, most); !errors.Is(err, io.EOF) {
		t.Errorf("the end: %v", err)
	}
}

func TestParts(t *testing.T) {
	t.Parallel()
	m := registration()
	key, rest := m.Parts()
	if m.Source() != "iqn.2013-05.com.magedu:tsan.disk1" || len(key) != 1 || key[0].Str() != "127.0.0.1" || len(rest) != 7 {
		t.Errorf("%s: %v, %v", m.Source(), key, rest)
	}
	if a := rest[2]; a.Addr() != netip.MustParseAddr("127.0.0.1") {
		t.Errorf("%v", a)
	}
	none := &Message{Function: DevAttrQry, Attrs: []Attr{Ask(Delimiter), Ask(NodeName)}}
	if key, rest := none.Parts(); none.Source() != "" || len(key) != 0 || len(rest) != 1 {
		t.Errorf("without a source: %v, %v", key, rest)
	}
}

// A malformed message gets a response if the next message can still be located. A length that
// exceeds the available data is never trusted.
func TestBroken(t *testing.T) {
	t.Parallel()
	one := func(a ...Attr) []byte { return (&Message{Function: DevAttrQry, Transaction: 5, Attrs: a}).Append(nil) }
	at := func(b []byte, i int, v ...byte) []byte {
		b = bytes.Clone(b)
		copy(b[i:], v)
		return b
	}
	good := one(Str(NodeName, "iqn.a"))
	for name, c := range map[string]struct {
		bytes       []byte
		recoverable bool
		why         string
	}{
		"a longer value than there is":    {at(good, 16, 0, 1, 0, 0), true, "invalid length 65536"},
		"half an attribute":               {at(one(Ask(NodeName)), 5, 4)[:16], true, "trailing bytes"},
		"a name with a C1 control":        {one(Str(NodeName, "iqn.\u009ba")), true, "is not valid text"},
		"an identifier with a C1 control": {one(Str(EntityID, "a\u0085")), true, "is not valid text"},
		"a name with a line feed":         {one(Str(NodeName, "iqn.\na")), true, "is not valid text"},
		"a name that is too long":         {one(Str(NodeName, strings.Repeat("a", 224))), true, "the limit is 223"},
		"a name behind the name":          {one(Attr{NodeName, []byte("a\x00b\x00")}), true, "after its terminating NUL"},
		"a number of 8 bytes":             {one(Attr{NodeType, make([]byte, 8)}), true, "8 bytes, expected 4"},
		"another version":                 {at(good, 1, 2), false, "version 2"},
		"a length that is not even":       {at(good, 5, 15), false, "multiple of 4"},
		"a signature":                     {at(good, 6, 0xac), false, "signed"},
		"the second PDU alone":            {at(good, 11, 1), false, "PDU 1, expected PDU 0"},
		"half a message":                  {good[:20], false, "unexpected EOF"},
		"too much":                        {one(make([]Attr, most/8+1)...), false, "more than"},
	} {
		_, err := Read(bytes.NewReader(c.bytes), most)
		var fe *FormatError
		if err == nil || !strings.Contains(err.Error(), c.why) || errors.As(err, &fe) != c.recoverable {
			t.Errorf("%s: %v", name, err)
		}
		if fe != nil && (fe.Status != Malformed || fe.Message.Transaction != 5 && name != "half an attribute") {
			t.Errorf("%s is answered with %v to transaction %d", name, fe.Status, fe.Message.Transaction)
		}
	}
}

// tshark decodes our messages as intended and marks none as malformed.
func TestTshark(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "tshark", "text2pcap")
	all := []*Message{registration(),
		{Function: DevAttrReg, Response: true, Server: true, Transaction: 7, Attrs: registration().Attrs[1:]},
		{Function: DevAttrQry, Response: true, Server: true, Status: NoSuchEntry, Transaction: 8},
	}
	for f := DevAttrQry; f <= ESI; f++ {
		m := &Message{Function: f, Transaction: uint16(f) + 100, Server: f == ESI || f == SCN,
			Attrs: []Attr{Str(NodeName, "iqn.2026-01.x:a"), Ask(Delimiter)}}
		for _, s := range specs {
			a := map[Form]Attr{Number: Num(s.Tag, 1), Long: Time(s.Tag, 1790000000), Text: Str(s.Tag, "text"),
				Address: Addr(s.Tag, netip.MustParseAddr("2001:db8::1"))}[s.Form]
			m.Attrs = append(m.Attrs, a)
		}
		all = append(all, m)
	}
	dir := t.TempDir()
	var dump strings.Builder
	for _, m := range all {
		for i, b := range m.Append(nil) {
			if i%16 == 0 {
				fmt.Fprintf(&dump, "\n%06x", i)
			}
			fmt.Fprintf(&dump, " %02x", b)
		}
		dump.WriteString("\n")
	}
	hexes, pcap := filepath.Join(dir, "hex"), filepath.Join(dir, "pcap")
	if err := os.WriteFile(hexes, []byte(dump.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	run := func(name string, args ...string) string {
		c := exec.Command(name, args...)
		c.Env = append(os.Environ(), "HOME="+dir)
		var errs strings.Builder
		c.Stderr = &errs
		out, err := c.Output()
		if err != nil {
			t.Fatalf("%s: %v: %s", name, err, errs.String())
		}
		return string(out)
	}
	run("text2pcap", "-q", "-T", "40000,3205", hexes, pcap)

	lines := strings.Split(strings.TrimSpace(run("tshark", "-n", "-r", pcap, "-Y", "isns", "-T", "fields", "-e",
		"isns.functionid", "-e", "isns.transactionid", "-e", "isns.attr.tag")), "\n")
	if len(lines) != len(all) {
		t.Fatalf("tshark sees %d messages of %d:\n%s", len(lines), len(all), strings.Join(lines, "\n"))
	}
	for i, m := range all {
		function := uint64(m.Function)
		if m.Response {
			function |= response
		}
		var tags []string
		for _, a := range m.Attrs {
			tags = append(tags, fmt.Sprint(uint32(a.Tag)))
		}
		f := strings.Split(lines[i], "\t")
		if n, err := strconv.ParseUint(f[0], 0, 16); err != nil || n != function || f[1] != fmt.Sprint(m.Transaction) ||
			f[2] != strings.Join(tags, ",") {
			t.Errorf("%v, transaction %d, of %v: tshark sees %q", m.Function, m.Transaction, tags, lines[i])
		}
	}
	if bad := run("tshark", "-n", "-r", pcap, "-Y", "_ws.malformed"); bad != "" {
		t.Errorf("tshark marks as malformed:\n%s", bad)
	}
}

func FuzzRead(f *testing.F) {
	f.Add(registration().Append(nil))
	f.Add((&Message{Function: DevAttrQry, Response: true, Server: true, Status: Busy}).Append(nil))
	f.Add((&Message{Function: SCN, Server: true, Attrs: []Attr{Str(NodeName, "a"), Time(Timestamp, 1),
		Num(NodeSCNs, 8)}}).Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		r := bytes.NewReader(b)
		for {
			m, err := Read(r, 1<<16)
			var fe *FormatError
			if errors.As(err, &fe) {
				continue
			}
			if err != nil {
				return
			}
			m.Parts()
			for _, a := range m.Attrs {
				_, _, _, _, _ = a.Num(), a.Str(), a.Addr(), a.String(), m.Source()
			}
			again, err := Read(bytes.NewReader(m.Append(nil)), 1<<16)
			if m.Function != Heartbeat && (err != nil || !reflect.DeepEqual(again, m)) {
				t.Errorf("%+v\nis written and read as\n%+v, %v", m, again, err)
			}
		}
	})
}
