package join

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// renews records a lease renewal from the given control process of n2.
func renews(m *testJoins, incarnation, control uint64) {
	var said ipc.FeatureReports
	said.Add(ProcessReport, control)
	m.Table.RecordRenewal(lease.Renewal{Node: "n2", Incarnation: incarnation, BootID: "b", Reports: said}, 1, nil)
}

// A stop request evicts a node only if it comes from the process that renews the lease. The request
// of a process that has exited may arrive while its successor runs.
func TestLateStopDoesNotEvict(t *testing.T) {
	t.Parallel()
	m, _ := newJoins(t)
	q := stopping{Node: "n2", Incarnation: 1, BootID: "b", Control: 7}
	if _, err := m.evictStopped(t.Context(), q); !Retryable(err) {
		t.Errorf("a leader that has heard nothing of n2 yet: %v", err)
	}
	renews(m, 1, 8)
	if _, err := m.evictStopped(t.Context(), q); err == nil || Retryable(err) {
		t.Errorf("n2 was started again: %v", err)
	}
	if r, _ := m.Record("n2"); !r.Active() {
		t.Fatal("evicted by a late word")
	}
	for range 2 { // a response may be lost
		q.Control = 8
		in, err := m.evictStopped(t.Context(), q)
		if r, _ := m.Record("n2"); err != nil || r.Status != members.Evicted || in.Epoch != r.EvictEpoch || in.Epoch == 0 {
			t.Fatalf("it stops: %v, %+v in epoch %d", err, r, in.Epoch)
		}
	}
}

// Only a complete proof completes the fence of a stopped node, and only for the eviction after
// which it was made.
func TestStopNeedsACompleteProof(t *testing.T) {
	t.Parallel()
	m, clock := newJoins(t)
	renews(m, 1, 7)
	clean := kernelstate.Proof{Checked: []string{"gfs2 mounts"}}
	good := admission{Node: "n2", BootID: "b", Incarnation: 1, Proof: clean}
	if err := m.fenceStopped(t.Context(), good); !Retryable(err) {
		t.Errorf("before the eviction: %v", err)
	}
	in, err := m.evictStopped(t.Context(), stopping{Node: "n2", Incarnation: 1, BootID: "b", Control: 7})
	if err != nil {
		t.Fatal(err)
	}
	good.epoch = in.Epoch
	for name, change := range map[string]func(*admission){
		"something is left":     func(q *admission) { q.Proof.Found = []string{"a mount"} },
		"nothing was looked at": func(q *admission) { q.Proof.Checked = nil },
		"it could not look":     func(q *admission) { q.ProofError = "EIO" },
		"another kernel":        func(q *admission) { q.BootID = "c" },
		"another incarnation":   func(q *admission) { q.Incarnation = 2 },
		"before the eviction":   func(q *admission) { q.epoch-- },
		"no epoch":              func(q *admission) { q.epoch = 0 },
	} {
		q := good
		change(&q)
		err := m.fenceStopped(t.Context(), q)
		if r, _ := m.Record("n2"); err == nil || r.Status != members.Evicted {
			t.Errorf("%s: %v, and it is %s", name, err, r.Status)
		}
	}
	for range 2 {
		if err := m.fenceStopped(t.Context(), good); err != nil {
			t.Error(err)
		}
	}
	var h []fencing.Record
	m.Cluster().Read(func(v machines.View) { h, _ = v.Fencing.History(0, 0) })
	last := h[len(h)-1]
	if last.Event != fencing.EventFenced || last.Method != fencing.Clean || !fencing.StoppedInOrder(last.Evidence.Output) {
		t.Errorf("the history ends with %+v", last)
	}

	// The node returns and is lost again. The proof for its earlier incarnation must not complete
	// the new fence.
	back := admission{Node: "n2", BootID: "b", Format: clusterformat.Oldest, Incarnation: 1, Proof: clean}
	if _, err := m.admitNode(t.Context(), back); err != nil {
		t.Fatal(err)
	}
	r, _ := m.Record("n2")
	m.must(t, members.Evict{Now: clock.Wall().Add(time.Second), Node: "n2", Incarnation: r.Incarnation, BootID: "b",
		Reason: "silent", By: "n1"})
	for _, inc := range []uint64{1, r.Incarnation} {
		good.Incarnation = inc
		if err := m.fenceStopped(t.Context(), good); err == nil {
			t.Errorf("an old proof in the name of incarnation %d closes the next fence", inc)
		}
	}
}

// Target-level fencing may complete before a node's proof arrives, or the response to the proof may
// be lost. The storage worker must still be recorded as dead. Otherwise a volume on shared disks
// would stay with that node until an operator confirmed a reset.
func TestStopFreesVolumesOfAFencedNode(t *testing.T) {
	t.Parallel()
	m, _ := newJoins(t)
	renews(m, 1, 7)
	in, err := m.evictStopped(t.Context(), stopping{Node: "n2", Incarnation: 1, BootID: "b", Control: 7})
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Lead.FencedIn(t.Context(), "n2", in.Epoch,
		fencing.Evidence{Method: fencing.Target, Acks: []string{"n1"}}); err != nil {
		t.Fatal(err)
	}
	dead := func() bool {
		var w storage.Worker
		var known bool
		m.Cluster().Read(func(v machines.View) { w, known = v.Storage.Worker("n2") })
		return known && w.Incarnation == ""
	}
	q := admission{Node: "n2", BootID: "b", Incarnation: 1,
		Proof: kernelstate.Proof{Checked: []string{"gfs2 mounts"}, Found: []string{"a mount"}}, epoch: in.Epoch}
	if err := m.fenceStopped(t.Context(), q); err == nil || dead() {
		t.Errorf("it proves nothing, and its worker counts as dead: %v", err)
	}
	q.Proof.Found = nil
	if err := m.fenceStopped(t.Context(), q); err != nil || !dead() {
		t.Errorf("its worker has ended, and nobody knows: %v", err)
	}
}

// A leader that was elected after a stop was deferred never receives a renewal from that node.
func TestNewLeaderAcceptsDeferredStop(t *testing.T) {
	t.Parallel()
	m, clock := newJoins(t)
	m.must(t, members.Extend{Node: "n2", Incarnation: 1, Lease: 10 * time.Second})
	q := stopping{Node: "n2", Incarnation: 1, BootID: "b", Control: 7}
	if _, err := m.evictStopped(t.Context(), q); !Retryable(err) {
		t.Fatalf("before a new control process could have renewed the lease: %v", err)
	}
	clock.Step(m.Config.Times().TTL)
	provedStop := func() (yes bool) {
		m.Cluster().Read(func(v machines.View) { yes = v.Fencing.ProvedStop("n2", 1) })
		return yes
	}
	for i := range 2 { // the report is repeated if its response is lost
		in, err := m.evictStopped(t.Context(), q)
		if err != nil || provedStop() != (i > 0) {
			t.Fatalf("report %d: %v, proved: %v", i, err, provedStop())
		}
		proof := admission{Node: "n2", BootID: "b", Incarnation: 1,
			Proof: kernelstate.Proof{Checked: []string{"gfs2 mounts"}}, epoch: in.Epoch}
		if err := m.fenceStopped(t.Context(), proof); err != nil {
			t.Fatal(err)
		}
	}
}

// A deferred stop is retried after the refusal for a newer control process, whatever its wording
// and whichever release sent it. Every other conflict makes the stop obsolete.
func TestOnlyARestartKeepsARefusedStopPending(t *testing.T) {
	t.Parallel()
	m, _ := newJoins(t)
	renews(m, 1, 8)
	_, restarted := m.evictStopped(t.Context(), stopping{Node: "n2", Incarnation: 1, BootID: "b", Control: 7})
	_, replaced := m.evictStopped(t.Context(), stopping{Node: "n2", Incarnation: 2, BootID: "b", Control: 8})
	reworded, forwarded := *api.AsError(restarted), *api.AsError(restarted)
	reworded.Message, forwarded.Reason = "other words", ""
	for name, c := range map[string]struct {
		err      error
		obsolete bool
	}{
		"restarted":                   {restarted, false},
		"reworded":                    {&reworded, false},
		"forwarded by an old release": {&forwarded, false},
		"sent by an old release":      {api.Errorf(api.CodeConflict, "", "n2 was started again"), false},
		"another incarnation":         {replaced, true},
	} {
		if got := isObsolete(api.AsError(c.err)); got != c.obsolete {
			t.Errorf("%s: isObsolete(%v) = %v", name, c.err, got)
		}
	}
}
