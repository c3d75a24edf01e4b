package faults

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// settle is how long a majority may take to agree on the membership. The measured time is 2 to 3 s
// in the normal profile. With asymmetric links, corosync never settled.
const settle = 5 * time.Second

// busy is the factor by which time limits are extended for a shared test machine.
const busy = 5

// TestLinks injects faults into the links and addresses of a cluster.
func TestLinks(t *testing.T) {
	t.Parallel()
	f := newField(t, 3)
	f.Up()

	f.row(t, "AsymmetricLink", func(t *testing.T) {
		var worst time.Duration
		for i := range repetitions(t, 1, 5) {
			f.healthy(60 * time.Second)
			lead := f.Leader()
			m := f.others(lead)
			from, to := f.port[lead.Name], f.port[m[0].Name]
			what := "a member receives nothing from the leader"
			var others *cluster.Node // a node that must remain in the cluster
			switch i % 5 {
			case 0:
				others = lead
			case 1:
				from, to, what, others = to, from, "the leader receives nothing from a member", lead
			case 2:
				to, what, others = nil, "the leader cannot send", m[0]
			case 3:
				from, to, what, others = f.port[m[0].Name], nil, "a member cannot send", lead
			case 4:
				from, to, what, others = f.port[m[0].Name], f.port[m[1].Name],
					"a member receives nothing from another member", lead
			}
			before := len(f.history(others, "evict"))
			drop := f.net.Drop(from, to)
			if i%5 != 4 {
				f.Wait("one side is evicted", 30*time.Second, func() (bool, string) {
					n := len(f.history(others, "evict"))
					return n > before, fmt.Sprint(n)
				})
			}
			took := f.decides(t, others, settle*busy)
			time.Sleep(time.Second) // no further eviction may follow
			if n := len(f.history(others, "evict")) - before; n > 1 || i%5 == 4 && n > 0 {
				t.Errorf("%s: %d evictions: %s", what, n, cluster.JSON(f.history(others, "evict")))
			}
			if drop.Dropped() == 0 {
				t.Errorf("%s: the fault did not act", what)
			}
			worst = max(worst, took)
			t.Logf("%s: a change is committed %v after the eviction", what, took.Round(time.Millisecond))
			f.heal()
		}
		if worst > settle*busy {
			t.Errorf("the majority settled after %v", worst)
		}
	})

	f.row(t, "MajorityActsAfterTheMinoritysLease", func(t *testing.T) {
		for _, victim := range f.victims(t) {
			f.healthy(60 * time.Second)
			by := f.others(victim)[0]
			f.cut(victim)
			e := f.awaitEvicted(by, victim)
			r, err := victim.Report(ipc.Storage)
			if err != nil {
				t.Fatal(err)
			}
			// Both times come from this machine's clocks.
			end := env.Real{}.Wall().Add(r.LeaseEnd.Sub(env.Real{}.Now()))
			if left := end.Sub(e.Time); left > 0 {
				t.Errorf("%s was evicted %v before its lease was over", victim.Name, left)
			}
			t.Logf("%s: evicted %v after the end of its lease", victim.Name, e.Time.Sub(end).Round(time.Millisecond))
			f.heal()
		}
	})

	f.row(t, "AddressRemoved", func(t *testing.T) {
		n := f.Leader()
		f.port[n.Name].DelAddr()
		rest := f.others(n)
		f.awaitEvicted(rest[0], n)
		f.decides(t, rest[0], settle*busy)
		f.onlyEvicted(t, rest[0], n.Name)
		// The node without an address must not conclude that it is a single-node cluster.
		f.Wait(n.Name+" says that it has no quorum", 20*time.Second, func() (bool, string) {
			s, err := n.Status()
			return err == nil && s.Stale && !s.Quorum.Quorate, fmt.Sprint(err)
		})
	})

	f.row(t, "ShutPort", func(t *testing.T) {
		n := f.member()
		f.port[n.Name].Reject(testnet.Traffic{DestinationPort: 7421})

		// The node renews its lease over its own outgoing connection, so it stays online
		// throughout.
		f.Wait("its vote does not count, and its port is named", 60*time.Second, func() (bool, string) {
			s, err := f.others(n)[0].Status()
			named := slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
				return p.Code == api.ProblemNodePortUnreachable && p.Name == n.Name && strings.Contains(p.What, "port 7421")
			})
			return err == nil && named && !slices.Contains(s.Quorum.Online, n.Name),
				fmt.Sprint(err, s.Quorum.Online, cluster.JSON(s.Problems))
		})
		f.onlyEvicted(t, f.others(n)[0])
	})

	f.row(t, "Blip", func(t *testing.T) {
		for i, d := range []time.Duration{500 * time.Millisecond, 3 * time.Second, time.Second,
			2 * time.Second}[:min(4, repetitions(t, 2, 4))] {
			f.healthy(60 * time.Second)
			n := f.member()
			if i%2 == 0 {
				n = f.Leader()
			}
			before := len(f.history(f.others(n)[0], "evict"))
			f.cut(n)
			time.Sleep(d)
			f.heal()
			f.healthy(60 * time.Second)
			h := f.history(f.Leader(), "evict")[before:]
			if len(h) > 1 {
				t.Errorf("%v without a link: %s", d, cluster.JSON(h))
			}
			t.Logf("%v without a link: %d evictions", d, len(h))
		}
	})

	f.row(t, "Flaps", func(t *testing.T) {
		n := testproc.Count(t, 8)
		for i := range n {
			p := f.port[f.Nodes[i%3].Name]
			p.Down()
			time.Sleep(time.Duration(50+i*37%200) * time.Millisecond)
			p.Up()
			time.Sleep(time.Duration(50+i*53%200) * time.Millisecond)
		}
		began := time.Now()
		f.healthy(60 * time.Second)
		t.Logf("%d flaps: one cluster again after %v", n, time.Since(began).Round(time.Millisecond))
	})

	f.row(t, "Loss", func(t *testing.T) {
		f.renewed(f.Nodes...)
		var all []*testnet.Fault
		for _, p := range f.port {
			all = append(all, f.net.Drop(p, nil, testnet.Traffic{Percent: 25}))
		}
		end := time.Now().Add(time.Duration(testproc.Count(t, 1)) * 5 * time.Second)
		for time.Now().Before(end) {
			f.decides(t, f.Nodes[0], 30*time.Second)
			time.Sleep(100 * time.Millisecond)
		}
		dropped := 0
		for _, l := range all {
			dropped += l.Dropped()
		}
		f.heal()
		if ev := f.history(f.Leader(), "evict"); len(ev) > 0 {
			t.Errorf("evicted while a quarter of the frames was lost: %s", cluster.JSON(ev))
		}
		t.Logf("%d frames lost", dropped)
	})
}
