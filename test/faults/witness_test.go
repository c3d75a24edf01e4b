package faults

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestWitnesses uses five nodes. If the leader and one other node lose contact while all others
// reach both, no node is evicted, and leadership moves to a node that reaches them all. A node that
// no other node can reach is evicted as quickly as in a three-node cluster.
func TestWitnesses(t *testing.T) {
	t.Parallel()
	f := newField(t, 5, cluster.Profile("fast")).up()

	f.row(t, "LeaderAloneDoesNotHear", func(t *testing.T) {
		// A new leader does not transfer leadership at once, because it may just have received it
		// through a transfer.
		time.Sleep(5 * time.Second)
		lead := f.Leader()
		victim := f.others(lead)[0]
		drop := f.net.Drop(f.port[lead.Name], f.port[victim.Name])
		f.Wait("another leads", 30*time.Second, func() (bool, string) {
			l := f.Leader().Name
			return l != lead.Name && l != victim.Name, l
		})
		time.Sleep(3 * time.Second) // three leases
		f.onlyEvicted(t, f.Leader())
		if drop.Dropped() == 0 {
			t.Error("the fault did not act")
		}
	})

	f.row(t, "AllLoseOne", func(t *testing.T) {
		victim := f.member()
		by := f.others(victim)[0]
		began := time.Now()
		f.cut(victim)
		e := f.awaitEvicted(by, victim)
		f.onlyEvicted(t, by, victim.Name)
		if !strings.Contains(e.Reason, "unreachable from ") {
			t.Errorf("the witnesses are not named: %s", e.Reason)
		}
		t.Logf("evicted after %v: %s", e.Time.Sub(began).Round(time.Millisecond), e.Reason)
	})

	f.row(t, "ControlGone", func(t *testing.T) {
		victim := f.member()
		by := f.others(victim)[0]
		victim.KillControl()
		e := f.awaitEvicted(by, victim)
		if !strings.Contains(e.Reason, "machine is up but clusterd does not respond, as seen from ") {
			t.Errorf("%s", e.Reason)
		}
		victim.Start()
		f.Wait("status lists no open fence", 30*time.Second, func() (bool, string) {
			s, err := by.Status()
			return err == nil && len(s.Fences) == 0, fmt.Sprint(err)
		})
	})
}
