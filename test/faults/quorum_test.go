package faults

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestRestarts stops and restarts nodes, one at a time and together.
func TestRestarts(t *testing.T) {
	t.Parallel()
	f := newField(t, 3)
	f.up()
	f.lun(f.Nodes[2])

	// In the known failure, restarting one node stalled all other nodes of a corosync cluster in
	// their sync phase, and their watchdogs fired.
	f.row(t, "RestartOneUnderLoad", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		load := make(chan int)
		n := f.Nodes[1]
		rest := f.others(n)
		go func() {
			k := 0
			for ctx.Err() == nil {
				rctx, rcancel := context.WithTimeout(ctx, 5*time.Second)
				if _, err := api.Post[api.Token](rctx, rest[0].API(), api.PathTokens, api.TokenCreate{}); err == nil {
					k++
				}
				rcancel()
			}
			load <- k
		}()
		lost := f.watch(rest...)
		rounds := testproc.Count(t, 2)
		for i := range rounds {
			if i%2 == 0 {
				n.Kill()
			} else {
				n.Stop()
			}
			n.Start()
			f.healthy(60 * time.Second)
		}
		cancel()
		if l := lost(); len(l) > 0 {
			t.Errorf("others were without a lease: %v", l)
		}
		f.onlyEvicted(t, f.Leader(), n.Name)
		t.Logf("%s restarted %d times beside %d changes", n.Name, rounds, <-load)
	})

	// In the known failure, a returning node took the quorum away from the node that held it.
	f.row(t, "IncumbentLeads", func(t *testing.T) {
		old := f.Leader()
		old.Kill()
		now := f.Leader()
		q := f.quorum(now)
		old.Start()
		f.healthy(60 * time.Second)
		time.Sleep(time.Second)
		if after := f.quorum(now); after.Leader != now.Name || after.Term != q.Term {
			t.Errorf("%s led in term %d, and when %s was back %s did in term %d", now.Name, q.Term, old.Name,
				after.Leader, after.Term)
		}
	})

	// In the known failure, a healthy node rebooted itself after its peer had died.
	f.row(t, "SurvivorsStay", func(t *testing.T) {
		var victims []string
		for _, victim := range f.victims(t) {
			victims = append(victims, victim.Name)
			f.healthy(60 * time.Second)
			rest := f.others(victim)
			lost := f.watch(rest...)
			f.cut(victim) // a power loss sends no FIN
			victim.PowerCut()
			f.awaitEvicted(rest[0], victim)
			f.decides(t, rest[0], settle*busy)
			for _, n := range rest {
				if w, err := n.Worker("storage"); err != nil || !w.Alive() {
					t.Errorf("the storage worker of %s is gone: %v", n.Name, err)
				}
			}
			if l := lost(); len(l) > 0 {
				t.Errorf("%s lost power, and others were without a lease: %v", victim.Name, l)
			}
			f.onlyEvicted(t, rest[0], victims...)
			f.heal()
			victim.Start()
		}
	})

	// In the known failure, automatic removal of dead voters shrank the voter set until a rolling
	// restart lost the quorum.
	f.row(t, "RollingRestart", func(t *testing.T) {
		wwid := f.wwid(t)
		for range testproc.Count(t, 1) {
			for _, n := range f.Nodes {
				n.Stop()
				f.decides(t, f.others(n)[0], settle*busy)
				if q := f.quorum(f.Leader()); len(q.Voters) != 3 {
					t.Fatalf("%s is down and the voters are %v", n.Name, q.Voters)
				}
				n.Start()
				f.healthy(60 * time.Second)
			}
		}
		if now := f.wwid(t); now != wwid {
			t.Errorf("the LUN was %s and is %s", wwid, now)
		}
	})

	// In the known failure, a pre-vote bug left two nodes without a leader while the third was
	// down.
	f.row(t, "OneDownAndTheLeaderBlips", func(t *testing.T) {
		down := f.member()
		down.Kill()
		for i := range testproc.Count(t, 2) {
			l := f.Leader()
			f.cut(l)
			time.Sleep(time.Duration(200+i*311%1500) * time.Millisecond)
			f.heal()
			f.decides(t, l, settle*busy)
		}
		down.Start()
	})
}

func (f *field) wwid(t *testing.T) string {
	t.Helper()
	s := f.status()
	if len(s.LUNs) != 1 {
		t.Fatalf("want one LUN: %s", cluster.JSON(s.LUNs))
	}
	return s.LUNs[0].WWID
}

// TestQuorum tests voters that are missing or slow, that leave, or that are removed.
func TestQuorum(t *testing.T) {
	t.Parallel()
	f := newField(t, 3)
	f.Nodes[2].WriteConfig("[roles]\nwitness = true\nstorage = false\nhost = false")
	f.up()
	w := f.Nodes[2]

	// In the known failure, a slow or restarting third voter cost the majority its quorum.
	f.row(t, "WitnessSlowLateRestarted", func(t *testing.T) {
		lost := f.watch(f.Nodes[:2]...)
		w.Kill()
		f.decides(t, f.Nodes[0], settle*busy)
		w.Start()
		f.decides(t, f.Nodes[0], settle*busy)
		for range 5 { // a slow witness responds only intermittently
			thaw := f.freeze(w)
			time.Sleep(300 * time.Millisecond)
			thaw()
			time.Sleep(50 * time.Millisecond)
		}
		if l := lost(); len(l) > 0 {
			t.Errorf("without a lease while only the witness was disturbed: %v", l)
		}
		f.onlyEvicted(t, f.Leader(), w.Name)
	})

	// In the known failure, fencing waited for a quorum, and the configuration could not be read
	// without one.
	f.row(t, "ReadableWithoutQuorum", func(t *testing.T) {
		n, others := f.Nodes[0], f.Nodes[1:]
		for _, o := range others {
			o.Kill()
		}
		var s api.Status
		f.Wait(n.Name+" knows that it is alone", 30*time.Second, func() (bool, string) {
			var err error
			s, err = n.Status()
			return err == nil && s.Stale && s.Health == api.HealthNoQuorum, fmt.Sprint(err, s.Health)
		})
		if len(s.Nodes) != 3 || s.Quorum.Quorate {
			t.Errorf("status without a quorum: %s", cluster.JSON(s))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
		defer cancel()
		if out, code, _ := f.cli(ctx, n, "status", "--check"); code != 5 {
			t.Errorf("status --check without a quorum: exit status %d: %s", code, out)
		}
		if out, code, _ := f.cli(ctx, n, "token", "create"); code != 5 {
			t.Errorf("a change without a quorum: exit status %d: %s", code, out)
		}
		// The node must still report the last known state after a restart.
		n.Stop()
		n.Start()
		if s, err := n.Status(); err != nil || !s.Stale || len(s.Nodes) != 3 {
			t.Errorf("status after a restart without a quorum: %v %s", err, cluster.JSON(s))
		}
		for _, o := range others {
			o.Start()
		}
	})

	// In the known failure, a fence that could not complete blocked every tool that queried it.
	f.row(t, "StatusSaysWhatAFenceWaitsFor", func(t *testing.T) {
		n, by := f.Nodes[1], f.Nodes[0]
		f.cut(n)
		n.Kill()
		f.awaitEvicted(by, n)
		ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
		defer cancel()
		f.Wait("the fence says what it waits for", 20*time.Second, func() (bool, string) {
			out, code, _ := f.cli(ctx, by, "fence", "list", "-o", "json")
			return code == 0 && strings.Contains(out, "fence_manual "+n.Name), out
		})
		out, _, took := f.cli(ctx, by, "status")
		if !strings.Contains(out, n.Name) || !strings.Contains(out, "fence_manual") || took > 10*time.Second {
			t.Errorf("status after %v: %s", took, out)
		}
		f.heal()
		n.Start()
	})

	// In the known failure, clean leaves made the remaining nodes lose the token.
	f.row(t, "LeaveStorm", func(t *testing.T) {
		lost := f.watch(f.Nodes[0])
		for range testproc.Count(t, 1) {
			for _, n := range f.Nodes[1:] {
				f.leave(n)
			}
			f.decides(t, f.Nodes[0], settle*busy)
			for _, n := range f.Nodes[1:] {
				n.Join(f.Nodes[0])
			}
			f.healthy(60 * time.Second)
		}
		if l := lost(); len(l) > 0 {
			t.Errorf("without a lease: %v", l)
		}
		if h := f.history(f.Leader(), "evict"); len(h) > 0 {
			t.Errorf("a clean leave was fenced: %s", cluster.JSON(h))
		}
	})

	// In the known failure, a server that was removed during a partition returned with ever higher
	// terms.
	f.row(t, "RemovedVoterIsQuiet", func(t *testing.T) {
		n, by := f.Nodes[1], f.Nodes[0]
		f.cut(n)
		f.awaitEvicted(by, n)
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
		defer cancel()
		if _, err := api.Post[api.Done](ctx, by.API(), api.PathFenceAck,
			api.FenceAck{Node: n.Name, Operator: "test", Reason: "cut off", Confirm: n.Name}); err != nil {
			t.Fatal(err)
		}
		if err := by.API().Do(ctx, "DELETE", api.PathNodes+"/"+url.PathEscape(n.Name), nil, nil); err != nil {
			t.Fatal(err)
		}
		f.Wait(n.Name+" is no voter", 30*time.Second, func() (bool, string) {
			q, err := by.Quorum()
			return err == nil && !slices.Contains(q.Voters, n.Name), fmt.Sprint(err, q.Voters)
		})
		// The leader makes one more attempt to send the node the entry that removes it. After that,
		// the node receives no more Raft log entries.
		time.Sleep(5 * time.Second)
		f.heal()
		q := f.quorum(by)
		time.Sleep(3 * time.Second)
		if after := f.quorum(by); after.Term != q.Term || after.Leader != q.Leader {
			t.Errorf("the removed node is back on the network, and the term went from %d to %d, the leader "+
				"from %s to %s", q.Term, after.Term, q.Leader, after.Leader)
		}
		f.Wait(n.Name+" knows that it was removed", 60*time.Second, func() (bool, string) {
			s, err := n.Status()
			return err == nil && s.Health == api.HealthUninit, fmt.Sprint(err, s.Health, s.Problems)
		})
		n.Join(by)
	})
}
