package replica

import (
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
)

// A secondary is stopped while it adds an extent to its log, which it does all the time under
// random writes to a large volume.
func TestShutdownDuringAnUpdateEmptiesTheLog(t *testing.T) {
	const extents = 32
	ctx := t.Context()
	l := newLab(t, 128*core.ExtentSize, "a", "b")
	var stall atomic.Bool
	var b *labNode
	stalled := make(chan struct{})
	l.opts = func(o *Options) {
		if o.Node == "b" {
			o.forget = func() error {
				if stall.Swap(false) {
					close(stalled)
					<-b.v.run.Done()
				}
				return nil
			}
		}
	}
	b = l.start("b", true)
	l.start("a", true)
	d := l.serving().v.Device()
	for e := range int64(extents) {
		if err := d.WriteAt(ctx, fill(7, 4096), e*core.ExtentSize, 0); err != nil {
			t.Fatal(err)
		}
	}
	stall.Store(true)
	written := make(chan error)
	go func() { written <- d.WriteAt(ctx, fill(7, 4096), 127*core.ExtentSize, 0) }()
	<-stalled
	b.stop()
	if err := <-written; err != nil {
		t.Fatal(err)
	}
	known, err := meta.Look(filepath.Join(l.dir, "b.rep"), l.record().UUID)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range known.Active {
		if e < extents-1 {
			t.Fatalf("the log has %d extents after a clean shutdown, including the idle extent %d", len(known.Active), e)
		}
	}
}

// The replicas stop right after a write, before the next beacon would announce its commit.
func TestSettledReplicasHaveNothingToCompare(t *testing.T) {
	for _, first := range []string{"primary", "secondary"} {
		t.Run(first+" first", func(t *testing.T) {
			l := newLab(t, 4*core.ExtentSize, "a", "b")
			a, b := l.start("a", true), l.start("b", true)
			primary := l.serving()
			l.inSync(2)
			if err := primary.v.Device().WriteAt(t.Context(), fill(7, 4096), 0, 0); err != nil {
				t.Fatal(err)
			}
			if (a == primary) != (first == "primary") {
				a, b = b, a
			}
			for _, n := range []*labNode{a, b} {
				n.stopWith((*Volume).CloseSettled)
			}
			for _, node := range []string{"a", "b"} {
				known, err := meta.Look(filepath.Join(l.dir, node+".rep"), l.record().UUID)
				if err != nil || !known.Clean || len(known.Active) > 0 {
					t.Errorf("the replica on %s is clean: %v, and has the extents %v to compare (%v)", node, known.Clean, known.Active, err)
				}
			}
		})
	}
}
