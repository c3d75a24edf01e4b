package replica

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// The only replica's disk hangs while another replica is added. Queries that cover all volumes must
// still return, so that the node's other volumes do not wait for that disk.
func TestAddReplicaWhileADiskIsDead(t *testing.T) {
	l := newLab(t, 1<<20, "a")
	n := l.start("a", true)
	l.serving()
	testwait.Until(t, "operations go straight to the store", patience, n.v.dev.direct.Load)
	hold := make(chan struct{})
	n.store.Set(fault.Rule{Ops: fault.Read, Hold: hold})
	read := make(chan error, 1)
	go func() { read <- n.v.Device().ReadAt(context.Background(), make([]byte, 4096), 0) }()
	testwait.Until(t, "the read is in the store", patience, func() bool { return n.store.Hits() > 0 })

	l.change(func(c *Config) { c.Others = []Other{{Node: "b", State: "new", Since: c.Epoch + 1}} })
	testwait.Until(t, "the change of mode waits", patience, func() bool {
		if n.v.dev.gate.TryRLock() {
			n.v.dev.gate.RUnlock()
			return false
		}
		return true
	})
	told := make(chan int64, 1)
	go func() {
		n.v.State()
		told <- n.v.Device().Info().Size
	}()
	select {
	case <-told:
	case <-time.After(time.Minute):
		t.Error("the volume's Info blocks while its disk is stalled")
	}
	close(hold)
	if err := <-read; err != nil {
		t.Error(err)
	}
}

// A replica is added and removed while asynchronous commands are in progress, both pushed and not
// yet pushed. All of them complete, and both replicas have the written data.
func TestModeChangesUnderStartedCommands(t *testing.T) {
	l := newLab(t, 1<<20, "a", "b")
	l.opts = func(o *Options) { o.Store = fault.Starts(o.Store) }
	a := l.start("a", true)
	l.start("b", true)
	l.serving()
	d := a.v.Device().(block.ReadStarter)
	stop := make(chan struct{})
	var began sync.WaitGroup
	var wrote [64]atomic.Int64
	for g := range 4 {
		began.Go(func() {
			for i := int64(1); ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				var ends []*blocktest.End
				for k := range 16 {
					e, at := blocktest.NewEnd(), g*16+k
					d.StartWrite(fill(byte(i), 4096), int64(at)*4096, 0, e)
					ends = append(ends, e)
					wrote[at].Store(i)
				}
				d.Push()
				for _, e := range ends {
					if err := e.Wait(); err != nil {
						t.Errorf("write: %v", err)
						return
					}
				}
			}
		})
	}
	for range 3 {
		l.inSync(2)
		l.change(func(c *Config) { c.ISR, c.Others = []string{"a"}, nil })
		testwait.Until(t, "operations go straight to the store", patience, a.v.dev.direct.Load)
		l.change(func(c *Config) { c.Others = []Other{{Node: "b", State: "new", Since: c.Epoch + 1}} })
	}
	l.inSync(2)
	close(stop)
	began.Wait()

	got := make([]byte, 4096)
	for at := range wrote {
		e := blocktest.NewEnd()
		d.StartRead(got, int64(at)*4096, e)
		d.Push()
		if err := e.Wait(); err != nil || got[0] != byte(wrote[at].Load()) || got[4095] != got[0] {
			t.Errorf("block %d: %v, has %d, was written as %d", at, err, got[0], byte(wrote[at].Load()))
		}
	}
	l.inSync(2)
	l.same("a", "b")
}

// With asynchronous stores, every write of a batch either reaches both replicas or is refused, even
// if a store fails.
func TestStoresThatStartWrites(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	l := newLab(t, 8<<20, "a", "b")
	l.opts = func(o *Options) { o.Store = fault.Starts(o.Store) }
	a := l.start("a", true)
	b := l.start("b", true)
	l.serving()
	l.inSync(2)
	d := a.v.Device().(block.Starter)
	round := func(mark byte) (failed int) {
		var ends []*blocktest.End
		for i := range 200 {
			ends = append(ends, blocktest.NewEnd())
			d.StartWrite(fill(mark, 4096), int64(i)*8192, 0, ends[i])
		}
		d.Push()
		for _, e := range ends {
			if e.Wait() != nil {
				failed++
			}
		}
		return failed
	}
	if n := round(1); n > 0 {
		t.Fatalf("%d of 200 writes failed", n)
	}
	b.store.Set(fault.Rule{Ops: fault.Write, Skip: 50, Times: 3, Err: block.ErrMedium}) // it is dropped
	if n := round(2); n > 0 {
		t.Fatalf("%d of 200 writes failed because of the other replica", n)
	}
	b.stop()
	l.start("b", false)
	a.store.Set(fault.Rule{Ops: fault.Write, Delay: 20 * time.Millisecond, Times: 20})
	if n := round(3); n > 0 {
		t.Fatalf("%d of 200 writes failed on a slow store", n)
	}
	if a.store.Hits() != 20 {
		t.Errorf("%d writes were slow, want 20", a.store.Hits())
	}
	l.inSync(2)
	l.same("a", "b")
}

// counted is a store that counts its asynchronous writes.
type counted struct {
	*fault.Starter
	n atomic.Int64
}

func (c *counted) StartWrite(p []byte, off int64, fl block.Flags, end block.Ender) {
	c.n.Add(1)
	c.Starter.StartWrite(p, off, fl, end)
}

// After a store has been slow for a while, lone writes return to the synchronous path, which is
// faster for them.
func TestStoreThatWasSlow(t *testing.T) {
	l := newLab(t, 8<<20, "a", "b")
	stores := map[string]*counted{}
	l.opts = func(o *Options) {
		c := &counted{Starter: fault.Starts(o.Store)}
		stores[o.Node], o.Store = c, c
	}
	a := l.start("a", true)
	l.start("b", true)
	l.serving()
	l.inSync(2)
	write := func(times int) (started int64) {
		t.Helper()
		before := stores["a"].n.Load()
		d := a.v.Device().(block.Starter)
		for i := range times {
			end := blocktest.NewEnd()
			d.StartWrite(fill(1, 4096), int64(i)*4096, 0, end)
			d.Push()
			if err := end.Wait(); err != nil {
				t.Fatal(err)
			}
		}
		return stores["a"].n.Load() - before
	}
	a.store.Set(fault.Rule{Ops: fault.Write, Delay: 2 * time.Millisecond, Times: 100})
	if n := write(100); n < 50 {
		t.Errorf("of 100 writes to a slow store %d were started", n)
	}
	for range 50 {
		if write(100) == 0 {
			return
		}
	}
	t.Error("single writes never return to the synchronous path")
}

// doubted is a store that cannot verify any of its data.
type doubted struct{ block.Device }

func (d doubted) ReadAt(ctx context.Context, p []byte, off int64) error {
	if block.WantsVouched(ctx) {
		return block.ErrChecksum
	}
	return d.Device.ReadAt(ctx, p, off)
}

// started reads many blocks asynchronously and checks their contents.
func started(t *testing.T, d block.ReadStarter, mark byte) {
	t.Helper()
	const n = 100
	var ends [n]*blocktest.End
	var got [n][]byte
	for i := range n {
		ends[i], got[i] = blocktest.NewEnd(), make([]byte, 4096)
		d.StartRead(got[i], int64(i)*8192, ends[i])
	}
	d.Push()
	for i, e := range ends {
		if err := e.Wait(); err != nil || got[i][0] != mark || got[i][4095] != mark {
			t.Fatalf("block %d: %v, has %d, want %d", i, err, got[i][0], mark)
		}
	}
}

// With a single replica, data that is in doubt after a crash is returned as it is.
func TestStartedReadsOfWhatIsInDoubt(t *testing.T) {
	l := newLab(t, 1<<20, "a")
	l.opts = func(o *Options) { o.Store = fault.Starts(doubted{o.Store}) }
	n := l.start("a", true)
	l.serving()
	testwait.Until(t, "operations go straight to the store", patience, n.v.dev.direct.Load)
	if err := n.v.Device().WriteAt(context.Background(), fill(3, 1<<20), 0, 0); err != nil {
		t.Fatal(err)
	}
	started(t, n.v.Device().(block.ReadStarter), 3)
}

// Reads are asynchronous on a volume with two replicas too, and data that one replica cannot read
// comes from the other.
func TestStartedReadsAreRepaired(t *testing.T) {
	l := newLab(t, 1<<20, "a", "b")
	l.opts = func(o *Options) { o.Store = fault.Starts(o.Store) }
	a := l.start("a", true)
	l.start("b", true)
	l.serving()
	l.inSync(2)
	if err := a.v.Device().WriteAt(context.Background(), fill(4, 1<<20), 0, 0); err != nil {
		t.Fatal(err)
	}
	a.store.Set(fault.Rule{Ops: fault.Read, Skip: 10, Times: 5, Err: block.ErrMedium})
	started(t, a.v.Device().(block.ReadStarter), 4)
	if a.store.Hits() != 5 {
		t.Errorf("%d reads failed, want 5", a.store.Hits())
	}
}
