package file

import (
	"errors"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
)

const historySize = 32 << 20

// histories lists the ways in which a buffered store may have been filled. The kernel caches a long
// write or read as one large folio, which makes later short writes into it more expensive.
var histories = []struct {
	name string // of the metric
	fill func(tb testing.TB, d *File)
}{
	{"short-writes", func(tb testing.TB, d *File) { writeAll(tb, d, 4096) }},
	{"long-writes", func(tb testing.TB, d *File) { writeAll(tb, d, 1<<20) }},
	{"long-reads", func(tb testing.TB, d *File) {
		writeAll(tb, d, 1<<20)
		if err := errors.Join(d.Flush(tb.Context()), unix.Fadvise(d.fd, 0, 0, unix.FADV_DONTNEED)); err != nil {
			tb.Fatal(err)
		}
		p := make([]byte, 1<<20)
		for off := int64(0); off < historySize; off += int64(len(p)) {
			if err := d.ReadAt(tb.Context(), p, off); err != nil {
				tb.Fatal(err)
			}
		}
	}},
}

func writeAll(tb testing.TB, d *File, piece int) {
	p := block.Alloc(piece)
	for off := int64(0); off < historySize; off += int64(piece) {
		if err := d.WriteAt(tb.Context(), p, off, 0); err != nil {
			tb.Fatal(err)
		}
	}
}

// filled returns a store for each of histories.
func filled(tb testing.TB) (ds []*File) {
	for _, h := range histories {
		d, err := Create(filepath.Join(tb.TempDir(), "store"), historySize, Options{Cache: Buffered})
		if err != nil {
			tb.Fatal(err)
		}
		tb.Cleanup(func() { _ = d.Close() })
		h.fill(tb, d)
		ds = append(ds, d)
	}
	return ds
}

// cpuTime returns the CPU time of f, which is less affected by other processes than the elapsed
// time.
func cpuTime(tb testing.TB, f func()) time.Duration {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	used := func() time.Duration {
		var ts unix.Timespec
		if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &ts); err != nil {
			tb.Fatal(err)
		}
		return time.Duration(ts.Nano())
	}
	began := used()
	f()
	return used() - began
}

// scatter writes n random blocks and returns the CPU time per write.
func scatter(tb testing.TB, d *File, n int) time.Duration {
	p := block.Alloc(4096)
	return cpuTime(tb, func() {
		for range n {
			if err := d.WriteAt(tb.Context(), p, rand.Int64N(historySize/4096)*4096, 0); err != nil {
				tb.Fatal(err)
			}
		}
	}) / time.Duration(n)
}

// Long writes through the page cache are split. Otherwise the kernel would cache each as one large
// folio, which slows down every later short write into it.
func TestLongWritesAreCut(t *testing.T) {
	for _, tc := range []struct {
		cache Cache
		most  int
	}{{Buffered, cachedMost}, {Direct, 1 << 20}} {
		d := fresh(t, t.TempDir(), Options{Cache: tc.cache})
		longest, sum := 0, 0
		pwritev2 = func(fd int, b [][]byte, off int64, flags int) (int, error) {
			n, err := unix.Pwritev2(fd, b, off, flags)
			longest, sum = max(longest, n), sum+max(n, 0)
			return n, err
		}
		err := d.WriteAt(t.Context(), block.Alloc(1<<20), 0, 0)
		pwritev2 = unix.Pwritev2
		if d.Direct() != (tc.cache == Direct) {
			t.Logf("cache %s: no direct I/O here", tc.cache)
		} else if err != nil || sum != 1<<20 || longest != tc.most {
			t.Errorf("cache %s: %d bytes were written, %d at a time, want %d; %v", tc.cache, sum, longest, tc.most, err)
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	}
}

// BenchmarkHistory reports the speed of random writes after each history, relative to the speed
// after short writes.
func BenchmarkHistory(b *testing.B) {
	ds := filled(b)
	took := make([]time.Duration, len(ds))
	for b.Loop() {
		for i, d := range ds {
			if t := scatter(b, d, 500); took[i] == 0 || t < took[i] {
				took[i] = t
			}
		}
	}
	b.ReportMetric(float64(took[0]), "ns/write")
	long := cpuTime(b, func() { writeAll(b, ds[0], 1<<20) })
	b.ReportMetric(float64(long)/(historySize>>20), "ns/MiB")
	for i, h := range histories[1:] {
		b.ReportMetric(float64(took[0])/float64(took[i+1]), "after-"+h.name)
	}
}
