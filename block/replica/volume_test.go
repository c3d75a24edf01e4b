package replica

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"go.uber.org/goleak"
	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// TestSolo runs the conformance suite on a volume with one replica.
func TestSolo(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	dir := t.TempDir()
	for name, store := range map[string]func(id string) (block.Device, error){
		"memory": func(string) (block.Device, error) { return mem.New(1<<20, 512) },
		"file": func(id string) (block.Device, error) {
			return file.Create(filepath.Join(dir, id), 1<<20, file.Options{})
		},
	} {
		t.Run(name, func(t *testing.T) { solo(t, dir, store) })
	}
}

func solo(t *testing.T, dir string, store func(id string) (block.Device, error)) {
	blocktest.Run(t, blocktest.Store{New: func(tb rapid.TB) block.Device {
		id := uuid.NewString()
		s, err := store(id)
		if err != nil {
			tb.Fatal(err)
		}
		ready := make(chan struct{}, 1)
		v, err := Open(context.Background(), Options{Node: "a", Incarnation: "i", Boot: "boot", New: true, Store: s,
			Path:    filepath.Join(dir, id+".rep"),
			Config:  Config{UUID: id, Size: 1 << 20, BlockSize: 512, Epoch: 1, Primary: "a", ISR: []string{"a"}, Lineage: "l"},
			CAS:     func(context.Context, core.CAS) error { return nil },
			Read:    func(context.Context) error { return errors.New("unreachable") },
			OnState: func() { notify(ready) }})
		if err != nil {
			tb.Fatal(err)
		}
		v.Attest(map[string]string{"a": "i"})
		for v.State().Role != core.Serving {
			select {
			case <-ready:
			case <-time.After(time.Minute):
				tb.Fatalf("it does not serve: %+v", v.State())
			}
		}
		return blocktest.Started(v.Device())
	}})
}

// TestReplicated runs the same suite on a volume with two replicas.
func TestReplicated(t *testing.T) {
	// Each check starts its own cluster, so run fewer of them.
	n := flag.Lookup("rapid.checks").Value
	old := n.String()
	defer func() { _ = n.Set(old) }()
	if err := n.Set(strconv.Itoa(testproc.Count(t, 12))); err != nil {
		t.Fatal(err)
	}
	blocktest.Run(t, blocktest.Store{New: func(tb rapid.TB) block.Device {
		l := newLab(t, 1<<20, "a", "b")
		l.mk = func(string) block.Device {
			s, err := mem.New(1<<20, 512)
			if err != nil {
				tb.Fatal(err)
			}
			return s
		}
		l.start("b", true)
		l.start("a", true)
		return &whole{Device: blocktest.Started(l.serving().v.Device()), l: l}
	}})
}

// whole is a device whose Close stops its entire cluster.
type whole struct {
	block.Device
	l *lab
}

func (w *whole) Close() error {
	err := w.Device.Close()
	w.l.mu.Lock()
	nodes := w.l.nodes
	w.l.nodes = map[string]*labNode{}
	w.l.mu.Unlock()
	for _, n := range nodes {
		if e := n.v.Close(); !errors.Is(e, block.ErrClosed) {
			err = errors.Join(err, e)
		}
		err = errors.Join(err, n.mesh.Close())
	}
	return err
}

func fill(b byte, n int) []byte { return bytes.Repeat([]byte{b}, n) }

// Writes that were started together are on both replicas when they complete.
func TestStartedTogether(t *testing.T) {
	l := newLab(t, 8<<20, "a", "b")
	a := l.start("a", true)
	l.start("b", true)
	if n := l.serving(); n != a {
		t.Fatalf("%s serves", n.name)
	}
	l.inSync(2)
	d := a.v.Device().(block.Starter)
	if !d.Starts() {
		t.Fatal("a volume with two replicas does not start writes")
	}
	for _, size := range []int{4096, joined, joined + 4096} {
		var es []*blocktest.End
		for i := range 40 {
			es = append(es, blocktest.NewEnd())
			d.StartWrite(fill(byte(i+size>>12), size), int64(i*size), 0, es[i])
		}
		d.Push()
		for i, e := range es {
			if err := e.Wait(); err != nil {
				t.Fatalf("write %d of %d bytes: %v", i, size, err)
			}
		}
	}
	if err := a.v.Device().Flush(context.Background()); err != nil {
		t.Fatal(err)
	}
	l.inSync(2) // on a busy machine, b may have been dropped temporarily
	l.same("a", "b")
}

// A write that was started but never pushed completes when the volume is closed.
func TestStartedAndClosed(t *testing.T) {
	l := newLab(t, 8<<20, "a", "b")
	a := l.start("a", true)
	l.start("b", true)
	l.serving()
	l.inSync(2)
	if err := a.v.Device().WriteAt(context.Background(), fill(8, 4096), 0, 0); err != nil { // its extent is in the activity log now
		t.Fatal(err)
	}
	e := blocktest.NewEnd()
	a.v.Device().(block.Starter).StartWrite(fill(9, 4096), 0, 0, e)
	a.stop()
	if err := e.Wait(); err != nil && !errors.Is(err, block.ErrClosed) {
		t.Errorf("closed with a write that was not pushed: %v", err)
	}
}

func TestFailover(t *testing.T) {
	ctx := context.Background()
	l := newLab(t, 8<<20, "a", "b", "c")
	a := l.start("a", true)
	l.start("b", true)
	l.start("c", true)
	n := l.serving()
	if n != a {
		t.Fatalf("%s serves", n.name)
	}
	d := n.v.Device()
	if err := errors.Join(d.WriteAt(ctx, fill(1, 64<<10), 0, 0), d.WriteAt(ctx, fill(2, 4096), 4<<20, block.FUA),
		d.Flush(ctx)); err != nil {
		t.Fatal(err)
	}

	// The primary's process exits, and the others are notified.
	a.stop()
	l.died("a")
	n = l.serving()
	d = n.v.Device()
	got := make([]byte, 64<<10)
	if err := d.ReadAt(ctx, got, 0); err != nil || !bytes.Equal(got, fill(1, 64<<10)) {
		t.Fatalf("after the failover: %v, % x", err, got[:4])
	}
	l.inSync(2)
	if err := errors.Join(d.WriteAt(ctx, fill(3, 128<<10), 32<<10, 0), d.Unmap(ctx, 4<<20, 4096)); err != nil {
		t.Fatal(err)
	}

	// The old primary returns during writes.
	stop := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		r := rand.New(rand.NewPCG(1, 1))
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			default:
			}
			if err := d.WriteAt(ctx, fill(byte(i), 4096), r.Int64N(8<<20/4096)*4096, 0); err != nil {
				t.Errorf("write during the resync: %v", err)
				return
			}
		}
	})
	l.start("a", false)
	l.inSync(3)
	close(stop)
	wg.Wait()
	if err := d.Flush(ctx); err != nil {
		t.Fatal(err)
	}
	l.same("a", "b", "c")
}
