package control

import (
	"encoding/json"
	"fmt"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// newSoleVoter returns a member that is the leader and only voter of a new Raft log. The nodes in
// others are members too, and the test simulates them.
func newSoleVoter(t *testing.T, clock env.Clock, others ...string) *member {
	t.Helper()
	m := openAsLeader(t, t.TempDir(), clock)
	m.populate(t, others...)
	return m
}

// A newly elected leader has not applied the last entries yet, in this test an eviction and many
// entries before it. It must not respond from its state until it has applied them.
func TestANewLeaderKnowsOfTheLastEviction(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	clock, dir := env.NewManual(env.Boot(time.Hour)), t.TempDir()
	m := openAsLeader(t, dir, clock)
	m.populate(t, "n2")
	volume := localnodetest.Volume(t, m.raft, "n1")
	var wg sync.WaitGroup
	for range 16 {
		wg.Go(func() {
			for range 100 {
				if _, err := m.apply(t.Context(), members.SecretsForAll{On: true}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	rec, _, _ := m.record("n2")
	res, err := m.leader.Evict(t.Context(), localnode.MemberOf(&rec), "silent")
	eviction, err := httpapi.Value[members.Eviction](res, err)
	if err != nil {
		t.Fatal(err)
	}
	if err := m.raft.Close(); err != nil {
		t.Fatal(err)
	}

	for name, check := range map[string]func(m *member) error{
		"a lease": func(m *member) error {
			if err := m.awaitCurrentState(t.Context()); err != nil { // as the granter does
				return err
			}
			g := lease.Granter{TTL: time.Minute, Member: m.record}
			if _, _, no := g.Decide(lease.Renewal{Node: "n2", Incarnation: 1, BootID: "b"}); no == nil || no.Code != lease.Admit {
				return fmt.Errorf("the evicted n2 gets %+v", no)
			}
			return nil
		},
		"the ack of a cut": func(m *member) error {
			ack, err := json.Marshal(ipc.CutAcked{Victim: "n2", Epoch: eviction.Epoch, Volumes: []string{volume}})
			if err != nil {
				return err
			}
			if _, err := m.workerHandlers[ipc.CutAck](t.Context(), "n1", ipc.Request{Kind: ipc.CutAck, Body: ack}); err != nil {
				return err
			}
			var open []fencing.Open
			m.cluster.Read(func(v machines.View) { open = v.Fencing.OpenFences() })
			if len(open) != 1 || open[0].Cuts[volume] != "n1" {
				return fmt.Errorf("it is taken and thrown away: %+v", open)
			}
			return nil
		},
	} {
		m := openAsLeader(t, dir, clock)
		if err := check(m); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if err := m.raft.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// openAsLeader opens the Raft log in dir with n1 as its only voter, and returns n1 once it is the
// leader.
func openAsLeader(t *testing.T, dir string, clock env.Clock) *member {
	t.Helper()
	h := localnodetest.Lead(t, dir, clock)
	m := &member{d: &Daemon{clock: clock, events: newEvents()},
		id: identity.Keep(identity.Identity{Node: "n1", Incarnation: 1}, t.TempDir()), log: zap.NewNop(),
		cluster: h.Cluster(), raft: h.Raft, table: lease.NewTable(detect.Default(3*time.Second), clock)}
	// The lease TTL limits the wait for the log to be replayed, which can take seconds on a busy machine.
	m.d.cfg.Lease.TTL = config.Duration(time.Minute)
	m.ctx = t.Context()
	m.table.Lead()
	m.files = callersKeys(t, callersCA(t), pki.Node, "n1")
	var err error
	if m.mux, err = raftlog.NewMux(raftlog.MuxConfig{Files: m.files, Cluster: m.cluster, BootID: "b", Log: m.log}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = m.mux.Close() })
	m.base = newBase(m)
	m.keys, m.addresses = newKeys(m), newAddressBook(m)
	m.leader = leader.New(m.ctx, leader.Deps{Base: m.base, Raft: m.raft, Table: m.table})
	m.makeFeatures()
	return m
}

func (m *member) populate(t *testing.T, others ...string) {
	localnodetest.Populate(t, m.raft, others...)
}

func (m *member) must(t *testing.T, c fsm.Command) { localnodetest.Must(t, m.raft, c) }

// The goroutines of a member emit events while Daemon.m is being set or cleared under Daemon.mu.
// An event must therefore take its index from the member that emits it.
func TestEventHasTheIndexOfItsMember(t *testing.T) {
	m := newSoleVoter(t, env.NewManual(env.Boot(time.Hour)), "n2")
	m.d.mu.Lock() // as in Daemon.open, which has not set Daemon.m yet
	defer m.d.mu.Unlock()
	m.base.Event("test", "text", nil)
	past, _, cancel := m.d.events.subscribe()
	defer cancel()
	if len(past) != 1 || past[0].Index == 0 || past[0].Index != m.cluster.Index() {
		t.Errorf("got the events %+v, want one with index %d", past, m.cluster.Index())
	}
}
