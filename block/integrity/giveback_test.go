package integrity

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/mem"
)

// garbageDisk is a disk that returns garbage for deallocated ranges.
type garbageDisk struct {
	*mem.Mem
	given, zeroed atomic.Int64 // bytes
}

func (d *garbageDisk) Info() block.Info {
	i := d.Mem.Info()
	i.Caps.UnmapZeroes = false
	return i
}

func (d *garbageDisk) Close() error { return nil }

func (d *garbageDisk) Unmap(ctx context.Context, off, n int64) error {
	d.given.Add(n)
	return d.Mem.WriteAt(ctx, bytes.Repeat([]byte{0xdb}, int(n)), off, 0)
}

func (d *garbageDisk) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	d.zeroed.Add(n)
	return d.Mem.WriteZeroes(ctx, off, n, fl)
}

// TestStoreWithoutZeroingUnmap runs the conformance suite on such a disk.
func TestStoreWithoutZeroingUnmap(t *testing.T) {
	t.Parallel()
	blocktest.Run(t, blocktest.Store{New: func(tb rapid.TB) block.Device {
		p := newPair(tb, 1<<20+512)
		return open(tb, &garbageDisk{Mem: p.data}, p.side, -1)
	}})
}

// TestGivenBack checks that ranges deallocated on such a disk are never filled with zeroes, do not
// count as damaged, and do not hide damage in other units.
func TestGivenBack(t *testing.T) {
	t.Parallel()
	const size = 8<<20 + 1536 // the last unit is short
	p := newPair(t, size)
	disk := &garbageDisk{Mem: p.data}
	start := func() *Device { return open(t, disk, grows{p.side, p.side}, -1) }
	d := start()
	full := bytes.Repeat([]byte{7}, size)
	if err := errors.Join(d.WriteAt(bg, full, 0, 0), d.Unmap(bg, 512, size-512), d.Flush(bg)); err != nil {
		t.Fatal(err)
	}
	if given, zeroed := disk.given.Load(), disk.zeroed.Load(); zeroed != 0 || given != size-unit {
		t.Errorf("%d bytes given back, %d filled with zeroes", given, zeroed)
	}

	// After part of a unit is written or zeroed, the rest of it must not read as garbage.
	if err := errors.Join(d.WriteAt(bg, full[:512], 2*unit+512, 0), d.WriteZeroes(bg, 3*unit+512, 512, 0),
		d.Close()); err != nil {
		t.Fatal(err)
	}
	d = start()
	want := make([]byte, size)
	copy(want, full[:unit])
	copy(want[2*unit+512:], full[:512])
	got := make([]byte, size)
	if err := d.ReadAt(bg, got, 0); err != nil || !bytes.Equal(got, want) {
		t.Errorf("after it was opened again: %v, as it was written: %v", err, bytes.Equal(got, want))
	}

	if err := d.Resize(size + unit); err != nil { // the last unit becomes a whole one
		t.Fatal(err)
	}
	if err := d.ReadAt(bg, got, 0); err != nil || !bytes.Equal(got, want) {
		t.Errorf("after it grew: %v", err)
	}
	if err := errors.Join(d.Close(), p.data.WriteAt(bg, make([]byte, 512), 2*unit+512, 0)); err != nil {
		t.Fatal(err)
	}
	d = start()
	defer d.Close()
	if err := d.ReadAt(bg, got[:unit], 2*unit); !errors.Is(err, block.ErrChecksum) {
		t.Errorf("data that rotted between them: %v", err)
	}
}
