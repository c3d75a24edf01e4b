package replica

import (
	"context"
	"errors"
	"os"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

func TestSoleReplicaKnowsWhetherItLostWrites(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	ctx, p := context.Background(), fill(1, 4096)
	flushed := func(t *testing.T, v *Volume) error {
		err := errors.Join(v.dev.WriteAt(ctx, p, 0, 0), v.dev.Flush(ctx))
		testwait.Until(t, "the mark is cleared", patience, func() bool { return !v.cached.set.Load() })
		v.cached.mu.Lock()
		defer v.cached.mu.Unlock()
		return err
	}
	for name, c := range map[string]struct {
		do   func(*testing.T, *Volume) error
		lost bool
	}{
		"write":   {func(_ *testing.T, v *Volume) error { return v.dev.WriteAt(ctx, p, 0, 0) }, true},
		"started": {func(_ *testing.T, v *Volume) error { return blocktest.Started(v.dev).WriteAt(ctx, p, 0, 0) }, true},
		"zeroes":  {func(_ *testing.T, v *Volume) error { return v.dev.WriteZeroes(ctx, 0, 4096, 0) }, true},
		"FUA":     {func(_ *testing.T, v *Volume) error { return v.dev.WriteAt(ctx, p, 0, block.FUA) }, false},
		"flushed": {flushed, false},
		"again":   {func(t *testing.T, v *Volume) error { return errors.Join(flushed(t, v), v.dev.WriteAt(ctx, p, 0, 0)) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, boot := newLab(t, 1<<20, "a"), "boot1"
			l.opts = func(o *Options) {
				o.Boot, o.Store, o.ClusterFormat = boot, fault.Starts(o.Store), func() uint32 { return formatWithCacheMark }
			}
			n := l.start("a", true)
			testwait.Until(t, "operations go straight to the store", patience, l.serving().v.dev.direct.Load)
			if err := c.do(t, n.v); err != nil {
				t.Fatal(err)
			}
			atCut, err := os.ReadFile(n.v.o.Path)
			n.lost()
			if err := errors.Join(err, os.WriteFile(n.v.o.Path, atCut, 0o600)); err != nil {
				t.Fatal(err)
			}
			boot = "boot2"
			for restart, want := range []bool{c.lost, c.lost, false} {
				n = l.start("a", false)
				testwait.Until(t, "operations go straight to the store", patience, l.serving().v.dev.direct.Load)
				if got := n.v.LostWrites(); got != want {
					t.Errorf("after %d more restarts, LostWrites returns %v, want %v", restart, got, want)
				}
				if restart == 1 {
					if err := n.v.dev.Flush(ctx); err != nil {
						t.Fatal(err)
					}
				}
				n.lost()
			}
		})
	}
}

func TestWritesAreLostOnlyWithAllReplicas(t *testing.T) {
	t.Parallel()
	for _, all := range []bool{false, true} {
		l, boots := newLab(t, 1<<20, "a", "b"), map[string]string{"a": "1", "b": "1"}
		l.opts = func(o *Options) { o.Boot = boots[o.Node] }
		nodes := []*labNode{l.start("a", true), l.start("b", true)}
		l.inSync(2)
		if err := l.serving().v.dev.WriteAt(t.Context(), fill(1, 4096), 0, 0); err != nil {
			t.Fatal(err)
		}
		if !all {
			nodes = []*labNode{l.serving()}
		}
		atCut := map[*labNode][]byte{}
		for _, n := range nodes {
			var err error
			if atCut[n], err = os.ReadFile(n.v.o.Path); err != nil {
				t.Fatal(err)
			}
		}
		for _, n := range slices.Backward(nodes) {
			n.lost()
			if err := os.WriteFile(n.v.o.Path, atCut[n], 0o600); err != nil {
				t.Fatal(err)
			}
			boots[n.name] = "2"
		}
		for _, n := range nodes {
			l.start(n.name, false)
		}
		if got := l.serving().v.LostWrites(); got != all {
			t.Errorf("after %d of 2 replicas lost power, LostWrites returns %v", len(nodes), got)
		}
	}
}
