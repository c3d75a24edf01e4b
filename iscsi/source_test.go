package iscsi

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/iotest"
)

// chunky returns at most n bytes per read and records the requested sizes.
type chunky struct {
	r     io.Reader
	n     int
	asked []int
}

func (c *chunky) Read(p []byte) (int, error) {
	c.asked = append(c.asked, len(p))
	return c.r.Read(p[:min(len(p), c.n)])
}

// polled is a Poller that returns a random amount of the stream, possibly nothing.
type polled struct {
	*chunky
	there *rand.Rand
}

func (p polled) Poll(b []byte) (int, error) {
	return p.r.Read(b[:min(len(b), p.there.IntN(8)*p.there.IntN(8<<10))])
}

// The buffer delivers the source's stream intact for any mix of reads, polls and discards of any
// size.
func TestBufferStream(t *testing.T) {
	t.Parallel()
	want := make([]byte, 2<<20)
	for i := range want {
		want[i] = byte(i*7 + i>>8)
	}
	for seed := range uint64(50) {
		r := rand.New(rand.NewPCG(seed, 1))
		slow := &chunky{r: bytes.NewReader(want), n: 1 + r.IntN(100<<10)}
		src := io.Reader(slow)
		switch seed % 3 {
		case 1:
			src = polled{slow, r}
		case 2:
			src = iotest.DataErrReader(src) // the last bytes come with the error
		}
		b := NewBuffer(src)
		at := 0
		for at < len(want) {
			n := min(1+r.IntN(1<<(1+r.IntN(18))), len(want)-at)
			if r.IntN(3) == 0 {
				if k, err := b.Discard(n); k != n || err != nil {
					t.Fatalf("seed %d: Discard(%d) at %d: %d, %v", seed, n, at, k, err)
				}
			} else {
				p := make([]byte, n)
				if _, err := io.ReadFull(b, p); err != nil || !bytes.Equal(p, want[at:at+n]) {
					t.Fatalf("seed %d: %d bytes at %d: %v", seed, n, at, err)
				}
			}
			at += n
			if before := b.Buffered(); b.Poll() != (b.Buffered() > before) {
				t.Fatalf("seed %d: at %d it has %d bytes ahead, before %d, and says otherwise", seed, at, b.Buffered(), before)
			}
		}
		if n, err := b.Read(make([]byte, 1)); n != 0 || !errors.Is(err, io.EOF) {
			t.Fatalf("seed %d: at the end: %d, %v", seed, n, err)
		}
		if n, err := b.Discard(1); n != 0 || !errors.Is(err, io.EOF) {
			t.Fatalf("seed %d: drop at the end: %d, %v", seed, n, err)
		}
	}
}

// Long data is read directly into the caller's slice. The read-ahead is small after that, and large
// again after short PDUs.
func TestBufferReadsPastItself(t *testing.T) {
	t.Parallel()
	src := &chunky{r: bytes.NewReader(make([]byte, 1<<20)), n: 1 << 20}
	b := NewBuffer(src)
	read := func(n int) {
		t.Helper()
		if _, err := io.ReadFull(b, make([]byte, n)); err != nil {
			t.Fatal(err)
		}
	}
	read(48)       // 64 KiB ahead
	read(64 << 10) // the rest of them and 48 bytes more
	read(100 << 10)
	read(48)             // 1 KiB ahead
	read(shortFill - 48) // all of it
	read(48)
	want := []int{bufferSize, bufferSize, 100<<10 - (bufferSize - 48), shortFill, bufferSize}
	for i, n := range want {
		if i >= len(src.asked) || src.asked[i] != n {
			t.Fatalf("reads %v, want %v", src.asked, want)
		}
	}
	bad := errors.New("bad")
	if _, err := NewBuffer(iotest.ErrReader(bad)).Read(make([]byte, 1<<20)); !errors.Is(err, bad) {
		t.Errorf("error of the source: %v", err)
	}
}

// The buffer grows, up to a limit, if the peer keeps filling it with short PDUs.
func TestBufferGrows(t *testing.T) {
	t.Parallel()
	src := &chunky{r: bytes.NewReader(make([]byte, 4<<20)), n: 4 << 20}
	b := NewBuffer(src)
	for range 1 << 20 / 4096 {
		if _, err := io.ReadFull(b, make([]byte, 4096)); err != nil {
			t.Fatal(err)
		}
	}
	want := []int{bufferSize, 2 * bufferSize, bufferMost, bufferMost, bufferMost, bufferMost}
	if !slices.Equal(src.asked, want) {
		t.Errorf("reads %v, want %v", src.asked, want)
	}
}

// A PDU is complete only when its last byte has arrived, including padding and digests.
func TestBufferWhole(t *testing.T) {
	for _, digests := range []bool{false, true} {
		for _, n := range []int{0, 1, 4, 4096} {
			var b bytes.Buffer
			w := NewWriter(&b, MaxDataSegment)
			w.HeaderDigest, w.DataDigest = digests, digests
			if err := errors.Join(w.Append(&NopOut{Immediate: true}, make([]byte, n)), w.Flush()); err != nil {
				t.Fatal(err)
			}
			for _, missing := range []int{1, 0} {
				s := NewBuffer(bytes.NewReader(b.Bytes()[:b.Len()-missing]))
				if err := s.more(); err != nil {
					t.Fatal(err)
				}
				if got := s.Whole(digests, digests); got != (missing == 0) {
					t.Errorf("%d bytes of data, digests %v, %d bytes missing: whole is %v", n, digests, missing, got)
				}
			}
		}
	}
}
