package wire

import (
	"bytes"
	"io"
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

func frame(tb rapid.TB, m *core.Message) []byte {
	b, err := Append(nil, m)
	if err != nil {
		tb.Fatal(err)
	}
	return append(b, m.Data...)
}

func message(r *rapid.T) *core.Message {
	u := rapid.Uint64()
	lsn := func(n string) core.LSN { return core.LSN{Epoch: u.Draw(r, n), N: u.Draw(r, n)} }
	pos := rapid.Int64Range(0, 1<<50)
	str := rapid.StringN(0, 20, 40)
	m := &core.Message{
		Type: core.MessageType(rapid.IntRange(1, len(types)-1).Draw(r, "type")),
		Kind: core.Kind(rapid.Byte().Draw(r, "kind")), Flags: rapid.Byte().Draw(r, "flags"),
		Epoch: u.Draw(r, "epoch"), LSN: lsn("lsn"), Commit: lsn("commit"), Seq: u.Draw(r, "seq"),
		Off: pos.Draw(r, "off"), Len: pos.Draw(r, "len"),
		Peer: str.Draw(r, "peer"), Lineage: str.Draw(r, "lineage"), Err: str.Draw(r, "err"),
	}
	for range rapid.IntRange(0, 4).Draw(r, "ranges") {
		m.Ranges = append(m.Ranges, core.Range{Off: pos.Draw(r, "off"), Len: pos.Draw(r, "len")})
	}
	if n := rapid.IntRange(0, 4).Draw(r, "sums"); n > 0 {
		m.Sums = rapid.SliceOfN(rapid.Uint32(), n, n).Draw(r, "sums")
	}
	if rapid.Bool().Draw(r, "config") {
		m.Config = &core.Config{UUID: "u", Size: 1 << 40, BlockSize: 512, Epoch: 7, Primary: "a",
			ISR: []string{"a", "b"}, Others: []core.Other{{Node: "c", State: "stale", Since: 6}}, Lineage: "l"}
	}
	if n := rapid.IntRange(0, 4096).Draw(r, "data"); n > 0 && types[m.Type].data {
		m.Data = rapid.SliceOfN(rapid.Byte(), n, n).Draw(r, "data")
	}
	return m
}

func TestRoundTrip(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		var b bytes.Buffer
		var want []*core.Message
		for range rapid.IntRange(1, 4).Draw(r, "frames") {
			m := message(r)
			want = append(want, m)
			b.Write(frame(r, m))
		}
		d := NewReader(&b)
		for i, w := range want {
			var got core.Message
			if err := d.Next(&got); err != nil {
				r.Fatalf("frame %d: %v", i, err)
			}
			if s := cmp.Diff(*w, got); s != "" {
				r.Fatalf("frame %d: %s", i, s)
			}
		}
		if err := d.Next(new(core.Message)); err != io.EOF { //nolint:errorlint // the contract
			r.Fatalf("behind the last frame: %v", err)
		}
	})
}

// TestDamage checks that every bit flip and every truncation of a frame is detected.
func TestDamage(t *testing.T) {
	m := &core.Message{Type: core.MsgWrite, Kind: core.Write, Epoch: 3, LSN: core.LSN{Epoch: 3, N: 9}, Off: 4096,
		Len: 8, Data: []byte("12345678"), Err: "x"}
	good := frame(t, m)
	for bit := range 8 * len(good) {
		b := bytes.Clone(good)
		b[bit/8] ^= 1 << (bit % 8)
		if err := NewReader(bytes.NewReader(b)).Next(new(core.Message)); err == nil {
			t.Fatalf("bit %d changed without being detected", bit)
		}
	}
	for n := 1; n < len(good); n++ {
		if err := NewReader(bytes.NewReader(good[:n])).Next(new(core.Message)); err == nil || err == io.EOF { //nolint:errorlint // the contract
			t.Fatalf("cut at %d: %v", n, err)
		}
	}
}

func TestRefused(t *testing.T) {
	for _, m := range []*core.Message{
		{Type: 0}, {Type: 200}, {Type: core.MsgAck, Data: []byte{1}}, {Type: core.MsgWrite, Data: make([]byte, MaxData+1)},
	} {
		if _, err := Append(nil, m); err == nil {
			t.Errorf("%s was encoded", Name(m.Type))
		}
	}
}

func TestHello(t *testing.T) {
	h := &Hello{Version: 1, Cluster: "c", Volume: "v", Node: "n", Incarnation: "i"}
	var b bytes.Buffer
	if err := WriteHello(&b, h); err != nil {
		t.Fatal(err)
	}
	good := b.Bytes()
	got, err := ReadHello(bytes.NewReader(append(bytes.Clone(good), "more"...)))
	if err != nil || !reflect.DeepEqual(got, h) {
		t.Fatalf("%+v %v", got, err)
	}
	for i := range good {
		x := bytes.Clone(good)
		x[i] ^= 0x20
		if _, err := ReadHello(bytes.NewReader(x)); err == nil {
			t.Fatalf("byte %d changed without being detected", i)
		}
	}
}

// FuzzFrame checks that for any input, the reader terminates and allocates no more than it
// received, and that every accepted frame can be encoded and read again.
func FuzzFrame(f *testing.F) {
	for _, m := range []*core.Message{
		{Type: core.MsgWrite, Kind: core.Write, Epoch: 1, LSN: core.LSN{Epoch: 1, N: 1}, Len: 512, Data: make([]byte, 512)},
		{Type: core.MsgInstall, Config: &core.Config{UUID: "u", ISR: []string{"a"}}},
		{Type: core.MsgTell, Seq: 4, Sums: []uint32{1, 2}, Ranges: []core.Range{{Off: 0, Len: 65536}}, Err: "no"},
	} {
		f.Add(frame(f, m))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		r := NewReader(bytes.NewReader(b))
		for range len(b) + 1 {
			var m core.Message
			if r.Next(&m) != nil {
				return
			}
			var again core.Message
			if err := NewReader(bytes.NewReader(frame(t, &m))).Next(&again); err != nil {
				t.Fatalf("%+v: %v", m, err)
			}
		}
		t.Fatal("more frames than bytes")
	})
}

func BenchmarkWrite4k(b *testing.B) {
	m := &core.Message{Type: core.MsgWrite, Kind: core.Write, Epoch: 3, LSN: core.LSN{Epoch: 3, N: 9}, Off: 4096,
		Len: 4096, Data: make([]byte, 4096)}
	buf := make([]byte, 0, 8192)
	src := bytes.NewReader(nil)
	r := NewReader(src)
	data := make([]byte, 4096)
	r.Alloc = func(n int) []byte { return data[:n] }
	var got core.Message
	b.ReportAllocs()
	for b.Loop() {
		buf, _ = Append(buf[:0], m)
		buf = append(buf, m.Data...)
		src.Reset(buf)
		if err := r.Next(&got); err != nil {
			b.Fatal(err)
		}
	}
}
