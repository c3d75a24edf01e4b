// Package latency records durations in a histogram whose buckets widen with the duration, so that
// one small array gives quantiles from microseconds to minutes. Recording takes two atomic
// additions and needs no lock or allocation.
//
// The bucket is chosen from u = (ns-1)/1000, which makes upper bounds inclusive. Below 4 µs, a
// bucket is one microsecond wide. From there on, its width is a quarter of the power of two below
// u, so the error of a quantile is at most 25%. The last bucket holds everything above Max.
package latency

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// Buckets is the number of buckets. The last bucket has no upper bound.
const Buckets = 101

// Max is the upper bound of the second-to-last bucket: 2^26 µs, or about 67 s.
const Max = (1 << 26) * time.Microsecond

// Index returns the bucket of a duration in ns. Durations below 1 ns are in bucket 0.
func Index(ns int64) int {
	if ns <= 0 {
		return 0
	}
	u := uint64(ns-1) / 1000
	if u < 4 {
		return int(u)
	}
	n := bits.Len64(u)
	return min((n-2)*4+int(u>>(n-3))&3, Buckets-1)
}

// Bound returns the inclusive upper bound of bucket i, or Max for the last bucket.
func Bound(i int) time.Duration {
	if i < 4 {
		return time.Duration(i+1) * time.Microsecond
	}
	if i >= Buckets-1 {
		return Max
	}
	n, q := i/4+2, i%4
	return time.Duration(4+q+1) << (n - 3) * time.Microsecond
}

// Recorder counts durations. The zero value is ready to use, and Record is safe for concurrent use.
type Recorder struct {
	counts [Buckets]atomic.Uint64
	sum    atomic.Uint64
}

// Record counts one duration in ns.
func (r *Recorder) Record(ns int64) {
	r.counts[Index(ns)].Add(1)
	r.sum.Add(uint64(max(ns, 0)))
}

// Wait is a moving average of the time that calls to a backing store spend waiting. The zero value
// is ready to use.
type Wait struct{ ns atomic.Int64 }

// Observe subtracts the time spent copying data, assuming a rate of at least copyPerNS. It also
// caps each sample at observeMost ns above the average, so that a preemption or a single uncached
// page does not make a backing store look slow.
const (
	copyPerNS   = 4 // bytes per ns
	observeMost = 100_000
)

// Thresholds of the average, for a caller that can either make a call inline or hand it to another
// goroutine.
const (
	// Up to Quick, calls are made inline one after another, because handing them off takes longer.
	Quick = 20 * time.Microsecond
	// Up to Short, a call that arrives alone is also made inline.
	Short = 200 * time.Microsecond
	// QuickSync replaces Short for a flush or a durable write. Handing it to another goroutine takes as
	// long as the flush of a disk with a protected cache.
	QuickSync = 500 * time.Microsecond
)

// Observe records a call that took ns nanoseconds and transferred n bytes.
func (w *Wait) Observe(ns, n int64) {
	w.Add(min(max(ns-n/copyPerNS, 0), w.ns.Load()+observeMost))
}

// Add records a call that took ns nanoseconds, without the corrections of Observe.
func (w *Wait) Add(ns int64) {
	old := w.ns.Load()
	w.ns.Store(old + (ns-old)/8) // a lost update does no harm
}

// Load returns the average.
func (w *Wait) Load() time.Duration { return time.Duration(w.ns.Load()) }

// AddTo adds the recorded counts to h. A concurrent Record may be included in the count but not in
// the sum, or the reverse.
func (r *Recorder) AddTo(h *Histogram) {
	for i := range r.counts {
		if n := r.counts[i].Load(); n > 0 {
			h.grow(i + 1)
			h.Counts[i] += n
		}
	}
	h.SumNS += r.sum.Load()
}

// Histogram is a snapshot of recorded durations. Counts are per bucket, not cumulative, and
// trailing empty buckets are omitted.
type Histogram struct {
	Counts []uint64 `json:"counts,omitempty" yaml:"counts,omitempty"`
	SumNS  uint64   `json:"sum_ns" yaml:"sum_ns"`
}

func (h *Histogram) grow(n int) {
	for len(h.Counts) < n {
		h.Counts = append(h.Counts, 0)
	}
}

// Count returns the number of recorded durations.
func (h Histogram) Count() (n uint64) {
	for _, c := range h.Counts {
		n += c
	}
	return n
}

// Add adds the counts of o to h.
func (h *Histogram) Add(o Histogram) {
	h.grow(len(o.Counts))
	for i, n := range o.Counts {
		h.Counts[i] += n
	}
	h.SumNS += o.SumNS
}

// Sub returns the durations recorded since the snapshot old. If old has higher counts, it came from
// another process, and Sub returns h.
func (h Histogram) Sub(old Histogram) Histogram {
	if len(old.Counts) > len(h.Counts) || old.SumNS > h.SumNS {
		return h
	}
	d := Histogram{Counts: append([]uint64(nil), h.Counts...), SumNS: h.SumNS - old.SumNS}
	for i, n := range old.Counts {
		if n > d.Counts[i] {
			return h
		}
		d.Counts[i] -= n
	}
	return d
}

// Quantile returns the q-quantile (0 to 1), interpolated within its bucket. It returns 0 for an
// empty histogram.
func (h Histogram) Quantile(q float64) time.Duration {
	n := h.Count()
	if n == 0 {
		return 0
	}
	want := q * float64(n)
	var below float64
	for i, c := range h.Counts {
		if c == 0 || below+float64(c) < want {
			below += float64(c)
			continue
		}
		lo := time.Duration(0)
		if i > 0 {
			lo = Bound(i - 1)
		}
		return lo + time.Duration(float64(Bound(i)-lo)*max(want-below, 0)/float64(c))
	}
	return Max
}

// Mean returns the average duration, or 0 for an empty histogram.
func (h Histogram) Mean() time.Duration {
	if n := h.Count(); n > 0 {
		return time.Duration(h.SumNS / n)
	}
	return 0
}

// Below returns the number of durations up to and including bound, which must be a bucket bound.
func (h Histogram) Below(bound time.Duration) (n uint64) {
	for i, c := range h.Counts {
		if i == Buckets-1 || Bound(i) > bound {
			break
		}
		n += c
	}
	return n
}
