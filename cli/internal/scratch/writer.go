package scratch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// MinPause is the shortest wait for the disk that counts as a pause.
const MinPause = 300 * time.Millisecond

// verifyBlocks is the number of blocks in one read of a verification.
const verifyBlocks = 64

// Device is the part of Disk that a Writer uses.
type Device interface {
	ReadAt(ctx context.Context, p []byte, off int64) error
	WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error
	Flush(ctx context.Context) error
	// Interruptions returns a number that grows whenever a target may have lost its write cache.
	Interruptions() int
}

// Writer writes numbered blocks in rotation, one at a time. It reads each block back before it overwrites
// it, so that no later write hides a loss. Its hooks may be nil, and run on the goroutine of Run or Verify.
type Writer struct {
	Disk Device
	// Record belongs to the Writer during Run and Verify. Other goroutines call Progress.
	Record Record
	// Interval is the rest between two writes.
	Interval time.Duration
	// Flush makes a write count only after a flush. After a lost path, the Writer then verifies all blocks.
	Flush bool

	// OnPause receives the length of a pause when it has ended.
	OnPause func(time.Duration)
	// OnLoss receives newly found losses, which are already in the record. Their blocks are overwritten only
	// after it has returned nil.
	OnLoss func([]Range) error
	// OnError receives the error of a command in Run. If it returns nil, Run repeats its step. Without
	// OnError, Run returns the error.
	OnError func(error) error

	mu    sync.Mutex
	since time.Time // start of the command in flight, or of the failed ones before it; zero if idle
}

// Progress returns the current record, and how long the Writer has been waiting for the disk.
func (w *Writer) Progress() (r Record, waiting time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.since.IsZero() {
		waiting = time.Since(w.since)
	}
	return w.Record, waiting
}

func (w *Writer) update(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
}

// diskError is the error of a command, as opposed to that of a hook.
type diskError struct{ error }

func (e diskError) Unwrap() error { return e.error }

// Run writes until ctx ends, and then returns nil.
func (w *Writer) Run(ctx context.Context) error {
	defer w.endWait() // a pause may last until the end
	p, verified, failed := make([]byte, BlockSize), w.Disk.Interruptions(), false
	for {
		var err error
		if now := w.Disk.Interruptions(); w.Flush && (failed || now != verified) {
			verified = now
			_, err = w.verify(ctx, 0, w.Record.Blocks, w.timed)
		}
		if err == nil {
			err = w.writeNext(ctx, p)
		}
		if failed = err != nil; failed && ctx.Err() == nil {
			if w.OnError == nil || !errors.As(err, new(diskError)) {
				return err
			}
			w.update(func() { w.Record.Errors++ })
			if err := w.OnError(err); err != nil {
				return err
			}
		}
		if (env.Real{}).Sleep(ctx, w.Interval) != nil {
			return nil
		}
	}
}

// writeNext verifies the next block and overwrites it.
func (w *Writer) writeNext(ctx context.Context, p []byte) error {
	n, before := w.Record.Writes+1, w.Disk.Interruptions()
	b := w.Record.blockOf(n)
	if _, err := w.verify(ctx, b, b+1, w.timed); err != nil {
		return err
	}
	w.Record.fill(p, n)
	err := w.timed(func() error {
		if err := w.Disk.WriteAt(ctx, p, int64(b)*BlockSize, 0); err != nil || !w.Flush {
			return err
		}
		return w.Disk.Flush(ctx)
	})
	if err != nil {
		return diskError{fmt.Errorf("write block %d: %w", b, err)}
	}
	// A flush proves nothing if the target may have lost power since the write. The write is then repeated.
	if !w.Flush || w.Disk.Interruptions() == before {
		w.update(func() { w.Record.Writes = n })
	}
	return nil
}

// timed runs a command. The wait for the disk ends only when a command succeeds.
func (w *Writer) timed(command func() error) error {
	w.update(func() {
		if w.since.IsZero() {
			w.since = time.Now()
		}
	})
	err := command()
	if err == nil {
		w.endWait()
	}
	return err
}

func (w *Writer) endWait() {
	_, waited := w.Progress()
	w.update(func() {
		w.since, w.Record.LongestPause = time.Time{}, max(w.Record.LongestPause, waited)
		if waited >= MinPause {
			w.Record.Pauses++
		}
	})
	if waited >= MinPause && w.OnPause != nil {
		w.OnPause(waited)
	}
}

// Verify reads back every block that has a recorded write, adds the losses to the record, and returns the
// number of blocks. It must not run concurrently with Run.
func (w *Writer) Verify(ctx context.Context) (checked int, err error) {
	return w.verify(ctx, 0, w.Record.Blocks, func(command func() error) error { return command() })
}

// verify is Verify for the blocks in [first, end). It issues each read through run.
func (w *Writer) verify(ctx context.Context, first, end uint64, run func(command func() error) error) (checked int, err error) {
	var lost []Range
	for end = min(end, w.Record.Writes); first < end && err == nil; first += verifyBlocks {
		count := min(verifyBlocks, end-first)
		var missing []uint64
		err = run(func() (err error) {
			missing, err = w.missingWrites(ctx, first, count)
			return err
		})
		if err == nil {
			checked += int(count)
		}
		for _, n := range missing {
			if !w.Record.isLost(n) {
				lost = append(lost, Range{n, n})
			}
		}
	}
	if len(lost) > 0 {
		w.update(func() { w.Record.Lost = merged(slices.Concat(w.Record.Lost, lost)) })
		if w.OnLoss != nil {
			if err := w.OnLoss(merged(lost)); err != nil {
				return checked, err
			}
		}
	}
	return checked, err
}

// missingWrites reads count blocks, and returns the numbers of the writes that they should hold but do not.
// A block with a medium error, such as a wrong checksum, has lost its write too.
func (w *Writer) missingWrites(ctx context.Context, first, count uint64) (missing []uint64, _ error) {
	data := make([]byte, count*BlockSize)
	err := w.Disk.ReadAt(ctx, data, int64(first)*BlockSize)
	if errors.Is(err, block.ErrMedium) { // a target may report the error of an earlier command once
		err = w.Disk.ReadAt(ctx, data, int64(first)*BlockSize)
	}
	if err != nil && (!errors.Is(err, block.ErrMedium) || errors.Is(err, block.ErrFlushFailed)) {
		return nil, diskError{fmt.Errorf("read back block %d: %w", first, err)}
	}
	for i := range count {
		switch n := w.Record.lastWrite(first + i); {
		case err != nil && count > 1:
			one, err := w.missingWrites(ctx, first+i, 1)
			if err != nil {
				return nil, err
			}
			missing = append(missing, one...)
		case err != nil || !w.Record.holds(data[i*BlockSize:][:BlockSize], n):
			missing = append(missing, n)
		}
	}
	return missing, nil
}
