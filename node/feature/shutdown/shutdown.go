// Package shutdown lets a cluster shut down as a whole. A node announces its orderly stop to the leader, which
// records it (node/core/stopping). The node then stays until everything that depends on it has stopped, and a
// voter stays until the other stopping nodes have recorded their clean stops.
package shutdown

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/stopping"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

const (
	pollInterval = 100 * time.Millisecond
	// electionTime is how long a node that has nothing to protect waits for a leader.
	electionTime = time.Second
	// gatherTime is how long a node whose poweroff ends the quorum waits for the other nodes to begin theirs.
	gatherTime = 90 * time.Second
	// patience is how long a node waits while nothing changes, unless an activity has limits of its own.
	patience = 5 * time.Minute
	// recordTime limits how long a voter waits for the other nodes to record their stops.
	recordTime = 30 * time.Second
)

// Shutdown coordinates the stop of this node with the other nodes.
type Shutdown struct {
	feature.Deps
	features func() []feature.Feature

	// begun is set while the machine is shutting down.
	begun atomic.Bool
	// exiting is set once this control process is stopping. announcing orders the requests of follow before that.
	exiting    atomic.Bool
	announcing sync.Mutex

	activity activity
}

// New returns the Shutdown of a node. features returns all features, for their Awaited functions.
func New(deps feature.Deps, features func() []feature.Feature) *Shutdown {
	return &Shutdown{Deps: deps, features: features}
}

// Feature returns the route, the loop and the leader task.
func (s *Shutdown) Feature() feature.Feature {
	return feature.Feature{
		Routes:      func(mux *httpapi.Router) { httpapi.Direct(mux, route, s.handle) },
		Loops:       feature.Loops(s.follow),
		LeaderTasks: []leader.Task{s.InfrequentTask("follow the stops of nodes", s.reassess)},
	}
}

// Begin announces in the background that the machine is shutting down, or withdraws that announcement.
func (s *Shutdown) Begin(on bool) { s.begun.Store(on) }

func (s *Shutdown) enabled() bool { return s.Format() >= clusterformat.Shutdown }

// follow keeps the recorded phase of a running node true. In particular, it removes the record of the last stop.
func (s *Shutdown) follow(ctx context.Context) {
	for s.Clock.Sleep(ctx, 2*pollInterval) == nil {
		want := stopping.Running
		if s.begun.Load() {
			want = stopping.Begun
		}
		s.announcing.Lock()
		if !s.exiting.Load() && s.enabled() && stopping.Get(s).Nodes[s.Self().Node] != want {
			_, _ = s.announce(ctx, request{Phase: want}) // the next round repeats it
		}
		s.announcing.Unlock()
	}
}

// announce sends the phase of this node to the leader.
func (s *Shutdown) announce(ctx context.Context, q request) (reply, error) {
	ctx, cancel := context.WithTimeout(ctx, s.Config.Times().TTL/2)
	defer cancel()
	q.Node = s.Self().Node
	switch p, us := s.Leader(); {
	case us:
		return s.record(ctx, q)
	case p.API == "":
		return reply{}, api.Errorf(api.CodeNoQuorum, "", "the cluster has no leader")
	default:
		return api.Call(ctx, s.Client(p), route, q)
	}
}

// Await announces that this node is about to stop, and returns when nothing depends on the node any longer, or
// when the cluster has no leader that could say so.
func (s *Shutdown) Await(ctx context.Context) {
	s.announcing.Lock()
	s.exiting.Store(true)
	s.announcing.Unlock()
	if !s.enabled() {
		return
	}
	began, powersOff := s.Clock.Now(), systemd.PoweringOff(ctx)
	w := waiter{changed: began}
	for answered := began; ; {
		in, err := s.announce(ctx, request{Phase: stopping.Ready, Gather: powersOff && s.Clock.Now().Sub(began) < gatherTime})
		now := s.Clock.Now()
		if err == nil {
			answered = now
		}
		switch {
		case now.Sub(answered) > electionTime && (s.LeaseLeft() <= 0 || w.last == nil && !s.hasUsers()):
			return
		case err != nil:
		case len(in.Waits) == 0:
			return
		case w.observe(in.Waits, now):
			s.Log.Info("delaying the stop of this node", zap.Strings("because", w.last))
		}
		if now.Sub(w.changed) > patience {
			s.Log.Warn("stopping this node, because the wait has made no progress", zap.Strings("for", w.last), zap.Error(err))
			return
		}
		if s.Clock.Sleep(ctx, pollInterval) != nil {
			return
		}
	}
}

// hasUsers reports whether a service or a filesystem may be in use, which is worth the wait for a new leader.
func (s *Shutdown) hasUsers() (has bool) {
	s.Cluster().Read(func(v machines.View) {
		has = len(v.Locks.State().Claims) > 0
		for _, x := range v.Services.State().Services {
			has = has || x.Owner != nil
		}
	})
	return has
}

// waiter measures the progress of a wait.
type waiter struct {
	last    []string
	changed env.Boot // changed is the last sign of progress.
}

// observe records the current waits, and reports whether they differ from the previous ones.
func (w *waiter) observe(waits []stopping.Wait, now env.Boot) (differs bool) {
	var texts []string
	for _, x := range waits {
		texts = append(texts, x.What)
	}
	differs = !slices.Equal(texts, w.last)
	if differs || slices.ContainsFunc(waits, func(x stopping.Wait) bool { return x.Limited }) {
		w.last, w.changed = texts, now
	}
	return differs
}

// Company describes the nodes that stop together with this one.
type Company struct {
	// Ends is set if a quorum of several voters ends. A leader then records its own stop.
	Ends bool
	// NoSuccessor is set if Ends is, and no voter keeps running.
	NoSuccessor bool
	// Voter is set if the quorum ends, and another voter that is still a member stops too.
	Voter bool
	// All is set if no member keeps running.
	All bool
}

// Company returns the other stops as this node knows them after Await.
func (s *Shutdown) Company() (c Company) {
	self, voters := s.Self().Node, s.Raft.Configuration().Voters()
	s.Cluster().Read(func(v machines.View) {
		st, all := stopping.In(v), v.Members.State()
		if !st.EndsQuorum {
			return
		}
		staying := st.Staying(all)
		c.Ends, c.All = len(voters) > 1, len(staying) == 0
		c.NoSuccessor = c.Ends && !slices.ContainsFunc(voters, func(node string) bool { return slices.Contains(staying, node) })
		c.Voter = slices.ContainsFunc(voters, func(node string) bool {
			r := all.Members[node]
			return node != self && st.Has(node) && r != nil && r.Active()
		})
	})
	return c
}

// Finish announces that this node no longer needs the quorum. If the quorum needs the node, Finish waits until
// the other nodes have recorded their stops too. It calls progress meanwhile, unless that is nil.
func (s *Shutdown) Finish(progress func()) {
	if !s.enabled() || !stopping.Get(s).Has(s.Self().Node) {
		return
	}
	ctx, cancel := context.WithTimeout(s.Context, recordTime)
	defer cancel()
	for answered, limit := s.Clock.Now(), electionTime; s.Clock.Now().Sub(answered) <= limit; {
		in, err := s.announce(ctx, request{Phase: stopping.Done})
		if err == nil && len(in.Waits) == 0 {
			if _, leads := s.Leader(); leads && in.EndsQuorum {
				_ = s.Clock.Sleep(ctx, 2*pollInterval) // the other voters still have to ask
			}
			return
		}
		if err == nil {
			answered, limit = s.Clock.Now(), s.Config.Times().TTL
		}
		if progress != nil {
			progress()
		}
		if s.Clock.Sleep(ctx, pollInterval) != nil {
			return
		}
	}
}
