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
