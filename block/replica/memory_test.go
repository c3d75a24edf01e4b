package replica

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// TestPromiseThatIsNotKept checks that a replica that cannot persist a promise does not make it,
// and leaves the in-sync set.
func TestPromiseThatIsNotKept(t *testing.T) {
	l := newLab(t, 4<<20, "a", "b")
	var full atomic.Bool
	l.opts = func(o *Options) {
		if o.Node == "b" {
			o.forget = func() error {
				if full.Load() {
					return errors.New("no space left on device")
				}
				return nil
			}
		}
	}
	l.start("b", true)
	l.start("a", true)
	a := l.serving()
	full.Store(true)
	l.change(func(*Config) {}) // an epoch that both have to promise
	l.inSync(1)
	if err := a.v.Device().WriteAt(context.Background(), fill(7, 4096), 0, block.FUA); err != nil {
		t.Error(err)
	}
}

// TestCloseRemembersTheFlush checks that Close records a clean shutdown only if the final flush
// succeeded.
func TestCloseRemembersTheFlush(t *testing.T) {
	for _, ok := range []bool{true, false} {
		l := newLab(t, 4<<20, "a", "b")
		l.start("b", true)
		l.start("a", true)
		a := l.serving()
		if err := a.v.Device().WriteAt(context.Background(), fill(7, 4096), 0, 0); err != nil {
			t.Fatal(err)
		}
		if !ok {
			a.store.Set(fault.Rule{Ops: fault.Flush, Err: block.ErrMedium})
		}
		l.mu.Lock()
		delete(l.nodes, a.name)
		l.mu.Unlock()
		if err := a.v.Close(); (err == nil) != ok {
			t.Errorf("the store can be flushed: %v; closed with %v", ok, err)
		}
		if err := a.mesh.Close(); err != nil {
			t.Error(err)
		}
		f, err := meta.Open(filepath.Join(l.dir, a.name+".rep"), l.record().UUID)
		if err != nil {
			t.Fatal(err)
		}
		if c := f.Durable().Clean; c != ok {
			t.Errorf("the store was flushed: %v; remembered is %v", ok, c)
		}
		if err := f.Close(false); err != nil {
			t.Error(err)
		}
	}
}

// TestStalledPrimary checks that another replica takes over when the primary's disk hangs without
// an error.
func TestStalledPrimary(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	ctx := context.Background()
	l := newLab(t, 4<<20, "a", "b")
	b := l.start("b", true)
	l.start("a", true)
	a := l.serving()
	if err := a.v.Device().WriteAt(ctx, fill(6, 4096), 0, 0); err != nil {
		t.Fatal(err)
	}
	hold := make(chan struct{})
	a.store.Set(fault.Rule{Ops: fault.Write | fault.Read | fault.Flush, Hold: hold})
	ended := make(chan error, 1)
	go func() { ended <- a.v.Device().WriteAt(ctx, fill(7, 4096), 0, 0) }()
	testwait.Until(t, "b serves", patience, func() bool { return b.v.State().Role == core.Serving })
	if last := b.v.LastPrimary(); last.Node != "a" || last.HandedOver {
		t.Errorf("the last primary is %+v, want a failure of a", last)
	}
	if err := b.v.Device().WriteAt(ctx, fill(8, 4096), 0, 0); err != nil {
		t.Error(err)
	}
	a.store.Set()
	close(hold)
	if err := <-ended; !errors.Is(err, block.ErrFenced) {
		t.Errorf("the write that hung: %v", err)
	}
}

// TestFailedFlushIsRemembered checks that flushes keep failing after the last replica has failed
// one, even when the other replicas are removed. A later success would not restore the lost data.
func TestFailedFlushIsRemembered(t *testing.T) {
	ctx := context.Background()
	l := newLab(t, 4<<20, "a", "b")
	b := l.start("b", true)
	l.start("a", true)
	a := l.serving()
	b.stop()
	l.inSync(1)
	a.store.Set(fault.Rule{Ops: fault.Flush, Err: block.ErrMedium})
	if err := a.v.Device().Flush(ctx); !errors.Is(err, block.ErrMedium) {
		t.Fatalf("a flush that the store fails: %v", err)
	}
	a.store.Set()
	if err := a.v.Device().Flush(ctx); err == nil {
		t.Error("the next flush succeeds")
	}
	l.change(func(c *Config) { c.Others = nil })
	testwait.Until(t, "b is not a replica", patience, func() bool { return len(a.v.State().Peers) == 0 })
	if err := a.v.Device().Flush(ctx); err == nil {
		t.Error("a flush succeeds after the other replica was removed")
	}
	if s := a.v.State(); s.Role != core.Serving || s.Why == "" {
		t.Errorf("a is %s: %q", s.Role, s.Why)
	}
}

// TestFailedFlushOfASingleReplica checks a flush that fails while a second replica is being added.
func TestFailedFlushOfASingleReplica(t *testing.T) {
	ctx := context.Background()
	l := newLab(t, 4<<20, "a")
	a := l.start("a", true)
	d := l.serving().v.Device()
	if err := d.WriteAt(ctx, fill(7, 4096), 0, 0); err != nil {
		t.Fatal(err)
	}
	a.store.Set(fault.Rule{Ops: fault.Flush, Err: block.ErrMedium})
	l.change(func(c *Config) { c.Others = []Other{{Node: "b", State: core.NewCopy, Since: c.Epoch + 1}} })
	testwait.Until(t, "the failure is known", patience, func() bool { return a.v.State().Why != "" })
	a.store.Set()
	if err := d.Flush(ctx); err == nil {
		t.Error("a flush succeeds behind one that failed")
	}
}

// A replica whose store has failed stays out of sync until an operator acts, and reports the reason
// in one line.
func TestFailedStoreOfAReplica(t *testing.T) {
	l := newLab(t, 4<<20, "a", "b")
	b := l.start("b", true)
	l.start("a", true)
	a := l.serving()
	b.store.Set(fault.Rule{Ops: fault.Write, Err: block.ErrMedium})
	if err := a.v.Device().WriteAt(context.Background(), fill(6, 4096), 0, 0); err != nil {
		t.Fatal(err)
	}
	l.inSync(1)
	testwait.Until(t, "b is suspended", patience, func() bool { return b.v.State().Role == core.Suspended })
	if s := b.v.State(); !s.Failed || strings.Contains(s.Why, "\n") || strings.Count(s.Why, block.ErrMedium.Error()) != 1 {
		t.Errorf("failed %v: %q", s.Failed, s.Why)
	}
}
