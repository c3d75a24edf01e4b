package savefile

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

const phrase = "correct horse"

func saved(t *testing.T) (Head, Keys, []byte, []byte) {
	t.Helper()
	h := Head{Cluster: "demo", UUID: "u", Node: "n1", Saved: time.Unix(1e9, 0).UTC(), Release: "1", Index: 7, Life: 3}
	k := Keys{Authority: "cert", AuthorityKey: "SECRET-OF-THE-AUTHORITY", Trusted: "cert", Gossip: []byte("GOSSIP-KEY"),
		Sealing: []byte("SEALING-KEY")}
	state := bytes.Repeat([]byte("state "), 1000)
	b, err := Encode(h, k, state, phrase)
	if err != nil {
		t.Fatal(err)
	}
	return h, k, state, b
}

func TestSavedClusterReadsBack(t *testing.T) {
	t.Parallel()
	h, k, state, b := saved(t)
	h2, k2, s2, err := Decode(b, phrase)
	if err != nil {
		t.Fatal(err)
	}
	if h2.Cluster != h.Cluster || h2.Life != 3 || !h2.Saved.Equal(h.Saved) || !bytes.Equal(s2, state) ||
		k2.AuthorityKey != k.AuthorityKey || !bytes.Equal(k2.Sealing, k.Sealing) || !bytes.Equal(k2.Gossip, k.Gossip) {
		t.Errorf("read %+v", h2)
	}
	for _, secret := range []string{"SECRET-OF", "GOSSIP", "SEALING", "R09TU0lQ", h.Cluster + `"`, "\x1f\x8b\x08\x00\x00"} {
		if bytes.Contains(b, []byte(secret)) {
			t.Errorf("%s stands in the file in clear", secret)
		}
	}
}

// withNewChecksum recomputes the checksum of a modified file.
func withNewChecksum(b []byte) []byte {
	n := len(b) - sha256.Size
	sum := sha256.Sum256(b[:n])
	return append(bytes.Clone(b[:n]), sum[:]...)
}

func TestSavedClusterIsRefused(t *testing.T) {
	t.Parallel()
	_, _, _, b := saved(t)
	front := func(change func([]byte)) []byte {
		c := bytes.Clone(b)
		change(c)
		binary.BigEndian.PutUint32(c[28:], crc32.Checksum(c[:28], castagnoli))
		return withNewChecksum(c)
	}
	flip := func(at int) []byte {
		c := bytes.Clone(b)
		c[at] ^= 1
		return c
	}
	for name, c := range map[string]struct {
		file   []byte
		phrase string
		want   error
	}{
		"empty":                {nil, phrase, ErrNotSaved},
		"another file":         {[]byte("BHFSMSNP and more"), phrase, ErrNotSaved},
		"only a beginning":     {b[:20], phrase, ErrDamaged},
		"cut off":              {b[:len(b)-1], phrase, ErrDamaged},
		"longer":               {append(bytes.Clone(b), 0), phrase, ErrDamaged},
		"a bit in its front":   {flip(13), phrase, ErrDamaged},
		"a bit in its head":    {flip(40), phrase, ErrDamaged},
		"a bit in its state":   {flip(len(b) / 2), phrase, ErrDamaged},
		"a bit in its sum":     {flip(len(b) - 1), phrase, ErrDamaged},
		"a newer format":       {front(func(c []byte) { c[11] = Format + 1 }), phrase, ErrNewer},
		"lengths past its end": {front(func(c []byte) { c[16] = 0xff }), phrase, ErrDamaged},
		"a wrong passphrase":   {b, phrase + "r", ErrPassphrase},
		// An attacker who can write to the file but lacks the passphrase cannot insert an ACL.
		"a state that somebody changed": {withNewChecksum(flip(len(b) / 2)), phrase, ErrPassphrase},
	} {
		if _, _, _, err := Decode(c.file, c.phrase); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

// Release 0.2.0 wrote testdata/format1.bh. The later files have the same contents. Never regenerate
// one.
func TestEveryFormatOpens(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	passphrase, err := os.ReadFile("testdata/passphrase")
	if err != nil {
		t.Fatal(err)
	}
	for format := 1; format <= Format; format++ {
		b, err := os.ReadFile(fmt.Sprintf("testdata/format%d.bh", format))
		if err != nil {
			t.Fatal(err)
		}
		if _, _, _, err := Decode(b, phrase); int(b[11]) != format || !errors.Is(err, ErrPassphrase) {
			t.Errorf("format %d: the file has format %d, and a wrong passphrase gives %v", format, b[11], err)
		}
		h, k, state, err := Decode(b, strings.TrimSpace(string(passphrase)))
		if err != nil {
			t.Fatalf("format %d: %v", format, err)
		}
		c, err := machines.New(zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
		_, caErr := pki.ParseCA([]byte(k.Authority), []byte(k.AuthorityKey))
		if err := errors.Join(caErr, c.Restore(io.NopCloser(bytes.NewReader(state)))); err != nil {
			t.Fatalf("format %d: %v", format, err)
		}
		c.Read(func(v machines.View) {
			if h.Cluster != "demo" || h.UUID != v.Members.State().UUID || v.Storage.SealingKey() != k.Sealing.ID() {
				t.Errorf("format %d: the head %+v or the keys do not match the state", format, h)
			}
		})
	}
}

func TestEncodeRefusesWhatCannotBeRestored(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	state := make([]byte, api.MaxSaved)
	rand.Read(state)
	if _, err := Encode(Head{}, Keys{}, state, phrase); !errors.Is(err, ErrTooLarge) {
		t.Errorf("got %v, want %v", err, ErrTooLarge)
	}
}

func FuzzDecode(f *testing.F) {
	h := Head{Cluster: "demo"}
	b, err := Encode(h, Keys{}, []byte("state"), phrase)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Add([]byte(magic))
	f.Fuzz(func(t *testing.T, b []byte) {
		if _, _, _, err := Decode(b, "another"); err == nil {
			t.Error("it opens without its passphrase")
		}
	})
}
