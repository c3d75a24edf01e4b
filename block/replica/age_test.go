package replica

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// image returns a snapshot of a node's disk: its replica's data and metadata.
func (l *lab) image(node string) map[string][]byte {
	l.t.Helper()
	out := map[string][]byte{}
	for _, ext := range []string{".img", ".rep"} {
		path := filepath.Join(l.dir, node+ext)
		b, err := os.ReadFile(path)
		if err != nil {
			l.t.Fatal(err)
		}
		out[path] = b
	}
	return out
}

// rollBack rolls a stopped node's disk back to a snapshot.
func (l *lab) rollBack(files map[string][]byte) {
	l.t.Helper()
	for path, b := range files {
		if err := os.WriteFile(path, b, 0o600); err != nil {
			l.t.Fatal(err)
		}
	}
}

// put writes 64 KiB to an extent, durably.
func (n *labNode) put(b byte, extent int64) {
	n.l.t.Helper()
	d := n.v.Device()
	if err := errors.Join(d.WriteAt(context.Background(), fill(b, 64<<10), extent<<22, 0),
		d.Flush(context.Background())); err != nil {
		n.l.t.Fatal(err)
	}
}

// holds checks that a read from this node returns the byte b in an extent.
func (n *labNode) holds(b byte, extent int64) {
	n.l.t.Helper()
	got := make([]byte, 64<<10)
	if err := n.v.Device().ReadAt(context.Background(), got, extent<<22); err != nil || !bytes.Equal(got, fill(b, len(got))) {
		n.l.t.Errorf("%s reads % x at extent %d, want %02x: %v", n.name, got[:4], extent, b, err)
	}
}

// A rolled-back replica is missing writes from a time when it was in sync, and no dirty map records
// them.
func TestRolledBackDisk(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	begin := func(t *testing.T) (*lab, *labNode) {
		l := newLab(t, 24<<20, "a", "b", "c")
		for _, n := range []string{"a", "b", "c"} {
			l.start(n, true)
		}
		l.inSync(3)
		a := l.serving()
		a.put(1, 0)
		return l, a
	}

	t.Run("from before it came back last", func(t *testing.T) {
		l, a := begin(t)
		l.nodes["c"].stop()
		l.inSync(2)
		old := l.image("c")
		a.put(2, 1)
		l.start("c", false)
		l.inSync(3)
		a.put(3, 2)
		l.nodes["c"].stop()
		l.inSync(2)
		l.rollBack(old)
		l.start("c", false)
		l.inSync(3)
		l.same("a", "b", "c")
	})

	t.Run("from the time when it was in sync", func(t *testing.T) {
		l, a := begin(t)
		old := l.image("c")
		a.put(3, 2)
		l.nodes["c"].stop()
		l.inSync(2)
		l.rollBack(old)
		l.start("c", false)
		testwait.Until(t, "the reason is reported", patience, func() bool {
			return l.isInSync("c") || strings.Contains(a.v.State().Why, "older state")
		})
		l.inSync(3)
		l.same("a", "b", "c")
	})

	t.Run("while everybody was down", func(t *testing.T) {
		l, a := begin(t)
		old := l.image("a")
		a.put(3, 2)
		testwait.Until(t, "the others know that a continued", patience, func() bool {
			age := a.last().Age
			return l.nodes["b"].last().Ages["a"] == age && l.nodes["c"].last().Ages["a"] == age
		})
		l.reachable(false) // stop all at once, so that none is removed from the set
		for _, n := range []string{"c", "b", "a"} {
			l.nodes[n].stop()
		}
		l.reachable(true)
		l.rollBack(old)
		for _, n := range []string{"a", "b", "c"} { // a is still the primary in the record
			l.start(n, false)
		}
		l.serving().holds(3, 2)
		l.inSync(3)
		l.same("a", "b", "c")
	})

	t.Run("of the only good replica", func(t *testing.T) {
		l, a := begin(t)
		old := l.image("a")
		for _, n := range []string{"b", "c"} {
			a.put(2, 3)
			l.nodes[n].stop()
			l.inSync(len(l.nodes))
		}
		a.put(3, 2)
		a.stop()
		l.rollBack(old)
		l.start("a", false)
		l.serving().holds(0, 2) // this is the only data available
		l.start("b", false)
		l.start("c", false)
		l.inSync(3)
		l.same("a", "b", "c")
	})
}

func (n *labNode) last() *core.Persist {
	n.v.mu.Lock()
	defer n.v.mu.Unlock()
	return n.v.mu.m.Last()
}

// reachable sets whether the control process responds.
func (l *lab) reachable(yes bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cut = !yes
}

func (l *lab) isInSync(node string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cfg.InSync(node)
}
