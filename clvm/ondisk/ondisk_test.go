package ondisk

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

const someID = ID("gUWevV4hzGZtXk5E8spEMuWA9HjIi3pQ")

func sample() Label {
	return Label{Sector: 1, ID: someID, Size: 64 << 20, Data: []Area{{1 << 20, 0}},
		Metadata: []Area{{4096, 1044480}, {66060288, 1 << 20}}, Version: 2, InUse: true,
		Boot: []Area{{2 << 20, 1 << 20}}}
}

func TestLabel(t *testing.T) {
	t.Parallel()
	want := sample()
	head := make([]byte, LabelSpace)
	copy(head[Sector:], want.Encode())
	got, err := DecodeLabel(head)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Error(d)
	}

	for name, hurt := range map[string]func(b []byte){
		"a flipped bit": func(b []byte) { b[Sector+100] ^= 1 },
		"a label that was copied to another sector": func(b []byte) { copy(b, b[Sector:2*Sector]) },
	} {
		b := bytes.Clone(head)
		hurt(b)
		if _, err := DecodeLabel(b); !errors.Is(err, ErrLabel) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := DecodeLabel(make([]byte, LabelSpace)); !errors.Is(err, ErrNoLabel) {
		t.Errorf("an empty device: %v", err)
	}
}

// The expected checksum comes from a header that LVM2 2.03.16 wrote.
func TestHeaderOfLVM2(t *testing.T) {
	t.Parallel()
	h := Header{Area: Area{4096, 1044480}, Committed: Location{Offset: 5632, Size: 1672, CRC: 0xe6e3731d}}
	s := h.Encode()
	if got := le.Uint32(s); got != 0x3784f091 {
		t.Errorf("checksum %#x, LVM2 wrote 0x3784f091", got)
	}
	got, err := DecodeHeader(s, h.Area)
	if err != nil || got != h {
		t.Errorf("%+v, %v", got, err)
	}
	if _, err := DecodeHeader(s, Area{8192, 1044480}); !errors.Is(err, ErrArea) {
		t.Errorf("the header of another area: %v", err)
	}
	for i := range s {
		b := bytes.Clone(s)
		b[i] ^= 4
		if func() bool { _, err := DecodeHeader(b, h.Area); return err == nil }() {
			t.Fatalf("a flipped bit in byte %d was not noticed", i)
		}
	}
}

func TestID(t *testing.T) {
	t.Parallel()
	if s := someID.String(); s != "gUWevV-4hzG-ZtXk-5E8s-pEMu-WA9H-jIi3pQ" {
		t.Error(s)
	}
	if id, err := ParseID(someID.String()); err != nil || id != someID {
		t.Error(id, err)
	}
	for _, s := range []string{"", "x", strings.Repeat("ä", 16), strings.Repeat("a", 33), strings.Repeat(" ", 32)} {
		if _, err := ParseID(s); err == nil {
			t.Errorf("%q was taken", s)
		}
	}
}

// Whatever the sizes of the texts, the next text never overlaps the committed text, and both stay
// within the ring buffer.
func TestNextPreservesCommittedText(t *testing.T) {
	t.Parallel()
	for _, size := range []uint64{8 * Sector, 9 * Sector, 64 * Sector} {
		h := Header{Area: Area{4096, size}}
		wrapped := false
		for i := range uint64(2000) {
			n := 1 + i*i*7919%h.MaxText()
			l, err := h.Next(make([]byte, n))
			if err != nil {
				t.Fatal(err)
			}
			used := map[int64]bool{}
			if h.Committed.Offset != 0 {
				for _, p := range h.Parts(h.Committed.Offset, h.Committed.Size) {
					for at := range (p.To - p.From + Sector - 1) / Sector {
						used[p.Offset/Sector+int64(at)] = true
					}
				}
			}
			parts := h.Parts(l.Offset, roundUp(n))
			wrapped = wrapped || len(parts) == 2
			for _, p := range parts {
				if p.Offset%Sector != 0 || p.Offset < 4096+FirstText || uint64(p.Offset)+p.To-p.From > 4096+size {
					t.Fatalf("area of %d: %d bytes at %+v", size, n, p)
				}
				for at := range (p.To - p.From + Sector - 1) / Sector {
					if used[p.Offset/Sector+int64(at)] {
						t.Fatalf("area of %d: a text of %d bytes at %d lies over that of %d at %d", size, n, l.Offset,
							h.Committed.Size, h.Committed.Offset)
					}
				}
			}
			h.Committed = l
		}
		if !wrapped {
			t.Errorf("area of %d: no text went around the end", size)
		}
	}
	h := Header{Area: Area{4096, 8 * Sector}}
	if _, err := h.Next(make([]byte, h.MaxText()+1)); !errors.Is(err, ErrFull) {
		t.Errorf("a text that is too large: %v", err)
	}
	// Older releases of LVM2 wrote texts that fill more than half of the area.
	h.Committed = Location{Offset: FirstText, Size: 5 * Sector}
	if l, err := h.Next(make([]byte, 2*Sector+1)); !errors.Is(err, ErrFull) {
		t.Errorf("a text at %d beside one that leaves 2 sectors: %v", l.Offset, err)
	}
	if l, err := h.Next(make([]byte, 2*Sector)); err != nil || l.Offset != 6*Sector {
		t.Errorf("a text that fits beside the one in force: %+v, %v", l, err)
	}
	h.Committed = Location{}
	h.Size += 100
	if _, err := h.Next(make([]byte, 10)); !errors.Is(err, ErrArea) {
		t.Errorf("an area that ends within a sector: %v", err)
	}
}

func FuzzDecode(f *testing.F) {
	l, h := sample(), Header{Area: Area{4096, 1 << 20}}
	f.Add(append(make([]byte, Sector), l.Encode()...))
	f.Add(h.Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) >= Sector { // a fuzzer cannot guess checksums
			le.PutUint32(b, CRC(b[4:Sector]))
		}
		_, _ = DecodeHeader(b, h.Area)
		if len(b) >= 2*Sector {
			le.PutUint32(b[Sector+16:], CRC(b[Sector+20:2*Sector]))
		}
		got, err := DecodeLabel(b)
		if err != nil {
			return
		}
		head := make([]byte, LabelSpace)
		copy(head[got.Sector*Sector:], got.Encode())
		again, err := DecodeLabel(head)
		if err != nil {
			t.Fatal(err)
		}
		if d := cmp.Diff(got, again); d != "" {
			t.Error(d)
		}
	})
}
