package shutdown

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/stopping"
)

// request announces the phase of a node. The node repeats it for as long as it waits.
type request struct {
	Node  string         `json:"node"`
	Phase stopping.Phase `json:"phase"`
	// Gather asks to wait for the nodes that are not stopping yet, if the quorum ends.
	Gather bool `json:"gather,omitempty"`
}

type reply struct {
	Waits      []stopping.Wait `json:"waits,omitempty"`
	EndsQuorum bool            `json:"ends_quorum,omitempty"`
}

var route = func() api.Endpoint[request, reply] {
	r := httpapi.NodeRoute[request, reply]("POST", "/v1/cluster/shutdown", api.ForItself)
	r.Format, r.Feature, r.Audit = clusterformat.Shutdown, "the shutdown of a cluster", api.AuditNever
	return r
}()

func (s *Shutdown) handle(ctx context.Context, _ api.Principal, q request) (reply, error) {
	if err := httpapi.AsItself(ctx, q.Node); err != nil {
		return reply{}, err
	}
	return s.record(ctx, q)
}

// record commits the phase of a node, and returns what the node must wait for.
func (s *Shutdown) record(ctx context.Context, q request) (reply, error) {
	if _, leads := s.Leader(); !leads {
		return reply{}, api.Errorf(api.CodeNoQuorum, "", "%s is not the leader", s.Self().Node)
	}
	if err := s.Current(ctx); err != nil {
		return reply{}, err
	}
	st, err := s.update(ctx, func(st *stopping.State) { st.Nodes[q.Node] = q.Phase })
	if err != nil {
		return reply{}, err
	}
	out := reply{Waits: peerWaits(q, st, s.members(), s.Raft.Configuration().Voters()), EndsQuorum: st.EndsQuorum}
	for _, f := range s.features() {
		if q.Phase == stopping.Ready && f.Awaited != nil {
			out.Waits = append(out.Waits, f.Awaited()...)
		}
	}
	return out, nil
}

// peerWaits returns the other nodes for which the node of a request waits.
func peerWaits(q request, st stopping.State, all *members.State, voters []string) (waits []stopping.Wait) {
	for _, r := range all.List() {
		var what string
		switch phase := st.Nodes[r.Name]; {
		case r.Name == q.Node:
		case q.Phase == stopping.Ready && r.Active() && phase == stopping.Begun:
			what = " is stopping its applications and unmounting its filesystems"
		case q.Phase == stopping.Ready && r.Active() && phase == stopping.Running && q.Gather && st.EndsQuorum:
			what = " would lose the quorum, and may be about to shut down too"
		case q.Phase == stopping.Done && isPresent(&r) && phase == stopping.Ready && st.EndsQuorum && slices.Contains(voters, q.Node):
			what = " has not recorded its stop"
		}
		if what != "" {
			waits = append(waits, stopping.Wait{What: r.Name + what})
		}
	}
	return waits
}

// isPresent reports whether a node may still act.
func isPresent(r *members.Record) bool { return r.Active() || r.Status == members.Evicted }

func (s *Shutdown) members() (all *members.State) {
	s.Cluster().Read(func(v machines.View) { all = v.Members.State() })
	return all
}

// reassess is the leader task. It follows the failures and the returns of nodes, which change what a stop takes away.
func (s *Shutdown) reassess(ctx context.Context) {
	if len(stopping.Get(s).Nodes) == 0 {
		return
	}
	if _, err := s.update(ctx, func(*stopping.State) {}); err != nil && ctx.Err() == nil {
		s.Log.Warn("cannot update the record of the stopping nodes", zap.Error(err))
	}
}

// update commits a change, and the effect of the stops on the quorum.
func (s *Shutdown) update(ctx context.Context, change func(*stopping.State)) (stopping.State, error) {
	return stopping.Update(ctx, s, func(st *stopping.State) {
		change(st)
		all, voters := s.members(), s.Raft.Configuration().Voters()
		maps.DeleteFunc(st.Nodes, func(node string, p stopping.Phase) bool { return p == stopping.Running || all.Members[node] == nil })
		inProgress := slices.ContainsFunc(all.List(), func(r members.Record) bool { return st.Has(r.Name) && r.Active() })
		recent := s.activity.recent(s.Raft.Term(), s.Clock.Now(), inProgress)
		arbiter := s.Arbiter() // its state is unknown to a new leader, such as the successor of a stopping one
		hasArbiter := arbiter != nil && (arbiter.State == api.ArbiterReady || arbiter.State == api.ArbiterUnknown)
		ends := endsQuorum(*st, voters, hasArbiter, func(node string) bool {
			r := all.Members[node] // an evicted node still votes
			return r != nil && r.Active() || node == s.Self().Node || s.Raft.Answers(node)
		})
		st.EndsQuorum = ends && (inProgress || st.EndsQuorum && recent)
	})
}

// endsQuorum reports whether the voters that run and are not stopping have no quorum. One of two voters is
// sufficient if there is an arbiter, because the other one resigns.
func endsQuorum(st stopping.State, voters []string, hasArbiter bool, runs func(node string) bool) bool {
	left := len(slices.DeleteFunc(slices.Clone(voters), func(node string) bool { return st.Has(node) || !runs(node) }))
	return slices.ContainsFunc(voters, st.Has) && 2*left <= len(voters) && (!hasArbiter || len(voters) != 2 || left == 0)
}

// activity remembers when a leader last saw a stop in progress. A leader that outlasts all stops has a quorum,
// whatever the record says about the voters.
type activity struct {
	mu   sync.Mutex
	term uint64
	last env.Boot
}

// recent reports whether a stop may still end the quorum.
func (a *activity) recent(term uint64, now env.Boot, inProgress bool) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if inProgress || term != a.term {
		a.term, a.last = term, now
	}
	return now.Sub(a.last) < recordTime+10*time.Second
}
