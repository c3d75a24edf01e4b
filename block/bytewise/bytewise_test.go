package bytewise

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/mem"
)

const size = 64 << 10

func device(t *testing.T, size int64, bs int) *Device {
	m, err := mem.New(size, bs)
	if err != nil {
		t.Fatal(err)
	}
	return New(m)
}

// TestModel checks that the device behaves like a byte array at any offset and length.
func TestModel(t *testing.T) {
	t.Parallel()
	for _, bs := range []int{512, 4096} {
		d, model := device(t, size, bs), make([]byte, size)
		r := rand.New(rand.NewPCG(1, uint64(bs)))
		ctx := t.Context()
		for k := range 3000 {
			off := r.Int64N(size)
			n := r.Int64N(min(size-off, 3*int64(bs))) + 1
			if k%3 == 0 { // aligned requests are passed through
				off, n = off/int64(bs)*int64(bs), int64(bs)
			}
			var err error
			switch r.IntN(4) {
			case 0:
				err = d.WriteZeroes(ctx, off, n, block.MayUnmap)
				clear(model[off : off+n])
			case 1, 2:
				p := bytes.Repeat([]byte{byte(k)}, int(n))
				err = d.WriteAt(ctx, p, off, 0)
				copy(model[off:], p)
			}
			got := make([]byte, n)
			if err := errors.Join(err, d.ReadAt(ctx, got, off)); err != nil {
				t.Fatalf("[%d,+%d): %v", off, n, err)
			}
			if !bytes.Equal(got, model[off:off+n]) {
				t.Fatalf("operation %d: [%d,+%d) of blocks of %d differs", k, off, n, bs)
			}
		}
		all := make([]byte, size)
		if err := d.ReadAt(ctx, all, 0); err != nil || !bytes.Equal(all, model) {
			t.Fatalf("blocks of %d: the whole differs, %v", bs, err)
		}
	}
}

// TestOutside checks that a request past the end is rejected and has no effect.
func TestOutside(t *testing.T) {
	t.Parallel()
	d, ctx := device(t, size, 4096), t.Context()
	p := bytes.Repeat([]byte{1}, 100)
	for name, err := range map[string]error{
		"write": d.WriteAt(ctx, p, size-50, 0), "read": d.ReadAt(ctx, p, size-50), "zeroes": d.WriteZeroes(ctx, size-50, 100, 0),
		"unmap": d.Unmap(ctx, -1, 100), "far": d.ReadAt(ctx, p, 1<<62),
	} {
		if !errors.Is(err, block.ErrOutOfRange) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := d.ReadAt(ctx, p[:50], size-50); err != nil || bytes.Count(p[:50], []byte{0}) != 50 {
		t.Errorf("the end was written: %v, %v", p[:50], err)
	}
}

// between runs a function between the read and the write of a read-modify-write.
type between struct {
	block.Device
	do func()
}

func (b *between) ReadAt(ctx context.Context, p []byte, off int64) error {
	err := b.Device.ReadAt(ctx, p, off)
	if do := b.do; do != nil {
		b.do = nil
		do()
	}
	return err
}

// TestNeighbors checks that a partial write does not undo a concurrent write to the same block.
func TestNeighbors(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	for name, write := range map[string]func(d *Device) error{
		"a whole block": func(d *Device) error { return d.WriteAt(ctx, bytes.Repeat([]byte{7}, 4096), 0, 0) },
		"another part":  func(d *Device) error { return d.WriteAt(ctx, bytes.Repeat([]byte{7}, 100), 200, 0) },
		"zeroes": func(d *Device) error {
			return errors.Join(d.WriteZeroes(ctx, 0, 4096, 0), d.WriteAt(ctx, bytes.Repeat([]byte{7}, 100), 200, 0))
		},
		"zeroes by unmap": func(d *Device) error {
			return errors.Join(d.Unmap(ctx, 0, 4096), d.WriteAt(ctx, bytes.Repeat([]byte{7}, 100), 200, 0))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := &between{Device: device(t, 8192, 4096).Device}
			d := New(b)
			if err := d.WriteAt(ctx, bytes.Repeat([]byte{1}, 4096), 0, 0); err != nil {
				t.Fatal(err)
			}
			done := make(chan error, 1)
			b.do = func() {
				go func() { done <- write(d) }()
				select {
				case err := <-done: // the write was not blocked
					done <- err
				case <-time.After(20 * time.Millisecond):
				}
			}
			if err := errors.Join(d.WriteAt(ctx, []byte{5}, 0, 0), <-done); err != nil {
				t.Fatal(err)
			}
			got := make([]byte, 300)
			if err := d.ReadAt(ctx, got, 0); err != nil || bytes.Count(got[200:], []byte{7}) != 100 {
				t.Errorf("what was written meanwhile is gone: % x, %v", got[200:], err)
			}
			if strings.HasPrefix(name, "zeroes") && bytes.Count(got[1:200], []byte{0}) != 199 {
				t.Errorf("the zeroes written meanwhile are gone: % x", got[:200])
			}
		})
	}
}

// TestParts checks that Extents reports partial blocks, and that Unmap frees only whole ones.
func TestParts(t *testing.T) {
	t.Parallel()
	d, ctx := device(t, size, 4096), t.Context()
	if err := d.WriteAt(ctx, make([]byte, 16384), 0, 0); err != nil {
		t.Fatal(err)
	}
	if err := d.Unmap(ctx, 100, 8192); err != nil { // [4096, 8192)
		t.Fatal(err)
	}
	es, err := d.Extents(ctx, 100, 8192)
	want := []block.Extent{{Off: 100, Len: 3996, Mapped: true}, {Off: 4096, Len: 4096}, {Off: 8192, Len: 100, Mapped: true}}
	if err != nil || len(es) != 3 || es[0] != want[0] || es[1] != want[1] || es[2] != want[2] {
		t.Errorf("%v, want %v, %v", es, want, err)
	}
}
