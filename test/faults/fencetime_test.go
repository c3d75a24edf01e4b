package faults

import (
	"context"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// times is a list of measured durations. It formats as the statistics that `make prove` prints.
type times []time.Duration

func (t times) q(p float64) time.Duration {
	s := slices.Sorted(slices.Values(t))
	return s[max(0, int(math.Ceil(p*float64(len(s))))-1)]
}

func (t times) String() string {
	ms := func(d time.Duration) time.Duration { return d.Round(time.Millisecond) }
	return fmt.Sprintf("%d runs: p50 %v p99 %v max %v", len(t), ms(t.q(.5)), ms(t.q(.99)), ms(t.q(1)))
}

// together runs subtests in parallel in a short run. In the soak tier they are measured
// sequentially.
func together(t *testing.T) {
	if !testproc.Selected(t, testproc.Soak) {
		t.Parallel()
	}
}

// TestFenceTime measures the time from kill -9 of all of a node's processes until Fenced is
// committed. For comparison, the soak tier measures the time from kill -9 of corosync until its
// next membership, which is when corosync's users start to fence.
func TestFenceTime(t *testing.T) {
	n := repetitions(t, 1, 5)
	ours := map[string]times{} // by profile and role
	var theirs times
	t.Run("measure", func(t *testing.T) {
		for _, profile := range []string{"fast", "normal"} {
			member, leader := &times{}, &times{}
			t.Cleanup(func() { ours[profile+" member"], ours[profile+" leader"] = *member, *leader })
			t.Run(profile, func(t *testing.T) {
				together(t)
				f := withStorage(t, cluster.Profile(profile))
				for range n {
					*member = append(*member, f.fenceTime(t, f.votes(false)))
					*leader = append(*leader, f.fenceTime(t, f.votes(true)))
				}
			})
		}
		t.Run("corosync", func(t *testing.T) {
			testproc.Tier(t, testproc.Soak)
			c := newCorosync(t, 3)
			for i := range min(n, 20) {
				theirs = append(theirs, c.kill(i%3))
			}
		})
	})
	if t.Failed() || t.Skipped() {
		return
	}
	// The goals apply to an idle machine. The test fails at five times the goal.
	goal := map[string]time.Duration{"fast member": 1500 * time.Millisecond, "fast leader": 2 * time.Second,
		"normal member": 3 * time.Second, "normal leader": 3 * time.Second}
	for _, cell := range []string{"fast member", "fast leader", "normal member", "normal leader"} {
		if len(ours[cell]) == 0 {
			continue // -run selected only some subtests
		}
		t.Logf("PROOF killed to Fenced, %s: %v (goal: p99 %v)", cell, ours[cell], goal[cell])
		if p := ours[cell].q(.99); p > 5*goal[cell] {
			t.Errorf("%s: p99 is %v, more than five times %v", cell, p, goal[cell])
		}
	}
	if len(theirs) == 0 {
		return
	}
	t.Logf("PROOF killed to corosync's new membership, 3 nodes, default token: %v", theirs)
	for cell, goal := range map[string]float64{"fast member": .25, "normal member": .4} {
		if len(ours[cell]) == 0 {
			continue
		}
		ratio := float64(ours[cell].q(.5)) / float64(theirs.q(.5))
		t.Logf("PROOF %s is fenced in %.2f of the time that corosync needs to notice (goal: %.2f)", cell, ratio, goal)
		if ratio > 1 {
			t.Errorf("%s: corosync notices before we have fenced", cell)
		}
	}
}

// withStorage starts a cluster of three voters and a fourth node whose target serves a volume, so
// that target-level fencing is available whichever voter dies.
func withStorage(t *testing.T, opts ...cluster.Option) *field {
	f := newField(t, 4, opts...)
	for _, n := range f.Nodes[:3] {
		n.WriteConfig("[roles]\nstorage = false\n")
	}
	f.Nodes[3].WriteConfig("[roles]\nvoter = false\n")
	f.up()
	f.lun(f.Nodes[3])
	f.healthy(60 * time.Second)
	return f
}

// lun creates a 16 MiB LUN on the node, open to every initiator, and returns the target's IQN.
func (f *field) lun(on *cluster.Node) (iqn string) {
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	iqn = on.OpenTarget(ctx, "disks")
	if _, err := api.Post[api.LUN](ctx, on.API(), api.PathLUNs, api.LUNCreate{Target: iqn, Volume: "v1", Size: 16 << 20,
		LUN: 1, Node: on.Name}); err != nil {
		f.t.Fatal(err)
	}
	return iqn
}

// votes returns the leader if leads is true, and otherwise another voter.
func (f *field) votes(leads bool) *cluster.Node {
	l := f.Leader()
	if leads {
		return l
	}
	return f.others(l)[0]
}

// fenceTime kills a node, restarts it once it is fenced, and returns how long fencing took.
func (f *field) fenceTime(t *testing.T, victim *cluster.Node) time.Duration {
	t.Helper()
	killed := time.Now()
	victim.Kill()
	var lost, at time.Time
	f.Wait(victim.Name+" is fenced", 60*time.Second, func() (bool, string) {
		for _, n := range f.others(victim) {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			_ = n.API().RecentEvents(ctx, func(e api.Event) error {
				if e.Time.Before(killed) || e.Data["node"] != victim.Name {
					return nil
				}
				switch e.Kind {
				case "node.lost":
					lost = e.Time
				case "node.fenced": // each node reports when it applied the record; use the earliest
					if at.IsZero() || e.Time.Before(at) {
						at = e.Time
					}
				}
				return nil
			})
			cancel()
		}
		return !at.IsZero(), fmt.Sprint(f.evicted(f.others(victim)[0]))
	})
	victim.Start()
	f.healthy(60 * time.Second)
	t.Logf("%s killed: evicted after %v, fenced after %v", victim.Name, lost.Sub(killed), at.Sub(killed))
	return at.Sub(killed)
}
