package leader

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// n2 never renews its lease, n3 renews but does not stop its lockspace, and n4 fails after it has rejoined.
func TestSurvivorsOfAForcedQuorumHaveTimeToRejoin(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	for name, c := range map[string]struct {
		age             time.Duration
		restored, waits bool
	}{
		"a forced quorum":      {waits: true},
		"an old forced quorum": {age: rejoinTime},
		"a restore":            {restored: true},
	} {
		t.Run(name, func(t *testing.T) {
			clock := env.NewManual(env.Boot(time.Hour))
			h := localnodetest.Lead(t, t.TempDir(), clock)
			localnodetest.Populate(t, h.Raft, "n2", "n3", "n4")
			for _, n := range []string{"n3", "n1"} {
				localnodetest.Must(t, h.Raft, lockspace.Join{Member: lockspace.Member{Node: n, Incarnation: 1, Space: "fs"}})
			}
			localnodetest.Must(t, h.Raft, settings.Set{Key: erasure.PauseSetting,
				Value: fmt.Sprintf(`{"since":%q,"restored":%t}`, clock.Wall().Add(-c.age).Format(time.RFC3339), c.restored)})
			rules := detect.Default(2 * time.Second)
			m := New(t.Context(), Deps{Base: h.Base(), Raft: h.Raft, Rules: rules, Table: lease.NewTable(rules, clock),
				Sight: func(string, uint64) *api.QuorumDisk { return nil }})
			m.Table.Lead()
			m.noteForcedQuorum()
			renew := func(n string) { m.Table.RecordRenewal(lease.Renewal{Node: n, Incarnation: 1}, h.Raft.Term(), nil) }
			expectAfter := func(d time.Duration, active map[string]bool) {
				t.Helper()
				for m.Table.TimeAsLeader() < d {
					clock.Step(rules.Tick)
					m.Table.Tick()
					renew("n1")
					renew("n3")
					m.Table.CheckLeases("n1", m.Active())
					m.evictLost(t.Context(), h.Raft.Term())
					m.evictLockspaceBlockers(t.Context(), h.Raft.Term())
				}
				for n, want := range active {
					if rec, _ := m.Record(n); rec.Active() != want {
						t.Errorf("after %v, %s has the status %s", d, n, rec.Status)
					}
				}
			}
			renew("n4")
			expectAfter(rejoinTime-time.Second, map[string]bool{"n2": c.waits, "n3": c.waits, "n4": false})
			expectAfter(rejoinTime+time.Second, map[string]bool{"n2": false, "n3": false})
		})
	}
}
