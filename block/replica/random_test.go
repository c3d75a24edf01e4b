package replica

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"runtime/metrics"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

const (
	vast   = 4 << 40
	places = vast / core.ExtentSize
	piece  = 4096
)

// sparse is a 4 TiB store that keeps one number per extent, which is the first bytes of the only
// block in that extent that is ever written. Everything else reads as zeroes.
type sparse struct {
	numbers []atomic.Uint32
	read    atomic.Int64 // bytes
}

// place returns the offset of an extent's block.
func place(extent int64) int64 {
	return extent*core.ExtentSize + extent*7919%(core.ExtentSize/piece)*piece
}

func (s *sparse) Info() block.Info {
	return block.Info{Size: vast, BlockSize: 512, PhysBlock: piece,
		Caps: block.Caps{WriteCache: true, UnmapZeroes: true, Thin: true}}
}

func (s *sparse) ReadAt(_ context.Context, p []byte, off int64) error {
	s.read.Add(int64(len(p)))
	clear(p)
	end := off + int64(len(p))
	for e := off / core.ExtentSize; e*core.ExtentSize < end; e++ {
		if at := place(e); at >= off && at+4 <= end {
			binary.BigEndian.PutUint32(p[at-off:], s.numbers[e].Load())
		}
	}
	return nil
}

func (s *sparse) WriteAt(_ context.Context, p []byte, off int64, _ block.Flags) error {
	e := off / core.ExtentSize
	if off != place(e) || len(p) != piece {
		return fmt.Errorf("%w: no client wrote %d bytes at %d", block.ErrMedium, len(p), off)
	}
	s.numbers[e].Store(binary.BigEndian.Uint32(p))
	return nil
}

// Flush takes as long as on a busy disk, which slows evictions from the activity log.
func (*sparse) Flush(context.Context) error {
	time.Sleep(200 * time.Millisecond)
	return nil
}

func (*sparse) Unmap(context.Context, int64, int64) error { return block.ErrReadOnly }

func (*sparse) WriteZeroes(context.Context, int64, int64, block.Flags) error {
	return block.ErrReadOnly
}

func (*sparse) Extents(_ context.Context, off, n int64) ([]block.Extent, error) {
	return []block.Extent{{Off: off, Len: n, Mapped: true}}, nil
}

func (*sparse) Close() error { return nil }

// live runs the garbage collector and returns the size of the live heap.
func live() int64 {
	runtime.GC()
	s := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(s)
	return int64(s[0].Value.Uint64())
}

// logged returns the number of extents in the activity log of a running replica's metadata file
// (docs/formats/replica.md).
func logged(t *testing.T, path string) (extents int, size int64) {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	newest := uint64(0)
	for slot := range int64(4) {
		b := make([]byte, 32)
		if _, err := f.ReadAt(b, slot*256<<10); err != nil {
			t.Fatal(err)
		}
		if gen := binary.BigEndian.Uint64(b[16:]); gen > newest {
			newest, extents = gen, int(binary.BigEndian.Uint32(b[24:]))
		}
	}
	st, err := f.Stat()
	if err != nil {
		t.Fatal(err)
	}
	return extents, st.Size()
}

// TestRandomWritesOverALargeVolume issues writes that nearly all need a new extent in the activity
// log. The replicas must keep up indefinitely with bounded memory and file sizes, and a restart
// must compare only the extents in the log.
//
// `make prove N=600 PKG=./block/replica RUN=TestRandomWrites` writes for 600 s with the production
// log size. A short run uses a smaller log and fills it many times.
func TestRandomWritesOverALargeVolume(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	const depth = 256
	if dir, err := testreaper.MkdirTemp("/dev/shm", "replica"); err == nil {
		t.Setenv("TMPDIR", dir) // fast storage for the logs allows more writes
	}
	during := cmp.Or(testproc.Duration(t), time.Duration(testproc.Count(t, 5))*time.Second)
	target := 0 // any other value also replaces the production limits that follow from it
	if !testproc.Selected(t, testproc.Soak) {
		target = 16
	}
	o := core.Options{Extents: target}.WithDefaults()

	names := []string{"a", "b", "c"}
	l := newLab(t, vast, names...)
	l.opts = func(v *Options) { v.extents = target }
	stores := map[string]*sparse{}
	for _, n := range names {
		stores[n] = &sparse{numbers: make([]atomic.Uint32, places)}
	}
	l.mk = func(node string) block.Device { return stores[node] }
	for _, n := range slices.Backward(names) {
		l.start(n, true)
	}
	d := l.serving().v.Device()
	l.mu.Lock()
	epoch := l.cfg.Epoch
	l.mu.Unlock()

	// Writes wait for space in the log at MaxExtents on the primary, and somewhat later on the
	// secondaries, where the writes in flight come on top.
	others := 2*o.MaxExtents - o.Extents + depth
	most := map[string]int{"a": o.MaxExtents, "b": others, "c": others}
	// An extent takes less than 512 bytes for its entries in core and meta. A write in flight is
	// held by each replica and by the primary's two streams, with as much again for bookkeeping.
	room := int64(len(names)*others*512 + depth*(len(names)+2)*2*piece)
	// Add the buffers at each end of a stream and in the pools.
	room += 6 * 4 * outBuf

	want := make([]uint32, places)
	var done atomic.Int64
	var failed atomic.Pointer[error]
	var wg sync.WaitGroup
	before := live()
	began := time.Now()
	// A slow machine writes for longer, because the log must fill a few times.
	over := func() bool {
		return failed.Load() != nil || time.Since(began) > during && done.Load() > int64(4*o.MaxExtents)
	}
	for w := range depth {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(uint64(w), 1))
			p := block.Alloc(piece)
			for n := uint32(1); !over(); n++ {
				e := r.Int64N(places/depth)*depth + int64(w) // no other writer uses this extent
				binary.BigEndian.PutUint32(p, n)
				if err := d.WriteAt(context.Background(), p, place(e), 0); err != nil {
					failed.CompareAndSwap(nil, &err)
					return
				}
				want[e] = n
				done.Add(1)
			}
		})
	}
	extents, size, memory := map[string]int{}, int64(0), int64(0)
	for !over() {
		time.Sleep(200 * time.Millisecond)
		for _, n := range names {
			k, s := logged(t, filepath.Join(l.dir, n+".rep"))
			extents[n], size = max(extents[n], k), max(size, s)
		}
		memory = max(memory, live()-before)
	}
	wg.Wait()
	t.Logf("PROOF %d writes in %v; extents in the logs %v (limits %v), %d bytes in a file, %d KiB of memory (limit %d)",
		done.Load(), time.Since(began).Round(time.Millisecond), extents, most, size, memory>>10, room>>10)
	if err := failed.Load(); err != nil {
		t.Error("a write failed:", *err)
	}
	for n, k := range extents {
		if k > most[n] {
			t.Errorf("the activity log of %s had %d extents, want %d at most", n, k, most[n])
		}
	}
	if size > 1<<20 { // four state slots and no map, because no replica was absent
		t.Errorf("the replica's metadata takes %d bytes, want 1 MiB at most", size)
	}
	if memory > room {
		t.Errorf("%d bytes of memory, want %d at most", memory, room)
	}
	l.mu.Lock()
	if l.cfg.Epoch != epoch || len(l.cfg.ISR) != len(names) {
		t.Errorf("a replica was out of sync: epoch %d after %d, in sync are %v", l.cfg.Epoch, epoch, l.cfg.ISR)
	}
	nodes := maps.Clone(l.nodes)
	l.mu.Unlock()
	for n, x := range nodes {
		if s := x.v.State(); s.Why != "" || s.Role != core.Serving && s.Role != core.Standby {
			t.Errorf("%s is %s: %s", n, s.Role, s.Why)
		}
	}
	if t.Failed() {
		return
	}

	testwait.Until(t, "the logs are as short as they shall be", patience, func() bool {
		return !slices.ContainsFunc(names, func(n string) bool {
			k, _ := logged(t, filepath.Join(l.dir, n+".rep"))
			return k > o.Extents
		})
	})

	// Stop the primary first, or it would continue without the others. Without a leader, they cannot
	// take over before they are stopped too.
	l.mu.Lock()
	l.cut = true
	l.mu.Unlock()
	active := map[uint32]bool{}
	for _, n := range names {
		nodes[n].stop()
		f, err := meta.Open(filepath.Join(l.dir, n+".rep"), l.record().UUID)
		if err != nil {
			t.Fatal(err)
		}
		if k := len(f.Durable().Active); k > 0 && n == "a" {
			t.Errorf("a clean shutdown leaves %d extents in the log", k)
		}
		// A crash would have left extents in the log. With three full logs of the production size, each
		// replica would read almost 300 GiB.
		crash := &core.Persist{Sync: true}
		for _, e := range rand.Perm(places)[:min(o.Extents, 512)] {
			crash.Add = append(crash.Add, uint32(e))
		}
		if err := f.Apply(crash); err != nil {
			t.Fatal(err)
		}
		for _, e := range f.Durable().Active {
			active[e] = true
		}
		if err := f.Close(false); err != nil {
			t.Fatal(err)
		}
		stores[n].read.Store(0)
	}
	// Let a become the primary again before the others return. Otherwise one of them would take
	// over and compare more.
	l.mu.Lock()
	epoch, l.cut = l.cfg.Epoch, false
	l.mu.Unlock()
	began = time.Now()
	first := l.start("a", false)
	testwait.Until(t, "a is the primary", patience, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.cfg.Incarnation == first.inc
	})
	l.start("b", false)
	l.start("c", false)
	serves := func(n string) bool { return l.nodes[n].v.State().Role == core.Serving }
	for !slices.ContainsFunc(names, serves) && time.Since(began) < 5*time.Minute {
		time.Sleep(10 * time.Millisecond) // a long log takes a while to compare
	}
	l.serving()
	t.Logf("PROOF a replica serves %v after the restart", time.Since(began).Round(time.Millisecond))
	l.inSync(len(names))

	read := map[string]int64{}
	for n, s := range stores {
		read[n] = s.read.Load()
	}
	// One change of the record makes a the primary. If a replica is late or takes over, there are
	// more changes, and each may cause the log to be compared again.
	l.mu.Lock()
	changes := int64(l.cfg.Epoch - epoch)
	l.mu.Unlock()
	for _, n := range names {
		most := int64(len(active)) * core.ExtentSize * changes
		if n == "a" || changes > 1 {
			most *= int64(len(names) - 1) // the primary compares with each of the others
		}
		t.Logf("PROOF %s compared %d MiB, the log allows %d; %d changes of the record", n, read[n]>>20, most>>20, changes)
		if read[n] == 0 || read[n] > most {
			t.Errorf("%s read %d bytes to compare the replicas, want some, and %d at most", n, read[n], most)
		}
		for e := range want {
			if got := stores[n].numbers[e].Load(); got != want[e] {
				t.Fatalf("%s has write %d in extent %d, want %d", n, got, e, want[e])
			}
		}
	}
}
