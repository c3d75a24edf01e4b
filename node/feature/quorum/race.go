package quorum

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// A tiebreak between two voters (fence/race) spans a reopening of the member. It begins in a member
// that has lost its quorum, and ends in a member that was reopened with another Raft log. The
// intermediate state is stored in standing.json, so the tiebreak resumes after a crash at any
// point.

func (ha *Halves) raceConfig() race.Config {
	id := ha.Self()
	return race.Config{Cluster: id.Cluster, Me: id.Node, Patience: ha.Config.Times().TTL / 2}
}

// leasesOfBefore returns how long a lease can remain valid after the last proof of leadership, for
// which the old leader needed this node. An extended lease is recorded in the Raft log before it is
// granted, but this node may not have applied that entry yet, so unapplied entries are searched
// too.
func (ha *Halves) leasesOfBefore() (time.Duration, error) {
	long := ha.rules.Patience(detect.Member{})
	for _, x := range ha.Active() {
		long = max(long, ha.rules.Patience(x))
	}
	es, err := ha.Raft.Ahead()
	if err != nil {
		return 0, err
	}
	id, kind, _ := members.Extend{}.FSMKind()
	for _, e := range es {
		if e.Machine != id || e.Kind != kind {
			continue
		}
		var x members.Extend
		if err := json.Unmarshal(e.Payload, &x); err != nil {
			return 0, fmt.Errorf("decode a lease extension in the Raft log: %w", err)
		}
		long = max(long, ha.rules.Patience(detect.Member{Lease: x.Lease}))
	}
	return long, nil
}

// runTiebreaks runs this node's side of tiebreaks until ctx is canceled or the member must be reopened.
func (ha *Halves) runTiebreaks(ctx context.Context) {
	st := ha.Standing.Get()
	r := race.New(ha.raceConfig(), st.State)
	var shut env.Boot
	if st.Phase == race.Racing {
		// Raft was opened read-only. Leases from before the restart may still be valid.
		shut = ha.Clock.Now()
	}
	var answer *race.Record
	var leases time.Duration
	pause := ha.Config.Times().Heartbeat / 4
	ttl := ha.Config.Times().TTL
	for last := ha.Clock.Now(); ctx.Err() == nil; {
		select {
		case n := <-ha.newer:
			if ha.follows(ctx, n) {
				return
			}
		default:
		}
		st = ha.Standing.Get()
		if st.Other != nil {
			_ = ha.Clock.Sleep(ctx, pause)
			continue
		}
		if n := ha.Standing.Heard(); n != nil { // Raft was opened read-only because of this report
			ha.Standing.Hear(nil)
			if !ha.follows(ctx, *n) {
				ha.member.Reopen()
			}
			return
		}
		if ha.readOnly && st.Phase == race.Voting {
			if ha.coldStart(ctx, &st) {
				return
			}
			_ = ha.Clock.Sleep(ctx, pause)
			continue
		}
		voters := ha.Raft.Configuration().Voters()
		if shut != 0 && leases == 0 { // the log accepts no more entries
			var err error
			if leases, err = ha.leasesOfBefore(); err != nil {
				ha.Log.Error("cannot determine when the leases from before the tiebreak expire", zap.Error(err))
				_ = ha.Clock.Sleep(ctx, time.Second)
				continue
			}
		}
		// If this process was not scheduled in time, it cannot know whether the other voter was
		// silent.
		now := ha.Clock.Now()
		late := now.Sub(last) > pause+ha.rules.MaxDrift
		last = now
		// A clone gets no heartbeats, so it would win the arbitration against the healthy pair.
		in := race.Seen{Now: now, Shut: shut, Leases: leases, Touch: late || now.Sub(ha.Raft.Obeyed()) < ttl, Answer: answer, Quorate: ha.CaughtUp() && ha.LeaseLeft() > 0,
			Pair: st.Arbiter.Address != "" && len(voters) == 2 && slices.Contains(voters, ha.Self().Node) && !ha.member.MayBeClone()}
		answer = nil
		was := r.State()
		act := r.Step(in)
		ha.setRaceWhy(act.Why)
		var err error
		switch {
		case act.Save != nil:
			err = ha.saveRace(was, *act.Save, voters)
			if err == nil && act.Save.Phase == race.Won {
				ha.member.Reopen()
				return
			}
			if err != nil { // discard the state that could not be saved
				r = race.New(ha.raceConfig(), ha.Standing.Get().State)
			}
		case act.Shut:
			if err = ha.Raft.Shut(); err == nil {
				shut = ha.Clock.Now()
				ha.Log.Warn("this node has withdrawn from Raft until the tiebreak is decided")
			}
		case act.Read:
			answer, err = ha.Votes.Ask(ctx, st.Arbiter, nil)
		case act.Swap != nil:
			answer, err = ha.Votes.Ask(ctx, st.Arbiter, act.Swap)
			ha.Log.Warn("tiebreak claim sent to the arbiter", zap.Stringer("claim", act.Swap.New), zap.Bool("answered", err == nil))
		default:
			_ = ha.Clock.Sleep(ctx, pause)
		}
		if err != nil && ctx.Err() == nil {
			ha.Log.Warn("tiebreak step failed; retrying", zap.String("phase", string(st.Phase)), zap.Error(err))
			_ = ha.Clock.Sleep(ctx, pause)
		}
	}
}

// saveRace saves the transition of the tiebreak from state was to state s.
func (ha *Halves) saveRace(was, s race.State, voterIDs []string) error {
	err := ha.Standing.Decide(was, func(st *voters.Standing) {
		st.State = s
		if s.Phase != race.Won {
			return
		}
		st.Evict, st.Since, st.Rollback = nil, time.Time{}, api.RollbackOptions{}
		for _, v := range voterIDs {
			if v != ha.Self().Node {
				st.Evict = append(st.Evict, voters.Rival{Node: v, Reason: "it lost the tiebreak at the arbiter"})
			}
		}
	})
	if err != nil {
		return err
	}
	text := map[race.Phase]string{race.Racing: "the other voter is unreachable; starting a tiebreak at the arbiter", race.Won: "this node won the tiebreak at the arbiter and continues alone"}[s.Phase]
	ha.Log.Warn(text, zap.Uint64("life", s.Incarnation))
	ha.Event("race."+string(s.Phase), text, map[string]any{"node": ha.Self().Node, "life": s.Incarnation})
	return nil
}

// follows reports whether the cluster has continued without this node's Raft log, and if so
// arranges for that log to be set aside. A node whose own partition is still running does not
// follow, because the operator who forced the other quorum declared this partition dead. In that
// case both partitions stop, and the node follows the incarnation that an operator creates
// afterward.
func (ha *Halves) follows(ctx context.Context, n voters.Later) bool {
	st := ha.Standing.Get()
	if n.Life <= st.Incarnation || st.Phase == race.Won {
		return false
	}
	if _, known := ha.Record(n.Node); !known && !n.Believed && !ha.KnowsNobody() {
		ha.Log.Warn("ignoring a newer cluster incarnation reported by a node that is not a member", zap.String("peer", n.Node))
		return false
	}
	other, theirs, lives, heard := ha.others(ctx, n)
	if ctx.Err() != nil {
		return false // the probes were interrupted
	}
	if !heard { // the report is repeated while the other partition runs
		ha.Log.Warn("a peer reports a newer cluster incarnation, but no node of that incarnation responds",
			zap.String("peer", n.Node), zap.Uint64("life", n.Life))
		return false
	}
	switch st.Half(lives).Meet(theirs) {
	case race.GoOn: // for example, because an operator has to choose
		return false
	case race.Part:
		ha.stop(other)
		return false
	case race.Follow:
	}
	err := ha.Standing.Decide(st.State, func(s *voters.Standing) {
		s.Phase, s.Next, s.Evict, s.Other, s.Since = race.Rejoin, n.Life, nil, nil, other.Since
		ha.Cluster().Read(func(v machines.View) {
			for iqn := range v.Storage.State().Targets {
				if !slices.Contains(s.Targets, iqn) {
					s.Targets = append(s.Targets, iqn)
				}
			}
		})
		slices.Sort(s.Targets)
	})
	if err != nil {
		ha.Log.Error("cannot record that this node's Raft log is obsolete", zap.Error(err))
		return false
	}
	ha.Log.Warn("the cluster continued without this node; moving the local Raft log aside and rejoining",
		zap.String("peer", n.Node), zap.Uint64("life", n.Life))
	ha.member.Reopen()
	return true
}

func (ha *Halves) setRaceWhy(why string) {
	ha.mu.Lock()
	defer ha.mu.Unlock()
	ha.mu.why = why
}

// coldStart checks at the arbiter whether this node, the only voter in its Raft log, is still
// allowed to run alone. If so, it has the member reopened for normal operation and returns true.
func (ha *Halves) coldStart(ctx context.Context, st *voters.Standing) bool {
	rec, err := ha.Votes.Ask(ctx, st.Arbiter, nil)
	id := ha.Self()
	switch {
	case err != nil:
		ha.setRaceWhy("cold start: the arbiter is unreachable, and the other node may have taken over the cluster")
	case rec.Cluster == id.Cluster && rec.Incarnation == st.Incarnation && (rec.Alone == id.Node || rec.Closed):
		ha.mu.Lock()
		ha.mu.cleared = true
		ha.mu.Unlock()
		ha.Log.Info("the arbiter confirmed that this node may continue alone", zap.Stringer("record", rec))
		ha.member.Reopen()
		return true
	default:
		ha.setRaceWhy("cold start: the arbiter's record (" + rec.String() + ") does not allow this node to continue alone")
	}
	return false
}
