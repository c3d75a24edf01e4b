package quorum

import (
	"context"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// A forced quorum relies on an operator's confirmation that the lost nodes are powered off. If a
// majority of them keeps running anyway, the result is split brain: two clusters with the same
// volumes, each with its own quorum and history. Nothing can prevent this while the partitions
// cannot reach each other. As soon as they can, both stop until an operator has chosen one.
// Otherwise a host with paths to both would write to one partition and read from the other.

// formerEvery is the interval, in rounds of detectSplitBrain, at which removed nodes are probed.
const formerEvery = 4

// detectSplitBrain detects split brain by periodically probing other nodes for their history. Every
// node probes the nodes that are not active members of this history. In addition, the leader probes
// all members and the members probe the leader, so that all of them stop when one has detected
// another history.
func (pa *Partitions) detectSplitBrain(ctx context.Context) {
	defer pa.probe.Close()
	every := pa.Config.Times().TTL / 2
	for round := 0; pa.Clock.Sleep(ctx, every) == nil; round++ {
		lead, us := pa.Leader()
		all := us || lead.Name == "" || pa.member.Suspended()
		ask := pa.callers()
		for _, p := range pa.Peers() {
			if rec, _ := pa.Record(p.Name); all || !rec.Active() || p.Name == lead.Name {
				ask = append(ask, p)
			}
		}
		for _, p := range pa.formerSigners() {
			if round%formerEvery == 0 || pa.suspects(p.Name) {
				ask = append(ask, p)
			}
		}

		actx, cancel := context.WithTimeout(ctx, 2*every)
		answers := pa.histories(actx, ask)
		cancel()
		pa.rivalQuorums.Retain(slices.Collect(maps.Keys(answers)))
		for node, a := range answers {
			if a.NewKeys {
				pa.compareNewKeys(node, a.LogReport)
			} else {
				pa.compareHistory(node, a.LogReport)
			}
		}
	}
}

// suspects reports whether the last answer of a node showed a quorum in another history.
func (pa *Partitions) suspects(node string) bool {
	return slices.ContainsFunc(pa.rivalQuorums.List(pa.Clock.Now(), 0), func(l status.Failure) bool { return l.Name == node })
}

// compareNewKeys handles the answer of a node whose keys have replaced those of this node. This
// node cannot rejoin such a history, and that history does not trust this node, so only this side
// stops (SAFETY §6.14). A node that merely missed a key rotation has no lease and does not need to
// stop.
func (pa *Partitions) compareNewKeys(node string, s voters.LogReport) {
	life := pa.Standing.Get().Incarnation
	rival := s.Quorate && (s.Life != life || pa.LeaseLeft() > 0)
	if pa.keepsQuorum(node, rival) || s.Index > 0 && s.Life > life {
		other := s.Partition(node, pa.Clock.Wall())
		other.NewKeys = true
		pa.suspend(other)
	}
}

// splitInSameIncarnation reports whether node and this node each have a quorum without the other in
// the same cluster incarnation. This happens if both have won a tiebreak at an arbiter.
func (pa *Partitions) splitInSameIncarnation(node string, s voters.LogReport) bool {
	rec, _ := pa.Record(node)
	return pa.keepsQuorum(node, s.Quorate && pa.LeaseLeft() > 0 && !rec.Active() &&
		len(s.Members) > 0 && !slices.Contains(s.Members, pa.Self().Node))
}

// compareHistory compares another node's report of its history with this node's state, and acts on
// the result.
func (pa *Partitions) compareHistory(node string, s voters.LogReport) {
	st := pa.Standing.Get()
	if s.Life < st.Incarnation && !pa.keepsQuorum(node, s.Quorate) {
		s.Quorate = false
	}
	switch own := st.Partition(pa.LeaseLeft() > 0); {
	case st.Other != nil && s.Life == st.Other.Life:
		// The first answer may have come from a node that was still starting and had incomplete
		// state.
		now := s.Partition(node, st.Other.Met)
		if s.Index > st.Other.Index ||
			node == st.Other.Node && s.Written.After(st.Other.Written) {
			pa.noteOther(&now)
		}
	case s.Life > st.Incarnation:
		pa.newer.send(voters.LaterIncarnation{Node: node, Life: s.Life, Believed: true}) // followLaterIncarnation decides
	case s.Life == st.Incarnation &&
		(s.Other != nil && s.Other.Life == s.Life && slices.Contains(s.Other.Members, pa.Self().Node) ||
			pa.splitInSameIncarnation(node, s)):
		pa.suspend(s.Partition(node, pa.Clock.Wall()))
	case own.Meet(s.Race()) != race.Part:
	case s.Life == st.Incarnation:
		pa.suspend(*s.Other)
	default:
		pa.suspend(s.Partition(node, pa.Clock.Wall()))
	}
}

// An unexpired lease does not prove that a cluster has a quorum. The clock of a paused virtual
// machine may be paused too. The machine then resumes with a lease that really expired long ago,
// after the other nodes have continued without it. So a partition counts as running only if its
// leases are being renewed.

// keepsQuorum records whether a node of another history reports a quorum. It returns true once the
// node has done so for longer than a lease can last.
func (pa *Partitions) keepsQuorum(node string, quorate bool) bool {
	if !quorate {
		pa.rivalQuorums.Clear(node)
		return false
	}
	now := pa.Clock.Now()
	pa.rivalQuorums.Fail(node, "", now)
	return slices.ContainsFunc(pa.rivalQuorums.List(now, pa.rules.Patience(detect.Member{})),
		func(l status.Failure) bool { return l.Name == node })
}

// renews reports whether this node is granted a lease that was requested after the call began. It
// waits at most until the current lease expires.
func (pa *Partitions) renews(ctx context.Context) bool {
	begun := pa.Clock.Now()
	for pa.LeaseLeft() > 0 {
		if pa.member.LeaseRequestedAt() >= begun {
			return true
		}
		if pa.Clock.Sleep(ctx, pa.Config.Times().Renew/4) != nil {
			return false
		}
	}
	return false
}

// examinePartitions examines both partitions before this node leaves its own for the one that n
// reports. other and theirs describe that partition, and lives reports whether this node's own
// partition is running. heard is false if the other partition does not report since when it exists.
// In that case this node may have kept running concurrently with it.
func (pa *Partitions) examinePartitions(ctx context.Context, n voters.LaterIncarnation) (other voters.Partition, theirs race.Half,
	lives, heard bool) {
	other, theirs = voters.Partition{Node: n.Node, Life: n.Life, Met: pa.Clock.Wall().UTC()}, race.Half{Life: n.Life}
	st := pa.Standing.Get()
	if st.Phase != race.Voting || st.Other != nil {
		return other, theirs, false, true // this node no longer participates in its Raft log
	}
	renews := pa.renews(ctx)
	ctx, cancel := context.WithTimeout(ctx, pa.Config.Times().TTL)
	defer cancel()
	logs := map[string]voters.LogReport{}
	for node, a := range pa.histories(ctx, pa.allKnownNodes()) {
		if !a.NewKeys {
			logs[node] = a.LogReport
		}
	}
	var since time.Time
	for node, s := range logs {
		// A node without a log may have been interrupted during a restore. It offers no history to
		// follow.
		if s.Life != n.Life || s.Index == 0 && !s.Quorate {
			continue
		}
		if node == n.Node || !heard {
			other, theirs = s.Partition(node, pa.Clock.Wall()), s.Race()
		}
		heard = true
		if s.Since.After(since) { // a node that joined later does not know the time
			since = s.Since
		}
	}
	other.Since = since
	if pa.heldLeaseAfter(st.Incarnation, other.Since) {
		return other, theirs, true, heard
	}
	if pa.readOnly {
		return other, theirs, false, heard
	}
	led := pa.member.HasHeldLease() // this process has seen a quorum
	voters := pa.Raft.Configuration().Voters()
	up := 0
	for _, v := range voters {
		s, ok := logs[v]
		ours := ok && s.Life == st.Incarnation
		lives = lives || ours && s.Other != nil // that node has stopped because our partition was running
		if v == pa.Self().Node || ours && !s.Racing {
			up++
		}
	}
	// A missing lease is not conclusive, because no leases are granted during an election.
	return other, theirs, lives || renews || led && up > len(voters)/2, heard
}

// suspend suspends this node's partition after a split brain was detected. The node serves no I/O
// and its Raft log accepts no entries until an operator has chosen which partition survives.
func (pa *Partitions) suspend(other voters.Partition) {
	if was := pa.member.Suspend(); was { // close the gates first
		return
	}
	pa.Log.Error("split brain detected: both partitions kept running; I/O is suspended until an operator chooses one",
		zap.Stringer("other", other), zap.Uint64("life", pa.Life()), zap.String("next", "clusteradm status"))
	pa.Event("cluster.apart", "split brain: another partition of this cluster kept running ("+other.String()+
		"); I/O is suspended in this partition",
		map[string]any{"node": other.Node, "life": other.Life})
	pa.noteOther(&other)
	if err := pa.Raft.Shut(); err != nil {
		pa.Log.Error("cannot make the Raft log read-only", zap.Error(err))
	}
}

func (pa *Partitions) noteOther(other *voters.Partition) {
	if err := pa.Standing.Update(func(s *voters.QuorumState) { s.Other = other }); err != nil {
		pa.Log.Error("cannot record the split brain on disk", zap.Error(err))
	}
}
