// Package gauge measures the write speed of a disk, a volume or a link that other users share.
//
// The load consists of bursts, each of which ends with a flush. The size of a burst follows the measured
// rate, so the queue in front of another user's request takes about BurstTime to drain, however slow the
// device is and however large its cache is.
package gauge

import (
	"context"
	"crypto/rand"
	"errors"
	mathrand "math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"
)

const (
	// BurstTime is the usual duration of a burst. It is below the latency from which replication counts a
	// disk as slow, and long enough that the flush of a hard disk costs only a small part of it.
	BurstTime = 80 * time.Millisecond
	// MaxWrite is the size of the largest write, and the smallest Load.Size.
	MaxWrite = 1 << 20

	commitSize = 4096
	minBurst   = 16 << 10
	maxBurst   = 256 << 20
)

// Device is the object of a measurement.
type Device interface {
	Write(ctx context.Context, p []byte, off int64) error
	Flush(ctx context.Context) error
}

// Load describes a measurement of throughput.
type Load struct {
	Size     int64         // Size is the number of bytes at the start of the device that may be overwritten.
	Depth    int           // Depth is the largest number of concurrent writes.
	Burst    time.Duration // Burst is the intended duration of a burst.
	Duration time.Duration
}

// Speed is the result of Storage. It can be converted to api.WriteSpeed.
type Speed struct {
	Commit           time.Duration // Commit is the median time of a 4 KiB write and its flush.
	CommitsPerSecond float64
	BytesPerSecond   int64
}

// Storage measures the throughput of a disk or a volume for three seconds, and then its commits for two. It
// overwrites up to size bytes.
func Storage(ctx context.Context, dev Device, size int64) (Speed, error) {
	rate, written, err := Throughput(ctx, dev, Load{Size: size, Depth: 4, Burst: BurstTime, Duration: 3 * time.Second})
	if err != nil {
		return Speed{}, err
	}
	// Commits use the blocks that exist by now, so that their figure does not include allocation.
	buf := randomBuffer(commitSize)
	median, perSecond, err := Repeat(ctx, 2*time.Second, func() error {
		if err := dev.Write(ctx, buf, mathrand.Int64N(written/commitSize)*commitSize); err != nil {
			return err
		}
		return dev.Flush(ctx)
	})
	return Speed{Commit: median, CommitsPerSecond: perSecond, BytesPerSecond: rate}, err
}

// Repeat calls op for the given time, and at least once. It returns the median time of a call, and the calls per second.
func Repeat(ctx context.Context, duration time.Duration, op func() error) (median time.Duration, perSecond float64, err error) {
	var times []time.Duration
	began := time.Now()
	for len(times) == 0 || time.Since(began) < duration {
		start := time.Now()
		if err := errors.Join(op(), ctx.Err()); err != nil {
			return 0, 0, err
		}
		times = append(times, time.Since(start))
	}
	perSecond = float64(len(times)) / time.Since(began).Seconds()
	slices.Sort(times)
	return times[len(times)/2], perSecond, nil
}

// Throughput returns the bytes per second of sequential writes, and how many bytes at the start of the device it has
// written. The first third of the time serves to find the size of a burst, and does not count.
func Throughput(ctx context.Context, dev Device, l Load) (rate, written int64, err error) {
	w := writer{dev: dev, load: l, buf: randomBuffer(MaxWrite)}
	var bytes int64
	var busy time.Duration
	size, began := int64(minBurst), time.Now()
	for busy == 0 || time.Since(began) < l.Duration {
		start := time.Now()
		n, err := w.burst(ctx, size)
		if err != nil {
			return 0, 0, err
		}
		took := time.Since(start)
		if time.Since(began) > l.Duration/3 {
			bytes, busy = bytes+n, busy+took
		}
		size = nextBurst(n, took, l.Burst)
	}
	return int64(float64(bytes) / busy.Seconds()), w.written, nil
}

// nextBurst returns the size of the burst that follows one of n bytes. A burst shrinks at once, but at most doubles,
// because a short burst may have fitted into a buffer.
func nextBurst(n int64, took, want time.Duration) int64 {
	fitting := min(float64(n)*want.Seconds()/took.Seconds(), float64(2*n), maxBurst)
	return max(int64(fitting)/commitSize*commitSize, minBurst)
}

// writer writes to a device from its start to Load.Size, and then from its start again.
type writer struct {
	dev  Device
	load Load
	buf  []byte

	next, written int64
}

// burst writes up to size bytes and flushes them. It returns the number of bytes, which is smaller if the device has
// become slower.
func (w *writer) burst(ctx context.Context, size int64) (n int64, err error) {
	var writes sync.WaitGroup
	var failure atomic.Pointer[error]
	slots, began := make(chan struct{}, w.load.Depth), time.Now()
	for n < size {
		slots <- struct{}{}
		if failure.Load() != nil || n > 0 && time.Since(began) > w.load.Burst {
			break
		}
		if w.next == w.load.Size {
			w.next = 0
		}
		off, length := w.next, min(size-n, MaxWrite, w.load.Size-w.next)
		w.next, w.written, n = off+length, max(w.written, off+length), n+length
		writes.Go(func() {
			if err := w.dev.Write(ctx, w.buf[:length], off); err != nil {
				failure.Store(&err)
			}
			<-slots
		})
	}
	writes.Wait()
	if failed := failure.Load(); failed != nil {
		return 0, *failed
	}
	return n, errors.Join(w.dev.Flush(ctx), ctx.Err())
}

// randomBuffer returns n incompressible bytes that are aligned for direct I/O.
func randomBuffer(n int) []byte {
	b := make([]byte, n+commitSize)
	b = b[-uintptr(unsafe.Pointer(&b[0]))%commitSize:][:n]
	rand.Read(b)
	return b
}
