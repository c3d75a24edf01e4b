package quorum

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/manual"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// This file implements forced quorum, which an operator requests when the majority of the voters is
// permanently lost. The Raft log of one survivor becomes the log of the cluster, in a new cluster
// incarnation. The other survivors set their logs aside and rejoin automatically. The lost nodes
// are evicted, and fenced by manual confirmation, before any node gets a lease.

// OwnLog returns the position of this node's Raft log and the node's quorum state.
func (pa *Partitions) OwnLog() (voters.LogReport, error) {
	st := pa.Standing.Get()
	term, index, err := pa.Raft.LastLog()
	s := voters.LogReport{Term: term, Index: index, Life: st.Incarnation, Quorate: pa.LeaseLeft() > 0,
		Racing:  pa.readOnly || st.Phase != race.Voting || st.Other != nil,
		Changed: pa.Raft.Written(), Other: st.Other, Since: st.Since}
	if at := pa.written.Load(); at != nil {
		s.Written = *at
	}
	for _, x := range pa.Active() {
		s.Members = append(s.Members, x.Node)
	}
	if len(s.Members) == 0 { // no log entry has been applied yet
		s.Members = []string{pa.Self().Node}
	}
	return s, err
}

// routeLog is also for removed nodes, retired keys and other incarnations of the cluster.
var routeLog = httpapi.NodeRoute[api.None, logResponse]("GET", PathLog, api.ForItself)

func (pa *Partitions) logState(ctx context.Context, _ api.Principal, _ api.None) (logResponse, error) {
	pa.noteCaller(ctx)
	log, err := pa.OwnLog()
	own := slices.DeleteFunc(pa.Findings(), func(f status.Finding) bool { return !f.Impairs(pa.Self().Node) })
	return logResponse{log, own}, err
}

// survey probes every known node for its history. The local Raft log may be outdated, so fenced and
// removed nodes are probed too (SAFETY §6.9). lost lists the members that do not answer and must be
// confirmed as powered off. silent lists the other nodes that do not answer.
func (pa *Partitions) survey(ctx context.Context) (alive map[string]Answer, lost, silent []string) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	probe := &Prober{Files: pa.probe.Files, Now: pa.probe.Now, Life: pa.probe.Life} // uses new connections
	defer probe.Close()
	alive = probe.Ask(ctx, pa.allKnownNodes())
	delete(alive, pa.Self().Node)
	for _, p := range pa.Peers() {
		if _, ok := alive[p.Name]; ok {
			continue
		}
		// After a restart the local state may be empty or outdated until there is a leader.
		if rec, _ := pa.Record(p.Name); rec.Active() || !pa.CaughtUp() {
			lost = append(lost, p.Name)
		} else {
			silent = append(silent, p.Name)
		}
	}
	slices.Sort(lost)
	slices.Sort(silent)
	return alive, lost, silent
}

// reported returns the histories in answers. It returns an error if a node is running that cannot
// follow a forced quorum (SAFETY §6.15).
func (pa *Partitions) reported(answers map[string]Answer) (map[string]voters.LogReport, error) {
	logs := map[string]voters.LogReport{}
	for _, node := range slices.Sorted(maps.Keys(answers)) {
		next := "clusteradm status, on " + node + "; to continue without that node, power it off first"
		switch a := answers[node]; {
		case a.Refusal != nil:
			return nil, api.Errorf(api.CodeRefused, next,
				"%s is running at %s but does not report its state, so the cluster may still be running there: %v",
				node, a.At.API, a.Refusal)
		case a.NewKeys:
			return nil, api.Errorf(api.CodeRefused, next,
				"%s is running at %s and has newer keys, so this node has missed a key rotation",
				node, a.At.API)
		case pa.trusted(a.ID):
			logs[node] = a.LogReport
		}
	}
	return logs, nil
}

// planForce checks whether quorum may be forced on this node, and returns the plan. The new cluster
// incarnation must be greater than life.
func (pa *Partitions) planForce(ctx context.Context) (p api.ForcePlan, life uint64, err error) {
	me := pa.Self().Node
	p = api.ForcePlan{APIVersion: api.Version, Node: me, Lost: []string{}, Survivors: []string{}}
	own, err := pa.OwnLog()
	if err != nil {
		return p, 0, err
	}
	if own.Quorate {
		return p, 0, api.Errorf(api.CodeRefused, "clusteradm quorum show",
			"the cluster has a quorum, so there is no need to force one")
	}
	answers, lost, silent := pa.survey(ctx)
	alive, err := pa.reported(answers)
	if err != nil {
		return p, 0, err
	}
	p.Silent = silent
	state := pa.Cluster()
	if !pa.CaughtUp() { // a node that has started without quorum has not applied its Raft log
		if state, err = pa.Raft.Preview(); err != nil {
			return p, 0, fmt.Errorf("read the Raft log: %w", err)
		}
	}
	state.Read(func(v machines.View) {
		p.Reserved, p.HostDisks = voters.HostAccess(v)
		absent := slices.Concat(lost, silent)
		p.Outdated, p.Unavailable = voters.Outdated(v, absent), voters.Unavailable(v, absent)
	})
	if o := pa.Standing.Get().Other; o != nil { // ignore the nodes of the other partition
		maps.DeleteFunc(alive, func(_ string, s voters.LogReport) bool { return s.Life == o.Life })
	}
	p.Lost = append(p.Lost, lost...)
	life = own.Life
	refuse := func(next, format string, a ...any) (api.ForcePlan, uint64, error) {
		return p, life, api.Errorf(api.CodeRefused, next, format, a...)
	}
	voters := pa.Raft.Configuration().Voters()
	if len(voters) == 0 {
		return refuse("clusteradm status", "%s has no Raft log from which the cluster could continue", me)
	}
	up, racing := 0, own.Racing
	for _, v := range voters {
		s, ok := alive[v]
		if ok && s.Index > 0 || v == me { // a voter that has lost its log does not vote
			up++
		}
		racing = racing || s.Racing
	}
	for n, s := range alive {
		p.Survivors = append(p.Survivors, n)
		life = max(life, s.Life)
		if s.Quorate {
			return refuse("clusteradm status, on "+n, "%s has a quorum, so the cluster is still running there", n)
		}
		if s.Newer(own) { // a non-voter has the complete log too
			return refuse("clusteradm cluster recover, on "+n,
				"%s has a newer Raft log than %s (term/index %d/%d, compared with %d/%d), "+
					"so quorum must be forced on that node", n, me, s.Term, s.Index, own.Term, own.Index)
		}
	}
	slices.Sort(p.Survivors)
	if up > len(voters)/2 && !racing {
		return refuse("clusteradm quorum show",
			"%d of %d voters are reachable, which is a majority, so they will elect a leader automatically", up, len(voters))
	}
	if o := pa.Standing.Get().Other; o != nil {
		life = max(life, o.Life)
		p.Warning = fmt.Sprintf("all writes and configuration changes made in the other partition (%s) "+
			"since the split will be lost, except on volumes whose only in-sync replicas are in that partition", o)
		return p, life, nil
	}
	if st := pa.Standing.Get(); st.Arbiter.Address != "" {
		rec, err := pa.Votes.Ask(ctx, st.Arbiter, nil)
		switch {
		case err != nil:
			p.Warning = "the arbiter is unreachable: if another node won the tiebreak and continued alone, " +
				"its changes will be lost"
		case rec.Judge(pa.Self().Cluster, me, own.Life) == race.Theirs:
			life = max(life, rec.Incarnation)
			p.Warning = cmp.Or(rec.Sole(), "another node") + " won the tiebreak at the arbiter and may have continued alone: " +
				"its changes since then will be lost"
		default:
			life = max(life, rec.Incarnation)
		}
	}
	return p, life, nil
}

func (pa *Partitions) forcePlan(ctx context.Context, _ api.Principal, _ api.None) (api.ForcePlan, error) {
	p, _, err := pa.planForce(ctx)
	return p, err
}

// force makes this node's Raft log the log of the cluster.
func (pa *Partitions) force(ctx context.Context, _ api.Principal, q api.Force) (api.Done, error) {
	if q.Operator == "" {
		return api.Done{}, api.Errorf(api.CodeUsage, "",
			"the request has no operator: a name is required to record who confirmed the action")
	}
	if q.Reason == "" {
		q.Reason = "forced quorum"
	}
	if err := q.Validate(); err != nil {
		return api.Done{}, err
	}
	was := pa.Standing.Get().State
	p, life, err := pa.planForce(ctx)
	if err != nil {
		return api.Done{}, err
	}
	slices.Sort(q.Lost)
	names := p.Names()
	if !slices.Equal(q.Lost, p.Lost) {
		return api.Done{}, api.Errorf(api.CodeConflict, "clusteradm cluster recover",
			"the list of unreachable members has changed and is now: %s", names)
	}
	if q.Confirm != manual.Word && q.Confirm != names {
		return api.Done{}, api.Errorf(api.CodeRefused, "clusteradm cluster recover",
			"confirm with the word %s or the names of the lost nodes: if one of them is still running, "+
				"it will corrupt the data that the other nodes recover", manual.Word)
	}
	st, id := pa.Standing.Get(), pa.Self()
	next := voters.RollbackIncarnation(life, pa.Clock.Wall())
	if err := pa.saveForcedQuorum(was, next, p.Lost, &q); err != nil {
		return api.Done{}, err
	}
	// Update the arbiter, so that a node that starts a tiebreak later finds that it has lost.
	if st.Arbiter.Address != "" {
		if err := pa.Votes.Sync(ctx, st.Arbiter, race.Standing(id.Cluster, id.Node, next, 1, false)); err != nil {
			pa.Log.Warn("cannot record the forced quorum at the arbiter", zap.Error(err))
		}
	}
	text := fmt.Sprintf("quorum forced: %s; nodes that %s confirmed as powered off: %s", q.Reason, q.Operator, names)
	pa.Log.Warn(text, zap.Uint64("life", next), zap.String("reason", q.Reason))
	pa.Event("quorum.force", text, map[string]any{"node": id.Node, "life": next, "lost": p.Lost})
	return pa.member.ReopenForced(ctx, next, p)
}

// saveForcedQuorum saves the operator's decision, provided that this node's quorum state has not
// changed since the plan was made.
func (pa *Partitions) saveForcedQuorum(was race.State, next uint64, lost []string, q *api.Force) error {
	err := pa.Standing.Decide(was, func(s *voters.QuorumState) {
		s.Phase, s.Next, s.Evict, s.Other, s.Since = race.Won, next, nil, nil, pa.Clock.Wall().UTC()
		s.Rollback = q.RollbackOptions
		for _, n := range lost {
			s.Evict = append(s.Evict, voters.PendingEviction{Node: n, Reason: q.Reason, Operator: q.Operator})
		}
	})
	if errors.Is(err, voters.ErrDecided) {
		return api.Errorf(api.CodeConflict, "clusteradm status", "quorum was not forced: %v", err)
	}
	return err
}
