package replica

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A replica's final flush fails during shutdown. The next process must not serve from it as long as
// another replica has all the data.
func TestLastFlushFails(t *testing.T) {
	l := newLab(t, 4<<20, "a", "b")
	a := l.start("a", true)
	b := l.start("b", true)
	if err := l.serving().v.Device().WriteAt(context.Background(), bytes.Repeat([]byte{1}, 4096), 0, 0); err != nil {
		t.Fatal(err)
	}

	l.mu.Lock()
	l.cut = true // so that no replica is removed from the in-sync set
	l.mu.Unlock()
	b.stop()
	a.store.Set(fault.Rule{Ops: fault.Flush, Err: block.ErrFlushFailed})
	if err := a.v.Close(); err == nil {
		t.Fatal("a failed flush returned no error")
	}
	if err := a.mesh.Close(); err != nil {
		t.Fatal(err)
	}
	l.mu.Lock()
	l.cut = false
	delete(l.nodes, "a")
	l.mu.Unlock()
	l.died("a")
	l.died("b")

	a = l.start("a", false)
	time.Sleep(time.Second) // a promotion would take much less time
	if s := a.v.State(); s.Role == core.Serving || !s.Suspect {
		t.Errorf("a serves what it has not flushed: %+v", s)
	}
	l.start("b", false)
	if n := l.serving(); n.name != "b" {
		t.Errorf("%s serves", n.name)
	}
	l.inSync(2)
}

// A failed sync of a FUA write counts as a failed flush. The next process must know about it, even
// if no other flush has failed since.
func TestSyncOfAWriteFails(t *testing.T) {
	for _, starts := range []bool{false, true} {
		t.Run(fmt.Sprint("the store starts writes: ", starts), func(t *testing.T) {
			l := newLab(t, 4<<20, "a", "b")
			if starts {
				l.opts = func(o *Options) { o.Store = fault.Starts(o.Store) }
			}
			l.start("a", true)
			l.start("b", true)
			n := l.serving()
			d := n.v.Device().(block.Starter)
			write := func(fl block.Flags) error {
				end := blocktest.NewEnd()
				d.StartWrite(fill(1, 2*joined), 0, fl, end)
				d.Push()
				return end.Wait()
			}
			if err := write(0); err != nil {
				t.Fatal(err)
			}

			cut := func(on bool) {
				l.mu.Lock()
				defer l.mu.Unlock()
				l.cut = on
			}
			cut(true) // so that no replica is removed from the in-sync set
			n.store.Set(fault.Rule{Ops: fault.Write, Err: block.ErrFlushFailed})
			if err := write(block.FUA); err == nil {
				t.Fatal("a failed sync returned no error")
			}
			l.nodes["a"].stop()
			l.nodes["b"].stop()
			l.died("a")
			l.died("b")
			cut(false)

			if s := l.start(n.name, false).v.State(); !s.Suspect {
				t.Errorf("%s may serve what its store has lost: %+v", n.name, s)
			}
		})
	}
}
