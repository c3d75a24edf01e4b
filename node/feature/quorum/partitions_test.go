package quorum

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Status shows the other partition, the log position of each partition, and the command to run. It
// also reports if the other partition does not stop automatically.
func TestStatusOfSplitBrain(t *testing.T) {
	t.Parallel()
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	own := voters.LogReport{Term: 2, Index: 30, Life: 7, Changed: at, Members: []string{"n3"}}.Partition("n3", at)
	for older, want := range map[bool]string{false: "suspended in both", true: "suspended in this partition"} {
		s := voters.LogReport{Term: 3, Index: 40, Members: []string{"n1", "n2"}}
		if older {
			s.Members = nil
		}
		other := s.Partition("n1", at)
		apart := voters.SplitBrainProblem(&other, &own)
		st := status.Of(status.View{Node: "n3", Stale: true, Members: &members.State{}, Storage: &storage.State{}, Apart: &apart})
		if st.Health != api.HealthNoQuorum || len(st.Problems) == 0 {
			t.Fatalf("older %v: %+v", older, st.Problems)
		}
		p := st.Problems[0]
		ours := "this partition is (n3: cluster incarnation 7, Raft term 2, index 30, " +
			"configuration last changed 2026-01-02 03:04:05Z"
		if p.Code != api.ProblemClusterSplitBrain || !strings.Contains(p.What, want) ||
			p.Command != "clusteradm cluster recover" ||
			strings.Contains(p.Action, "n1 runs an older version") != older ||
			!strings.Contains(p.Cause, "n1") || !strings.Contains(p.Cause, ours) {
			t.Errorf("older %v: %+v", older, p)
		}
	}
}

// A node that rejoins after a forced quorum may have a diverged history. A tiebreak at an arbiter
// only continues the history that both nodes had.
func TestForcedQuorumMayDiverge(t *testing.T) {
	t.Parallel()
	for range 100 {
		next := voters.RollbackIncarnation(5, time.Time{})
		if s := (voters.QuorumState{State: race.State{Incarnation: 5, Next: next}}); next < 7 || !s.ByForce() {
			t.Fatalf("incarnation %d looks like one of an arbiter", next)
		}
	}
	s := voters.QuorumState{State: race.State{Incarnation: 5, Next: 6}}
	if !s.ByForce() {
		t.Error("without an arbiter only force makes a later incarnation")
	}
	s.Arbiter.Address = "a:1"
	if s.ByForce() {
		t.Error("the arbiter gave it")
	}
}

// The arbiter or an operator gave the cluster to n1 while n2 was paused. n2 resumes with a lease
// that still looks valid on its own clock, and must not stop the cluster. If n2 really has a
// quorum, it does stop the cluster.
func TestResumedNodeDoesNotSuspendOthers(t *testing.T) {
	t.Parallel()
	m := newTestPartition(t)
	clock := m.clock
	ttl := m.Config.Times().TTL
	say := func(quorate bool, d time.Duration) {
		for end := clock.Now().Add(d); clock.Now() < end; clock.Step(ttl / 4) {
			m.compareHistory("n2", voters.LogReport{Life: 6, Quorate: quorate})
		}
	}
	for range 3 {
		if say(true, ttl); m.apart.Load() {
			t.Fatal("a machine that woke up stops the cluster")
		}
		say(false, ttl)
	}
	if say(true, 2*ttl); !m.apart.Load() {
		t.Error("the other half has a quorum, and this one goes on")
	}

	m = newTestPartition(t)
	if m.compareHistory("n2", voters.LogReport{Life: 6, Other: &voters.Partition{Life: 7}}); !m.apart.Load() {
		t.Error("the other half stands still because of this one, which goes on")
	}
}

// This test covers the other side: n1 resumes and learns that the cluster continued without it.
func TestALeaseFromBeforeAPauseIsNoQuorum(t *testing.T) {
	t.Parallel()
	for _, granted := range []bool{false, true} {
		m := newTestPartition(t)
		clock := m.clock
		ttl := m.Config.Times().TTL
		m.lease, m.asked = clock.Now().Add(ttl/2), clock.Now().Add(-ttl/2)
		answer := make(chan bool)
		go func() { answer <- m.renews(t.Context()) }()
		for done := false; !done; {
			select {
			case got := <-answer:
				done = true
				if got != granted {
					t.Errorf("granted %v: it lives: %v", granted, got)
				}
			case <-time.After(time.Millisecond):
				clock.Step(ttl / 20)
				if granted {
					m.lock.Lock()
					m.asked = clock.Now()
					m.lease = m.asked.Add(ttl)
					m.lock.Unlock()
				}
			}
		}
	}
}

// A partition that kept running after a forced quorum counts as split brain, even if it was powered
// off later. A node that was lost before the forced quorum does not, even if its clock is ahead.
func TestNodeThatKeptRunningIsAPartition(t *testing.T) {
	t.Parallel()
	m := newTestPartition(t)
	clock := m.clock
	forced := clock.Wall()
	if m.heldLeaseAfter(0, forced) {
		t.Error("a node that never held a lease went on")
	}
	for _, c := range []struct {
		after time.Duration
		lease bool
		want  bool
	}{{-time.Hour, true, false}, {time.Minute, true, false}, {time.Hour, false, false}, {2 * time.Hour, true, true}} {
		clock.Step(forced.Add(c.after).Sub(clock.Wall()))
		m.noted = 0
		m.lease, m.asked = clock.Now(), clock.Now()
		if c.lease { // the lease is granted as soon as it is requested
			m.lease = clock.Now().Add(time.Second)
		}
		m.NoteLeased(t.Context())
		if got := m.heldLeaseAfter(0, forced); got != c.want {
			t.Errorf("lease %v %v after the force: it went on: %v", c.lease, c.after, got)
		}
	}
	if m.heldLeaseAfter(0, time.Time{}) || m.heldLeaseAfter(1, forced) {
		t.Error("an arbiter's choice, or the lease of another incarnation, makes a half")
	}
}

// n1 boots and learns that n2 leads a cluster that an operator forced while n1 was unreachable. If
// the partition of n1 kept running in the meantime, neither side discards its data without an
// operator's decision.
func TestPoweredOffPartitionIsDetected(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for _, after := range []time.Duration{-time.Hour, time.Hour} {
		m := newTestPartition(t)
		clock := m.clock
		m.readOnly = true
		leased := clock.Wall().Unix()
		if err := os.WriteFile(leasedPath(m.Config.DataDir), fmt.Appendf(nil, "7 %d\n", leased), 0o600); err != nil {
			t.Fatal(err)
		}
		forced := time.Unix(leased, 0).Add(-after)
		m.play(t, map[string]*voters.LogReport{"n2": {Life: 9, Quorate: true, Since: forced, Members: []string{"n2"}}})
		gaveUp, st := m.followLaterIncarnation(t.Context(), voters.LaterIncarnation{Node: "n2", Life: 9}), m.Standing.Get()
		if want := after < 0; gaveUp != want || m.apart.Load() == want || (st.Phase == race.Rejoin) != want {
			t.Errorf("leased %v after the other half began: log set aside: %v, apart: %v", after, gaveUp, m.apart.Load())
		}
	}
}

// n1 learns of a cluster that an operator forced, but then no node of that cluster answers. It is
// unknown whether n1 kept running concurrently, so n1 discards nothing.
func TestUnresponsiveNodeIsNotFollowed(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for _, answers := range []string{"", "n2", "n3"} {
		m := newTestPartition(t)
		m.readOnly = true
		logs := map[string]*voters.LogReport{"n2": nil, "n3": nil}
		if answers != "" {
			logs[answers] = &voters.LogReport{Life: 9, Quorate: true, Members: []string{"n2", "n3"}}
		}
		m.play(t, logs)
		if got := m.followLaterIncarnation(t.Context(),
			voters.LaterIncarnation{Node: "n2", Life: 9}); got != (answers != "") || m.apart.Load() {
			t.Errorf("%q answers: log set aside: %v, apart: %v", answers, got, m.apart.Load())
		}
	}
}

// The restore on n2 was interrupted before it wrote its log. The log of n1 may be the only one
// left.
func TestNodeWithoutALogIsNotFollowed(t *testing.T) {
	t.Parallel()
	m := newTestPartition(t)
	m.readOnly = true
	m.play(t, map[string]*voters.LogReport{"n2": {Life: 9, Members: []string{"n2"}}})
	if m.followLaterIncarnation(t.Context(), voters.LaterIncarnation{Node: "n2", Life: 9}) || m.apart.Load() {
		t.Error("n1 has set its log aside, or has stopped")
	}
}

// All nodes have lost power. Until there is a leader, n1 knows no members from its log, so it
// probes the nodes that it knew last. The absent nodes must be confirmed as lost by name, and a
// node with a newer log is not overlooked.
func TestForceProbesRememberedPeers(t *testing.T) {
	t.Parallel()
	m := newTestPartition(t)
	if err := m.Standing.Update(func(s *voters.QuorumState) { s.Incarnation = 0 }); err != nil {
		t.Fatal(err)
	}
	m.caughtUp = false
	m.readOnly = true // otherwise its single voter would be a majority
	m.play(t, map[string]*voters.LogReport{"n2": {}, "n3": nil})
	p, _, err := m.planForce(t.Context())
	if err != nil || !slices.Equal(p.Lost, []string{"n3"}) || !slices.Equal(p.Survivors, []string{"n2"}) {
		t.Errorf("n2 lives and n3 does not: %+v, %v", p, err)
	}

	more := voters.LogReport{Life: 4, Term: 100, Index: 100}
	m.play(t, map[string]*voters.LogReport{"n2": &more, "n3": nil})
	if _, _, err := m.planForce(t.Context()); err == nil || !strings.Contains(err.Error(), "n2 has a newer Raft log") {
		t.Errorf("n2 has a newer Raft log: %v", err)
	}
	// A node of the other partition is ignored, however.
	if err := m.Standing.Update(func(s *voters.QuorumState) { s.Other = &voters.Partition{Life: 4} }); err != nil {
		t.Fatal(err)
	}
	if p, life, err := m.planForce(t.Context()); err != nil || life != 4 || len(p.Survivors) > 0 {
		t.Errorf("n2 is of the other half: %+v, %v", p, err)
	}
}

// An operator forces a quorum during a tiebreak at the arbiter. The decision that is saved first
// wins. Otherwise the operator's decision would stay on disk until the next start, perhaps months
// later, and would then have the other nodes evicted and counted as reset.
func TestOneDecisionAtATime(t *testing.T) {
	t.Parallel()
	m := newTestPartition(t)
	voting := race.State{Incarnation: 7}
	racing := race.State{Incarnation: 7, Phase: race.Racing}
	won := race.State{Incarnation: 7, Phase: race.Won, Next: 8}
	word := &api.Force{Operator: "kim", Reason: "off"}

	if err := m.saveTiebreak(voting, racing, nil); err != nil {
		t.Fatal(err)
	}
	if err := m.saveTiebreak(racing, won, []string{"n1", "n2"}); err != nil {
		t.Fatal(err)
	}
	if err := m.saveForcedQuorum(racing, 99, []string{"n2"}, word); err == nil || api.AsError(err).Code != api.CodeConflict {
		t.Errorf("forced over a race that was won: %v", err)
	}
	if st := m.Standing.Get(); st.State != won || st.Evict[0].Operator != "" {
		t.Errorf("%+v", st)
	}

	m = newTestPartition(t)
	if err := m.saveForcedQuorum(voting, 99, []string{"n2"}, word); err != nil {
		t.Fatal(err)
	}
	if err := m.saveTiebreak(voting, racing, nil); !errors.Is(err, voters.ErrDecided) {
		t.Errorf("a race begins over an operator's word: %v", err)
	}
	if st := m.Standing.Get(); st.Phase != race.Won || st.Next != 99 {
		t.Errorf("%+v", st)
	}
}

// testPartition is node n1, which leads a cluster in incarnation 7 with the second member n2.
type testPartition struct {
	*Partitions
	*world
}

// world is a fake of the control process.
type world struct {
	*localnodetest.Host
	clock    *env.Manual
	apart    atomic.Bool
	caughtUp bool
	peers    []localnode.Peer
	signers  []identity.Signer
	ca       *pki.CA

	lock         sync.Mutex
	lease, asked env.Boot
}

func (w *world) Peers() []localnode.Peer { return w.peers }
func (w *world) CaughtUp() bool          { return w.caughtUp }

func (w *world) LeaseLeft() time.Duration {
	w.lock.Lock()
	defer w.lock.Unlock()
	return w.lease.Sub(w.clock.Now())
}

// certificate returns the files of a node that joined with that number.
func (w *world) certificate(t *testing.T, name string, number int) *pki.Files {
	t.Helper()
	csr, key, err := pki.NewCSR(name)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := w.ca.SignCSR(csr, pki.Identity{Cluster: w.ca.Cluster, Role: pki.Node, Name: name, Number: number}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	f, err := pki.NewFiles(cert, key, pki.EncodeCAs(w.ca.Cert))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func newTestPartition(t *testing.T) *testPartition {
	t.Helper()
	clock := env.NewManual(env.Boot(time.Hour))
	w := &world{Host: localnodetest.Lead(t, t.TempDir(), clock), clock: clock, caughtUp: true}
	localnodetest.Populate(t, w.Raft, "n2")
	st, err := voters.Load(t.TempDir())
	if err == nil {
		err = st.Update(func(s *voters.QuorumState) { s.Incarnation = 7 })
	}
	if err != nil {
		t.Fatal(err)
	}

	if w.ca, err = pki.NewCA("cluster", time.Now()); err != nil {
		t.Fatal(err)
	}
	probe := &Prober{Files: w.certificate(t, "n1", 0), Now: time.Now}
	t.Cleanup(probe.Close)

	base := w.Base()
	base.Host, base.Config.DataDir = w, t.TempDir()
	deps := feature.Deps{Base: base, Raft: w.Raft, Standing: st, Life: func() uint64 { return 0 },
		Findings: func() []status.Finding { return nil }, MayBeImpaired: func() bool { return false }}
	return &testPartition{world: w, Partitions: &Partitions{Deps: deps, member: fakeMember{w: w}, probe: probe,
		rules: detect.Default(base.Config.Times().TTL), newer: make(LaterIncarnations, 1)}}
}

// fakeMember implements the methods of Member that the tests reach.
type fakeMember struct {
	Member
	w *world
}

func (f fakeMember) Signers() []identity.Signer { return f.w.signers }
func (f fakeMember) HasHeldLease() bool         { return false }
func (f fakeMember) Suspended() bool            { return f.w.apart.Load() }
func (f fakeMember) Suspend() bool              { return f.w.apart.Swap(true) }
func (f fakeMember) Reopen()                    {}

func (f fakeMember) LeaseRequestedAt() env.Boot {
	f.w.lock.Lock()
	defer f.w.lock.Unlock()
	return f.w.asked
}

// play starts peers that report the given logs. A peer with a nil log does not answer.
func (m *testPartition) play(t *testing.T, logs map[string]*voters.LogReport) {
	t.Helper()
	m.Config.Lease.TTL = config.Duration(time.Minute) // the TTL is also how long the peers may take to respond
	w := m.world
	w.peers = nil
	for _, name := range slices.Sorted(maps.Keys(logs)) {
		srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if logs[name] == nil {
				panic(http.ErrAbortHandler)
			}
			httpapi.WriteJSON(w, http.StatusOK, *logs[name])
		}))
		srv.TLS = w.certificate(t, name, 2).ServerTLS()
		srv.StartTLS()
		t.Cleanup(srv.Close)
		at := srv.Listener.Addr().String()
		w.peers = append(w.peers, localnode.Peer{Name: name, API: at, Raft: at})
	}
}
