package crypt

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/mem"
)

// asyncStore completes each started request in another goroutine.
type asyncStore struct{ block.Device }

func (asyncStore) Starts() bool      { return true }
func (asyncStore) StartsReads() bool { return true }
func (asyncStore) Waits() bool       { return false }
func (asyncStore) Push()             {}

func (s asyncStore) StartRead(p []byte, off int64, end block.Ender) {
	go func() { end.Ended(s.ReadAt(context.Background(), p, off), 0); end.Told() }()
}

func (s asyncStore) StartWrite(p []byte, off int64, fl block.Flags, end block.Ender) {
	go func() { end.Ended(s.WriteAt(context.Background(), p, off, fl), 0); end.Told() }()
}

func encrypted(tb rapid.TB, inner block.Device) *Device {
	d, err := New(inner, noise(1, KeySize))
	must(tb, err)
	return d
}

func contents(t *testing.T, d block.Device, off int64, n int) []byte {
	t.Helper()
	p := make([]byte, n)
	must(t, d.ReadAt(t.Context(), p, off))
	return p
}

func TestAsynchronousConformance(t *testing.T) {
	blocktest.Run(t, blocktest.Store{New: func(tb rapid.TB) block.Device {
		return blocktest.Started(encrypted(tb, asyncStore{store(tb)}))
	}})
}

// recorder records the writes that reach a store.
type recorder struct {
	block.Device
	flags   []block.Flags
	offsets []int64
}

func (r *recorder) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	r.flags, r.offsets = append(r.flags, fl), append(r.offsets, off)
	return r.Device.WriteAt(ctx, p, off, 0)
}

func (r *recorder) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	return r.WriteAt(ctx, make([]byte, n), off, fl)
}

func TestWritesKeepTheirFlagsAndBuffers(t *testing.T) {
	t.Parallel()
	const all = ^block.Flags(0)
	r := &recorder{Device: store(t)}
	d, p := encrypted(t, asyncStore{r}), noise(2, 4096)
	start := func(p []byte) error {
		end := blocktest.NewEnd()
		d.StartWrite(p, 0, all, end)
		d.Push()
		return end.Wait()
	}
	must(t, errors.Join(d.WriteZeroes(t.Context(), 0, 512, all), d.WriteAt(t.Context(), p, 0, all), start(p)))
	if err := start(p[:100]); !errors.Is(err, block.ErrMisaligned) {
		t.Errorf("a write of 100 bytes: %v", err)
	}
	if !slices.Equal(r.flags, []block.Flags{all, all, all}) {
		t.Errorf("the store received the flags %v", r.flags)
	}
	if !bytes.Equal(p, noise(2, 4096)) {
		t.Error("a write changed the caller's buffer")
	}
}

func TestLongWritesAreSplitAtPages(t *testing.T) {
	t.Parallel()
	m, err := mem.New(4*maxPiece, 512)
	must(t, err)
	r := &recorder{Device: m}
	d, p := encrypted(t, r), noise(2, 2*maxPiece)
	must(t, d.WriteAt(t.Context(), p, 512, 0))
	if !slices.Equal(r.offsets, []int64{512, maxPiece, 2 * maxPiece}) || !bytes.Equal(contents(t, d, 512, len(p)), p) {
		t.Errorf("wrong data or pieces: %v", r.offsets)
	}
}

// TestTornWrites lets every subset of the sectors of a write reach the disk, over a hole and over
// data. It reads the result through a view with another block size, as for a snapshot.
func TestTornWrites(t *testing.T) {
	t.Parallel()
	const page = 4096
	for _, blockSize := range []int{512, page} {
		m, err := mem.New(2*page, blockSize)
		must(t, err)
		d, disk := encrypted(t, m), store(t)
		for seed := range byte(2) {
			oldPlain, oldRaw, newPlain := contents(t, d, page, page), contents(t, m, page, page), noise(seed, page)
			must(t, d.WriteAt(t.Context(), newPlain, page, 0))
			newRaw := contents(t, m, page, page)
			for written := range 1 << (page / sectorSize) {
				raw, want := bytes.Clone(oldRaw), bytes.Clone(oldPlain)
				for o := 0; o < page; o += sectorSize {
					if written>>(o/sectorSize)&1 == 1 {
						copy(raw[o:o+sectorSize], newRaw[o:])
						copy(want[o:o+sectorSize], newPlain[o:])
					}
				}
				must(t, disk.WriteAt(t.Context(), raw, page, 0))
				if !bytes.Equal(contents(t, d.View(disk), page, page), want) {
					t.Fatalf("block size %d, write %d, sectors %08b: wrong data", blockSize, seed, written)
				}
			}
		}
	}
}

func TestFixedKeyCannotBeErased(t *testing.T) {
	t.Parallel()
	if d := encrypted(t, store(t)); d.CanCryptoErase() || d.CryptoErase(t.Context()) == nil {
		t.Error("the device offers an erase, although it cannot store a new key")
	}
}
