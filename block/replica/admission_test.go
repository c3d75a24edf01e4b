package replica

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/internal/volume/budget"
)

// occupy fills the places of a budget with more urgent resyncs that keep advancing, until free is called.
func occupy(b *budget.Budget, direction budget.Direction) (free func()) {
	var places []*budget.Resync
	for range 4 {
		places = append(places, b.Queue(direction, budget.Demand{Left: core.ChunkSize - 1}, func() {}))
	}
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for left := int64(core.ChunkSize - 2); ; left-- {
			select {
			case <-stop:
				return
			case <-time.After(100 * time.Millisecond):
			}
			for _, r := range places {
				r.Update(budget.Demand{Left: left})
			}
		}
	}()
	return func() {
		close(stop)
		<-stopped
		for _, r := range places {
			r.Close()
		}
	}
}

// writeOnPrimary writes in pieces, because a busy machine cannot replicate many MiB within the time that a
// replica has for one acknowledgment.
func (l *lab) writeOnPrimary(p []byte, off int64) {
	l.t.Helper()
	for piece := range slices.Chunk(p, 256<<10) {
		if err := l.serving().v.Device().WriteAt(l.t.Context(), piece, off, block.FUA); err != nil {
			l.t.Fatal(err)
		}
		off += int64(len(piece))
	}
}

// A resync waits for a place on both disks, and hosts can write meanwhile.
func TestResyncWaitsForBothBudgets(t *testing.T) {
	for node, direction := range map[string]budget.Direction{"a": budget.Outgoing, "b": budget.Incoming} {
		t.Run(node, func(t *testing.T) {
			l, budgets := newLab(t, 16<<20, "a"), map[string]*budget.Budget{"a": {}, "b": {}}
			l.opts = func(o *Options) {
				o.Budget, o.ClusterFormat = budgets[o.Node], func() uint32 { return clusterformat.ResyncAdmission }
			}
			a := l.start("a", true)
			l.writeOnPrimary(fill(1, 4<<20), 0)
			free := occupy(budgets[node], direction)
			l.change(func(c *Config) { c.Others = []Other{{Node: "b", State: core.NewCopy, Since: c.Epoch}} })
			l.start("b", false)
			testwait.Until(t, "the resync is queued", patience, func() bool {
				peers := a.v.State().Peers
				return len(peers) == 1 && peers[0].Queued
			})
			l.writeOnPrimary(fill(2, 1<<20), 8<<20)
			time.Sleep(300 * time.Millisecond)
			if p := a.v.State().Peers[0]; p.Done != 0 || p.InSync {
				t.Errorf("the resync has run without a place: %+v", p)
			}
			free()
			l.inSync(2)
			l.same("a", "b")
		})
	}
}

func awaitVerify(t *testing.T, n *labNode) (v Verify) {
	t.Helper()
	testwait.Until(t, "the verification has ended", patience, func() bool { v = n.v.State().Verify; return v.State != "running" })
	return v
}

// A verification skips only the holes that all replicas have, and a rate counts only data.
func TestVerifySkipsCommonHoles(t *testing.T) {
	l := newLab(t, 64<<30, "a", "b", "c")
	for _, name := range []string{"a", "b", "c"} {
		l.start(name, true)
	}
	l.writeOnPrimary(fill(1, 4096), 1<<30)
	for i, name := range []string{"a", "b", "c"} {
		if err := l.nodes[name].store.WriteAt(t.Context(), fill(9, 4096), int64(10+i)<<30+12288, 0); err != nil {
			t.Fatal(err)
		}
	}
	primary := l.serving()
	if err := primary.v.Verify(16 << 20); err != nil {
		t.Fatal(err)
	}
	if v := awaitVerify(t, primary); v.State != "done" || v.Done != v.Size || v.Differ != 3*4096 || v.Open != 0 {
		t.Errorf("the result is %+v, want three repaired blocks", v)
	}
}

// A verification that loses a replica is interrupted, and continues later without passing over that replica.
func TestVerifyContinues(t *testing.T) {
	l := newLab(t, 16<<20, "a", "b", "c")
	l.opts = func(o *Options) { o.ClusterFormat = func() uint32 { return clusterformat.VerificationProgress } }
	for _, name := range []string{"a", "b", "c"} {
		l.start(name, true)
	}
	l.writeOnPrimary(fill(1, 16<<20), 0)
	l.inSync(3)
	primary := l.serving()
	damage := func(off int64) {
		if err := l.nodes["c"].store.WriteAt(t.Context(), fill(9, 4096), off, 0); err != nil {
			t.Fatal(err)
		}
	}
	damage(0)
	if err := primary.v.Verify(1 << 20); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the first piece is done", patience, func() bool { return primary.v.State().Verify.Done > 0 })
	l.nodes["c"].stop()
	first := awaitVerify(t, primary)
	if !first.Interrupted || first.Done == first.Size || first.Differ != 4096 {
		t.Fatalf("the result without a replica is %+v", first)
	}
	l.inSync(2)
	l.start("c", false)
	l.inSync(3)
	damage(4096) // before the offset at which the verification continues
	damage(15 << 20)
	first.Rate = 0
	if err := primary.v.ContinueVerify(first); err != nil {
		t.Fatal(err)
	}
	if v := awaitVerify(t, primary); v.State != "done" || v.Differ != 2*4096 || !v.Began.Equal(first.Began) {
		t.Errorf("the result is %+v, want two repaired blocks", v)
	}
}

// hinted is a store that allocates whole chunks, as XFS does with an extent size hint.
type hinted struct {
	block.Device
	mu sync.Mutex
}

func (d *hinted) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	from, to := off/core.ChunkSize*core.ChunkSize, (off+int64(len(p))+core.ChunkSize-1)/core.ChunkSize*core.ChunkSize
	whole := block.Alloc(int(to - from))
	if err := d.ReadAt(ctx, whole, from); err != nil {
		return err
	}
	copy(whole[off-from:], p)
	return d.Device.WriteAt(ctx, whole, from, fl)
}

// A rebuilt replica takes the space of its source, even if its filesystem allocates more than each write.
func TestRebuildKeepsTheAllocation(t *testing.T) {
	const size = 4 << 20
	l := newLab(t, size, "a")
	l.opts = func(o *Options) {
		if o.Node == "b" {
			o.Store = &hinted{Device: o.Store}
		}
	}
	a := l.start("a", true)
	for off := int64(8192); off < size; off += 100 << 10 {
		l.writeOnPrimary(fill(1, 4096), off)
	}
	l.change(func(c *Config) { c.Others = []Other{{Node: "b", State: core.NewCopy, Since: c.Epoch}} })
	b := l.start("b", false)
	l.inSync(2)
	want, errA := holes(t.Context(), a.store, 0, size)
	got, errB := holes(t.Context(), b.store, 0, size)
	if errA != nil || errB != nil || len(want) < 40 || !slices.Equal(got, want) {
		t.Errorf("the new replica has the holes %v, want %v: %v, %v", got, want, errA, errB)
	}
	l.same("a", "b")
}
