package scratch

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
)

const testBlocks = 8

// cachingDisk has a volatile cache. beforeFlush runs before each flush, which it counts from 1.
type cachingDisk struct {
	cache, medium []byte
	ignoreFlushes bool
	unreadable    int64 // offset of a block, or 0
	interruptions int
	flushes       int
	beforeFlush   func(n int) error
}

func (d *cachingDisk) ReadAt(_ context.Context, p []byte, off int64) error {
	if d.unreadable > 0 && off <= d.unreadable && d.unreadable < off+int64(len(p)) {
		return block.ErrChecksum
	}
	copy(p, d.cache[off:])
	return nil
}

func (d *cachingDisk) WriteAt(_ context.Context, p []byte, off int64, _ block.Flags) error {
	copy(d.cache[off:], p)
	return nil
}

func (d *cachingDisk) Flush(context.Context) error {
	d.flushes++
	if err := d.beforeFlush(d.flushes); err != nil || d.ignoreFlushes {
		return err
	}
	copy(d.medium, d.cache)
	return nil
}

func (d *cachingDisk) Interruptions() int { return d.interruptions }

func (d *cachingDisk) losePower() {
	copy(d.cache, d.medium)
	d.interruptions++
}

// TestWriter injects a fault before some of 40 flushes, which go around the disk several times.
func TestWriter(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		fault func(d *cachingDisk, flush int) error
		want  Record
	}{
		"an honest disk loses power between a write and its flush": {want: Record{Writes: 39}, fault: func(d *cachingDisk, n int) error {
			if n == 12 {
				d.losePower()
			}
			return nil
		}},
		"a disk ignores flushes": {want: Record{Writes: 39, Lost: []Range{{10, 12}}}, fault: func(d *cachingDisk, n int) error {
			d.ignoreFlushes = n >= 10 && n < 13
			if n == 13 {
				d.losePower()
			}
			return nil
		}},
		"a sector is lost without an interruption": {want: Record{Writes: 40, Lost: []Range{{9, 9}}}, fault: func(d *cachingDisk, n int) error {
			if n == 12 {
				clear(d.cache[sectorSize : 2*sectorSize])
			}
			return nil
		}},
		"a block is unreadable": {want: Record{Writes: 40, Lost: []Range{{35, 35}}}, fault: func(d *cachingDisk, n int) error {
			if n == 40 {
				d.unreadable = 2 * BlockSize
			}
			return nil
		}},
		"failed flushes are repeated": {want: Record{Writes: 38, Errors: 2, Pauses: 2, LongestPause: time.Second},
			fault: func(_ *cachingDisk, n int) error {
				if n != 5 && n != 20 {
					return nil
				}
				time.Sleep(time.Second)
				return block.ErrFlushFailed
			}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				d := &cachingDisk{cache: make([]byte, testBlocks*BlockSize), medium: make([]byte, testBlocks*BlockSize)}
				d.beforeFlush = func(n int) error {
					if n == 40 {
						stop()
					}
					return x.fault(d, n)
				}
				var reported []Range
				w := &Writer{Disk: d, Record: NewRecord(testBlocks), Flush: true, OnError: func(error) error { return nil },
					OnLoss: func(lost []Range) error { reported = append(reported, lost...); return nil }}
				err := w.Run(ctx)
				checked, verifyErr := w.Verify(t.Context())
				if r := w.Record; errors.Join(err, verifyErr) != nil || checked != testBlocks || r.Writes != x.want.Writes ||
					!slices.Equal(r.Lost, x.want.Lost) || !slices.Equal(reported, r.Lost) || r.Errors != x.want.Errors ||
					r.Pauses != x.want.Pauses || r.LongestPause != x.want.LongestPause {
					t.Errorf("got %+v, want %+v; reported %v, checked %d, %v, %v", r, x.want, reported, checked, err, verifyErr)
				}
			})
		})
	}
}

// TestRecordMayLagBehind verifies a disk with each earlier record, while the next write is torn.
func TestRecordMayLagBehind(t *testing.T) {
	t.Parallel()
	const writes = 3 * testBlocks
	r, d := NewRecord(testBlocks), &cachingDisk{cache: make([]byte, testBlocks*BlockSize)}
	for n := uint64(1); n <= writes; n++ {
		r.fill(d.cache[r.blockOf(n)*BlockSize:][:BlockSize], n)
	}
	r.fill(d.cache[:3*sectorSize], writes+1)
	for r.Writes = 0; r.Writes <= writes+1; r.Writes++ {
		w := &Writer{Disk: d, Record: r}
		if _, err := w.Verify(t.Context()); err != nil || (w.Record.LostWrites() > 0) != (r.Writes > writes) {
			t.Errorf("%+v, %v", w.Record, err)
		}
	}
}
