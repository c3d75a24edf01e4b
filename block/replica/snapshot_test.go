package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/snap"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

const snapLabSize = 8 * snap.BlockSize

// snapLab is a lab whose replicas have a snapshot layer.
type snapLab struct {
	*lab
	primary *Volume
	layers  map[string]*snap.Device
	id      uint64 // of the latest snapshot
}

func newSnapLab(t *testing.T, nodes ...string) *snapLab {
	l := &snapLab{lab: newLab(t, snapLabSize, nodes...), layers: map[string]*snap.Device{}}
	l.opts = func(o *Options) {
		d := snap.Open(o.Store, snap.Options{Files: snap.Dir(o.Path + ".snap")})
		o.Store, o.Snapshots, l.layers[o.Node] = d, d, d
	}
	for _, name := range nodes {
		l.start(name, true)
	}
	l.primary = l.serving().v
	l.inSync(len(nodes))
	return l
}

func (l *snapLab) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *snapLab) write(blk int64, value byte) error {
	return l.primary.Device().WriteAt(context.Background(), bytes.Repeat([]byte{value}, snap.BlockSize), blk*snap.BlockSize, 0)
}

func (l *snapLab) cut(ctx context.Context, held func(context.Context) error) (core.Cut, error) {
	l.id++
	for _, d := range l.layers {
		l.must(d.Prepare(l.id))
	}
	cut, _, err := l.primary.Snapshot(ctx, l.id, held)
	return cut, err
}

// take commits a snapshot on all layers, and returns what the volume held during the cut. It retries,
// because a busy machine can exceed MaxHold.
func (l *snapLab) take() []byte {
	content := block.Alloc(snapLabSize)
	testwait.Until(l.t, "a snapshot on all replicas", patience, func() bool {
		cut, err := l.cut(l.t.Context(), func(context.Context) error { return l.primary.o.Store.ReadAt(l.t.Context(), content, 0) })
		if !errors.Is(err, core.ErrSnapAbandoned) {
			l.must(err)
		}
		for _, name := range cut.Nodes {
			l.must(l.layers[name].Commit(l.t.Context(), l.id, cut.Size))
		}
		return len(cut.Nodes) == len(l.layers)
	})
	return content
}

func (l *snapLab) expect(id uint64, want []byte) {
	l.t.Helper()
	for name, d := range l.layers {
		r, err := d.Reader(id)
		l.must(err)
		got := block.Alloc(snapLabSize)
		if l.must(r.ReadAt(l.t.Context(), got, 0)); !bytes.Equal(got, want) {
			l.t.Errorf("snapshot %d on %s differs from the volume at the cut", id, name)
		}
	}
}

func TestSnapshotUnderLoad(t *testing.T) {
	for _, nodes := range [][]string{{"a"}, {"a", "b", "c"}} {
		t.Run(fmt.Sprint(len(nodes), " replicas"), func(t *testing.T) {
			l := newSnapLab(t, nodes...)
			ctx, stop := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer stop()
			for blk := range int64(4) {
				wg.Go(func() {
					for value := byte(0); ctx.Err() == nil; value++ {
						if err := l.write(1+blk, value); err != nil {
							t.Error(err)
							return
						}
					}
				})
			}
			contents := map[uint64][]byte{}
			for i := range byte(10) {
				l.must(l.write(0, i))
				content := l.take()
				contents[l.id] = content
				if content[0] != i {
					t.Errorf("snapshot %d is missing an acknowledged write", l.id)
				}
			}
			for id, content := range contents {
				l.expect(id, content)
			}
		})
	}
}

func TestSnapshotGivesUpBehindAStalledWrite(t *testing.T) {
	for _, nodes := range [][]string{{"a"}, {"a", "b", "c"}} {
		t.Run(fmt.Sprint(len(nodes), " replicas"), func(t *testing.T) {
			l := newSnapLab(t, nodes...)
			stall, resume := context.WithCancel(t.Context())
			defer resume()
			store, written := l.nodes[nodes[len(nodes)-1]].store, make(chan error, 1)
			store.Set(fault.Rule{Ops: fault.Write, Len: snap.BlockSize, Hold: stall.Done()})
			go func() { written <- l.write(0, 1) }()
			testwait.Until(t, "the write stalls", patience, func() bool { return store.Hits() > 0 })

			ctx, giveUp := context.WithCancel(t.Context())
			defer giveUp()
			if len(nodes) > 1 {
				giveUp() // waiting for MaxHold could get the stalled replica dropped
			}
			_, err := l.cut(ctx, func(context.Context) error { return errors.New("held during a write") })
			if !errors.Is(err, core.ErrSnapAbandoned) {
				t.Fatalf("the snapshot returned %v", err)
			}
			l.must(l.write(1, 2))
			resume()
			l.must(<-written)
			content := l.take()
			l.expect(l.id, content)
		})
	}
}

func TestSnapshotReleasesWritesWhileItsCallerIsStalled(t *testing.T) {
	l := newSnapLab(t, "a", "b")
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	stall, resume := context.WithCancel(t.Context())
	defer resume()
	store, written, cut := l.nodes["a"].store, make(results, 1), make(chan error, 1)
	l.must(l.write(0, 1)) // the next write does not have to wait for the activity log
	store.Set(fault.Rule{Ops: fault.Write, Len: snap.BlockSize, Hold: stall.Done()})
	l.primary.start(core.Write, block.Alloc(snap.BlockSize), 0, snap.BlockSize, 0, written)
	go func() {
		_, _, err := l.primary.Snapshot(ctx, 1, context.Cause) // it pushes the started write
		cut <- err
	}()
	testwait.Until(t, "the write stalls", patience, func() bool {
		return store.Hits() > 0 && (l.primary.cutting.Load() != nil || len(cut) > 0)
	})
	giveUp()
	other := make(chan error, 1)
	go func() { other <- l.write(1, 2) }()
	testwait.Until(t, "another write completes", patience, func() bool { return len(other) > 0 })
	resume()
	l.must(errors.Join(<-other, <-written))
	if err := <-cut; !errors.Is(err, core.ErrSnapAbandoned) {
		t.Fatalf("the snapshot returned %v", err)
	}
}

func TestSnapshotFailsWithItsCallback(t *testing.T) {
	l := newSnapLab(t, "a", "b", "c")
	written := make(chan error, 1)
	_, err := l.cut(t.Context(), func(ctx context.Context) error {
		go func() { written <- l.write(0, 1) }()
		if _, _, err := l.primary.Snapshot(ctx, 99, nil); err == nil {
			t.Error("two snapshots were cut at once")
		}
		if <-ctx.Done(); len(written) > 0 {
			t.Error("a write completed while the volume was held")
		}
		return os.ErrDeadlineExceeded
	})
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("the snapshot returned %v", err)
	}
	l.must(<-written)
}

func TestSnapshotLeavesOutAnUnpreparedReplica(t *testing.T) {
	for _, name := range []string{"a", "c"} {
		l := newSnapLab(t, "a", "b", "c")
		delete(l.layers, name)
		content := l.take()
		l.must(l.write(0, 1))
		l.expect(l.id, content)
		if peers := l.primary.State().Peers; slices.ContainsFunc(peers, func(p Peer) bool { return !p.InSync }) {
			t.Errorf("the failed cut on %s has dropped a replica: %+v", name, peers)
		}
		if _, _, err := l.nodes["b"].v.Snapshot(t.Context(), 99, nil); err == nil {
			t.Error("a secondary has taken a snapshot")
		}
	}
}

func TestSnapshotsSurviveAResyncButNotLostMetadata(t *testing.T) {
	l := newSnapLab(t, "a", "b", "c")
	content := l.take()
	l.nodes["c"].stop()
	l.must(l.write(0, 1))
	l.start("c", false)
	l.inSync(3)
	l.expect(l.id, content)

	l.nodes["c"].stop()
	l.must(os.Remove(filepath.Join(l.dir, "c.rep")))
	l.start("c", false)
	testwait.Until(t, "the replica discards its snapshots", patience, l.layers["c"].Empty)
}
