package replica

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// summed makes the lab's stores files with checksums.
func (l *lab) summed() {
	l.mk = func(node string) block.Device {
		open := func(path string, size int64) (*file.File, bool) {
			o := file.Options{BlockSize: 512, Cache: file.Buffered}
			f, err := file.Create(path, size, o)
			made := err == nil
			if !made {
				f, err = file.Open(path, o)
			}
			if err != nil {
				l.t.Fatal(err)
			}
			return f, made
		}
		id := uuid.MustParse(l.record().UUID)
		data, _ := open(filepath.Join(l.dir, node+".img"), l.record().Size)
		side, made := open(filepath.Join(l.dir, node+".crc"), integrity.SideSize(l.record().Size))
		if made {
			if err := integrity.Format(context.Background(), side, l.record().Size, id, false); err != nil {
				l.t.Fatal(err)
			}
		}
		d, err := integrity.Open(context.Background(), data, side, integrity.Options{UUID: id, Tick: -1})
		if err != nil {
			l.t.Fatal(err)
		}
		return d
	}
}

// flip corrupts a byte directly in a replica's backing file.
func (l *lab) flip(node string, off int64) {
	l.t.Helper()
	f, err := os.OpenFile(filepath.Join(l.dir, node+".img"), os.O_RDWR, 0)
	if err != nil {
		l.t.Fatal(err)
	}
	defer f.Close()
	b := make([]byte, 1)
	_, err = f.ReadAt(b, off)
	b[0] ^= 0x10
	_, e := f.WriteAt(b, off)
	if err = errors.Join(err, e); err != nil {
		l.t.Fatal(err)
	}
}

// TestBitFlips checks that corruption on one replica is detected and repaired from the other. A
// read repairs the primary, and a verification repairs any replica.
func TestBitFlips(t *testing.T) {
	ctx := context.Background()
	const size = 4 << 20
	l := newLab(t, size, "a", "b")
	l.summed()
	l.start("b", true)
	l.start("a", true)
	n := l.serving()
	d := n.v.Device()
	r := rand.New(rand.NewPCG(1, 2))
	want := make([]byte, size)
	for i := range want {
		want[i] = byte(r.Uint32())
	}
	if err := errors.Join(d.WriteAt(ctx, want, 0, 0), d.Flush(ctx)); err != nil {
		t.Fatal(err)
	}
	for range 8 {
		off := r.Int64N(size)
		l.inSync(2) // otherwise no replica has the correct data
		l.flip(n.name, off)
		got := make([]byte, 8192)
		at := min(off/512*512, size-int64(len(got)))
		if err := d.ReadAt(ctx, got, at); err != nil || !bytes.Equal(got, want[at:at+int64(len(got))]) {
			t.Fatalf("read over a flipped bit at %d: %v", off, err)
		}
	}
	read := n.v.State().Repaired
	if read == 0 {
		t.Fatal("nothing was counted as repaired")
	}
	for i := range 8 {
		l.flip([]string{"a", "b"}[i%2], int64(i)*(512<<10)+r.Int64N(512<<10))
	}
	if err := n.v.Verify(0); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the verification has finished", patience, func() bool {
		return n.v.State().Verify.State != "running"
	})
	if v := n.v.State().Verify; v.State != "done" || v.Done != size || v.Differ != 8*core.SumSize {
		t.Fatalf("8 blocks are damaged: %+v", v)
	}
	if st := n.v.State(); st.Repaired-read != 8 || st.Mended-read != 4 || st.Peers[0].Mended != 4 {
		t.Fatalf("4 blocks of each replica are repaired: %d, of them %d here and %d there",
			st.Repaired-read, st.Mended-read, st.Peers[0].Mended)
	}
	// Verify again under load. No differences may be reported.
	stop := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			default:
				if err := d.WriteAt(ctx, fill(byte(i), 4096), int64(i%1024)*4096, 0); err != nil {
					t.Error(err)
					return
				}
			}
		}
	})
	if err := n.v.Verify(0); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the verification has finished", patience, func() bool {
		return n.v.State().Verify.State != "running"
	})
	close(stop)
	wg.Wait()
	if v := n.v.State().Verify; v.State != "done" || v.Differ != 0 {
		t.Fatalf("equal replicas: %+v", v)
	}
	l.same("a", "b")
}

// TestStalledDisk checks that a replica whose disk hangs is removed before the write is
// acknowledged, and rejoins when the disk recovers.
func TestStalledDisk(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	ctx := context.Background()
	l := newLab(t, 4<<20, "a", "b")
	b := l.start("b", true)
	l.start("a", true)
	d := l.serving().v.Device()
	hold := make(chan struct{})
	b.store.Set(fault.Rule{Ops: fault.Write, Hold: hold})
	began := time.Now()
	if err := d.WriteAt(ctx, fill(7, 4096), 0, 0); err != nil {
		t.Fatal(err)
	}
	l.inSync(1)
	if took := time.Since(began); took < time.Second {
		t.Fatalf("answered after %v, before the replica was dropped", took)
	}
	if err := d.WriteAt(ctx, fill(8, 4096), 0, 0); err != nil {
		t.Fatal(err)
	}
	b.store.Set()
	close(hold)
	l.inSync(2)
	l.same("a", "b")
}

// TestNoControl checks that a lost replica cannot be removed without the control process. Writes
// are then held until the lease expires, and no replica serves until control returns.
func TestNoControl(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	ctx := context.Background()
	l := newLab(t, 4<<20, "a", "b")
	b := l.start("b", true)
	l.start("a", true)
	n := l.serving()
	lease := n.v.State().Incarnation
	if err := n.v.Valid(lease, l.clock.Now()); err != nil {
		t.Fatal(err)
	}
	// A process that was paused must detect the expiry from the clock, before any event arrives.
	if err := n.v.Valid(lease, n.v.State().LeaseEnd.Add(time.Second)); !errors.Is(err, ErrReset) {
		t.Fatalf("a status is valid behind the end of its lease: %v", err)
	}
	l.mu.Lock()
	l.cut = true
	l.mu.Unlock()
	b.stop()
	if err := n.v.Device().WriteAt(ctx, fill(7, 4096), 0, 0); !errors.Is(err, block.ErrFenced) {
		t.Fatalf("a write that one of two replicas has: %v", err)
	}
	if err := n.v.Valid(lease, l.clock.Now()); !errors.Is(err, ErrReset) {
		t.Fatalf("the lease outlived the other replica: %v", err)
	}
	l.mu.Lock()
	l.cut = false
	l.mu.Unlock()
	n = l.serving()
	if err := errors.Join(n.v.Valid(n.v.State().Incarnation, l.clock.Now()),
		n.v.Device().WriteAt(ctx, fill(9, 4096), 0, 0)); err != nil {
		t.Fatal(err)
	}
	l.start("b", false)
	l.inSync(2)
	l.same("a", "b")
}

// TestAddReplica adds a second replica to a volume during writes, and then removes it.
func TestAddReplica(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	ctx := context.Background()
	l := newLab(t, 16<<20, "a")
	a := l.start("a", true)
	d := l.serving().v.Device()
	if !a.v.dev.direct.Load() {
		t.Fatal("a lone replica goes through core")
	}
	stop := make(chan struct{})
	var wg sync.WaitGroup
	for w := range 4 {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(uint64(w), 1))
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				if err := d.WriteAt(ctx, fill(byte(i), 4096), r.Int64N(16<<20/4096)*4096, 0); err != nil {
					t.Errorf("write: %v", err)
					return
				}
			}
		})
	}
	time.Sleep(20 * time.Millisecond)
	l.change(func(c *Config) { c.Others = []core.Other{{Node: "b", State: "rebuilding", Since: c.Epoch + 1}} })
	b := l.start("b", false)
	l.inSync(2)
	close(stop)
	wg.Wait()
	if err := d.Flush(ctx); err != nil {
		t.Fatal(err)
	}
	if s := a.v.State(); len(s.Peers) != 1 || !s.Peers[0].InSync || s.Peers[0].Dirty != 0 {
		t.Fatalf("%+v", s)
	}
	b.stop()
	l.change(func(c *Config) { c.ISR, c.Others = []string{"a"}, nil })
	testwait.Until(t, "the lone replica is on its own again", patience, func() bool {
		a.v.State()
		a.v.mu.Lock()
		defer a.v.mu.Unlock()
		return a.v.mu.direct
	})
	l.same("a", "b")
}

// TestGrow checks that every replica grows, with its checksums, before the volume does.
func TestGrow(t *testing.T) {
	ctx := context.Background()
	for _, nodes := range [][]string{{"a"}, {"a", "b"}} {
		l := newLab(t, 4<<20, nodes...)
		l.summed()
		for _, n := range nodes[1:] {
			l.start(n, true)
		}
		l.start("a", true)
		d := l.serving().v.Device()
		if err := d.WriteAt(ctx, fill(1, 4096), 4<<20, 0); !errors.Is(err, block.ErrOutOfRange) {
			t.Fatalf("a write behind the end: %v", err)
		}
		l.change(func(c *Config) { c.Want = 9 << 20 })
		testwait.Until(t, "the volume has grown", patience, func() bool { return d.Info().Size == 9<<20 })
		if err := errors.Join(d.WriteAt(ctx, fill(1, 4096), 9<<20-4096, 0), d.Flush(ctx)); err != nil {
			t.Fatal(err)
		}
		l.same(nodes...)
	}
}
