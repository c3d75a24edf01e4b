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

func (pa *Partitions) tiebreakConfig() race.Config {
	id := pa.Self()
	return race.Config{Cluster: id.Cluster, Me: id.Node, Patience: pa.Config.Times().TTL / 2}
}

// longestOldLease returns how long a lease can remain valid after the last proof of leadership, for
// which the old leader needed this node. An extended lease is recorded in the Raft log before it is
// granted, but this node may not have applied that entry yet, so unapplied entries are searched
// too.
func (pa *Partitions) longestOldLease() (time.Duration, error) {
	long := pa.rules.Patience(detect.Member{})
	for _, x := range pa.Active() {
		long = max(long, pa.rules.Patience(x))
	}
	es, err := pa.Raft.Ahead()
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
		long = max(long, pa.rules.Patience(detect.Member{Lease: x.Lease}))
	}
	return long, nil
}

// runTiebreaks runs this node's side of tiebreaks until ctx is canceled or the member must be
// reopened.
func (pa *Partitions) runTiebreaks(ctx context.Context) {
	st := pa.Standing.Get()
	r := race.New(pa.tiebreakConfig(), st.State)
	var shut env.Boot
	if st.Phase == race.Racing {
		// Raft was opened read-only. Leases from before the restart may still be valid.
		shut = pa.Clock.Now()
	}
	var answer *race.Record
	var leases time.Duration
	number := st.Number
	pause := pa.Config.Times().Heartbeat / 4
	ttl := pa.Config.Times().TTL
	for last := pa.Clock.Now(); ctx.Err() == nil; {
		select {
		case n := <-pa.newer:
			if pa.followLaterIncarnation(ctx, n) {
				return
			}
		default:
		}
		st = pa.Standing.Get()
		if st.Other != nil {
			_ = pa.Clock.Sleep(ctx, pause)
			continue
		}
		if n := pa.Standing.Later(); n != nil { // Raft was opened read-only because of this report
			pa.Standing.SetLater(nil)
			if !pa.followLaterIncarnation(ctx, *n) {
				pa.member.Reopen()
			}
			return
		}
		if pa.readOnly && st.Phase == race.Voting {
			if pa.coldStart(ctx, &st) {
				return
			}
			_ = pa.Clock.Sleep(ctx, pause)
			continue
		}
		voters := pa.Raft.Configuration().Voters()
		if shut != 0 && leases == 0 { // the log accepts no more entries
			var err error
			if leases, err = pa.longestOldLease(); err != nil {
				pa.Log.Error("cannot determine when the leases from before the tiebreak expire", zap.Error(err))
				_ = pa.Clock.Sleep(ctx, time.Second)
				continue
			}
		}
		// If this process was not scheduled in time, it cannot know whether the other voter was
		// silent.
		now := pa.Clock.Now()
		late := now.Sub(last) > pause+pa.rules.MaxDrift
		last = now
		// A clone gets no heartbeats, so it would win the arbitration against the healthy pair.
		in := race.Seen{Now: now, Shut: shut, Leases: leases, Touch: late || now.Sub(pa.Raft.Obeyed()) < ttl,
			Answer: answer, Quorate: pa.CaughtUp() && pa.LeaseLeft() > 0,
			Pair: st.Arbiter.Address != "" && len(voters) == 2 && slices.Contains(voters, pa.Self().Node) &&
				!pa.member.MayBeClone() && !pa.isEvicted()}
		if in.Quorate && st.Arbiter.Address != "" {
			number = pa.saveNumber(number)
		}
		in.Number = number
		if in.Pair && !in.Quorate {
			in.Delay, in.Touch = pa.tiebreakDelay(voters), in.Touch || pa.leadsTooSlowly(voters)
		}
		answer = nil
		was := r.State()
		act := r.Step(in)
		pa.setTiebreakStatus(act.Why)
		var err error
		switch {
		case act.Save != nil:
			err = pa.saveTiebreak(was, *act.Save, voters)
			if err == nil && act.Save.Phase == race.Won {
				pa.member.Reopen()
				return
			}
			if err != nil { // discard the state that could not be saved
				r = race.New(pa.tiebreakConfig(), pa.Standing.Get().State)
			}
		case act.Shut:
			if err = pa.Raft.Shut(); err == nil {
				shut = pa.Clock.Now()
				pa.Log.Warn("this node has withdrawn from Raft until the tiebreak is decided")
			}
		case act.Read:
			if answer, err = pa.Votes.Ask(ctx, st.Arbiter, nil); err == nil {
				last = pa.Clock.Now() // a slow arbiter is not a pause of this process
			}
		case act.Swap != nil:
			answer, err = pa.Votes.Ask(ctx, st.Arbiter, act.Swap)
			pa.Log.Warn("tiebreak claim sent to the arbiter", zap.Stringer("claim", act.Swap.New),
				zap.Bool("answered", err == nil))
		default:
			_ = pa.Clock.Sleep(ctx, pause)
		}
		if err != nil && ctx.Err() == nil {
			pa.Log.Warn("tiebreak step failed; retrying", zap.String("phase", string(st.Phase)), zap.Error(err))
			_ = pa.Clock.Sleep(ctx, pause)
		}
	}
}

// saveNumber returns this node's number in the cluster state, which must be current, and saves it if
// it differs from was. After a restart without quorum, the state may lack this node or have its predecessor.
func (pa *Partitions) saveNumber(was int) int {
	rec, known := pa.Record(pa.Self().Node)
	if !known || rec.Index == was {
		return was
	}
	if err := pa.Standing.Update(func(s *voters.QuorumState) { s.Number = rec.Index }); err != nil {
		pa.Log.Error("cannot save the node number for tiebreaks", zap.Error(err))
	}
	return rec.Index
}

// isEvicted reports whether this node knows that it is not a member. If it won a tiebreak, it would
// evict the only node that can serve.
func (pa *Partitions) isEvicted() bool {
	rec, known := pa.Record(pa.Self().Node)
	return known && !rec.Active()
}

// saveTiebreak saves the transition of the tiebreak from state was to state s.
func (pa *Partitions) saveTiebreak(was, s race.State, voterIDs []string) error {
	err := pa.Standing.Decide(was, func(st *voters.QuorumState) {
		st.State = s
		if s.Phase != race.Won {
			return
		}
		st.Evict, st.Since, st.Rollback = nil, time.Time{}, api.RollbackOptions{}
		for _, v := range voterIDs {
			if v != pa.Self().Node {
				st.Evict = append(st.Evict, voters.PendingEviction{Node: v, Reason: "it lost the tiebreak at the arbiter"})
			}
		}
	})
	if err != nil {
		return err
	}
	text := map[race.Phase]string{race.Racing: "the other voter is unreachable; starting a tiebreak at the arbiter",
		race.Won: "this node won the tiebreak at the arbiter and continues alone"}[s.Phase]
	pa.Log.Warn(text, zap.Uint64("life", s.Incarnation))
	pa.Event("race."+string(s.Phase), text, map[string]any{"node": pa.Self().Node, "life": s.Incarnation})
	return nil
}

// followLaterIncarnation reports whether the cluster has continued without this node's Raft log,
// and if so arranges for that log to be set aside. A node whose own partition is still running does
// not follow, because the operator who forced the other quorum declared this partition dead. In
// that case both partitions stop, and the node follows the incarnation that an operator creates
// afterward.
func (pa *Partitions) followLaterIncarnation(ctx context.Context, n voters.LaterIncarnation) bool {
	st := pa.Standing.Get()
	if n.Life <= st.Incarnation || st.Phase == race.Won {
		return false
	}
	if _, known := pa.Record(n.Node); !known && !n.Believed && !pa.StateIsEmpty() {
		pa.Log.Warn("ignoring a newer cluster incarnation reported by a node that is not a member", zap.String("peer", n.Node))
		return false
	}
	other, theirs, lives, heard := pa.examinePartitions(ctx, n)
	if ctx.Err() != nil {
		return false // the probes were interrupted
	}
	if !heard { // the report is repeated while the other partition runs
		pa.Log.Warn("a peer reports a newer cluster incarnation, but no node of that incarnation responds",
			zap.String("peer", n.Node), zap.Uint64("life", n.Life))
		return false
	}
	switch st.Partition(lives).Meet(theirs) {
	case race.GoOn: // for example, because an operator has to choose
		return false
	case race.Part:
		pa.suspend(other)
		return false
	case race.Follow:
	}
	err := pa.Standing.Decide(st.State, func(s *voters.QuorumState) {
		s.Phase, s.Next, s.Evict, s.Other, s.Since = race.Rejoin, n.Life, nil, nil, other.Since
		pa.Cluster().Read(func(v machines.View) {
			for iqn := range v.Storage.State().Targets {
				if !slices.Contains(s.Targets, iqn) {
					s.Targets = append(s.Targets, iqn)
				}
			}
		})
		slices.Sort(s.Targets)
	})
	if err != nil {
		pa.Log.Error("cannot record that this node's Raft log is obsolete", zap.Error(err))
		return false
	}
	pa.Log.Warn("the cluster continued without this node; moving the local Raft log aside and rejoining",
		zap.String("peer", n.Node), zap.Uint64("life", n.Life))
	pa.member.Reopen()
	return true
}

func (pa *Partitions) setTiebreakStatus(why string) {
	pa.mu.Lock()
	defer pa.mu.Unlock()
	pa.mu.why = why
}

// coldStart checks at the arbiter whether this node, the only voter in its Raft log, is still
// allowed to run alone. If so, it has the member reopened for normal operation and returns true.
func (pa *Partitions) coldStart(ctx context.Context, st *voters.QuorumState) bool {
	rec, err := pa.Votes.Ask(ctx, st.Arbiter, nil)
	id := pa.Self()
	switch {
	case err != nil:
		pa.setTiebreakStatus("cold start: the arbiter is unreachable, and the other node may have taken over the cluster")
	case rec.Cluster == id.Cluster && rec.Incarnation == st.Incarnation &&
		(rec.NamesOnly(race.Voter(id.Node, st.Number)) || rec.Closed):
		pa.mu.Lock()
		pa.mu.cleared = true
		pa.mu.Unlock()
		pa.Log.Info("the arbiter confirmed that this node may continue alone", zap.Stringer("record", rec))
		pa.member.Reopen()
		return true
	default:
		pa.setTiebreakStatus("cold start: the arbiter's record (" + rec.String() +
			") does not allow this node to continue alone")
	}
	return false
}
