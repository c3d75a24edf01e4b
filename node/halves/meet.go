package halves

import (
	"context"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/node/quorum"
	"github.com/blockhouse-san/blockhouse/node/status"
)

// A quorum by force rests on a person's word that the lost nodes are off. Where a majority of
// them goes on all the same there are two clusters, each with a quorum, the same volumes and
// a history of its own. Nothing can prevent that while they do not reach each other. As soon
// as they do, both stop until a person has chosen: a host that has paths to both would
// otherwise write here and read there.

// formerEvery is the number of rounds of LookAround after which removed machines are asked.
const formerEvery = 4

// LookAround asks other nodes whether they continue another history. Every node asks the nodes that
// are out of this history. The leader also asks all members, and they ask the leader, so that all
// of them stop when one has met another history.
func (ha *Halves) LookAround(ctx context.Context) {
	defer ha.Probe.Close()
	every := ha.Config.Times().TTL / 2
	for round := 0; ha.Clock.Sleep(ctx, every) == nil; round++ {
		lead, us := ha.Leader()
		all := us || lead.Name == "" || ha.Apart()
		ask := ha.callers()
		for _, p := range ha.Peers() {
			if rec, _ := ha.Record(p.Name); all || !rec.Active() || p.Name == lead.Name {
				ask = append(ask, p)
			}
		}
		for _, p := range ha.formerSigners() {
			if round%formerEvery == 0 || ha.suspects(p.Name) {
				ask = append(ask, p)
			}
		}

		actx, cancel := context.WithTimeout(ctx, 2*every)
		answers := ha.histories(actx, ask)
		cancel()
		ha.lives.Only(slices.Collect(maps.Keys(answers)))
		for node, a := range answers {
			if a.NewKeys {
				ha.meetNewKeys(node, a.Log)
			} else {
				ha.meet(node, a.Log)
			}
		}
	}
}

// suspects reports whether the last answer of a node showed a quorum in another history.
func (ha *Halves) suspects(node string) bool {
	return slices.ContainsFunc(ha.lives.List(ha.Clock.Now(), 0), func(l status.Lasting) bool { return l.Name == node })
}

// meetNewKeys handles the answer of a node whose keys replaced those of this node. This node cannot
// rejoin such a history, and that history does not believe this node, so only this side stops
// (SAFETY §6.14). A node that was merely left out of a rotation has no lease and need not stop.
func (ha *Halves) meetNewKeys(node string, s quorum.Log) {
	life := ha.Standing.Get().Incarnation
	rival := s.Quorate && (s.Life != life || ha.LeaseLeft() > 0)
	if ha.goesOn(node, rival) || s.Index > 0 && s.Life > life {
		other := s.Half(node, ha.Clock.Wall())
		other.NewKeys = true
		ha.stop(other)
	}
}

// splitInOneLife reports whether a node has a quorum in this incarnation of the cluster without this
// node, while this node has one without it. Two nodes that each won at an arbiter look like that.
func (ha *Halves) splitInOneLife(node string, s quorum.Log) bool {
	rec, _ := ha.Record(node)
	return ha.goesOn(node, s.Quorate && ha.LeaseLeft() > 0 && !rec.Active() &&
		len(s.Members) > 0 && !slices.Contains(s.Members, ha.Self().Node))
}

// meet judges what another node says of its log.
func (ha *Halves) meet(node string, s quorum.Log) {
	st := ha.Standing.Get()
	if s.Life < st.Incarnation && !ha.goesOn(node, s.Quorate) {
		s.Quorate = false
	}
	switch own := st.Half(ha.LeaseLeft() > 0); {
	case st.Other != nil && s.Life == st.Other.Life:
		// The first answer may have come from one that was starting and knew little.
		if now := s.Half(node, st.Other.Met); s.Index > st.Other.Index {
			ha.noteOther(&now)
		}
	case s.Life > st.Incarnation:
		ha.Newer.send(quorum.Later{Node: node, Life: s.Life, Believed: true}) // follows decides
	case s.Life == st.Incarnation && (s.Other != nil && s.Other.Life == s.Life && slices.Contains(s.Other.Members, ha.Self().Node) ||
		ha.splitInOneLife(node, s)):
		ha.stop(s.Half(node, ha.Clock.Wall()))
	case own.Meet(s.Race()) != race.Part:
	case s.Life == st.Incarnation:
		ha.stop(*s.Other)
	default:
		ha.stop(s.Half(node, ha.Clock.Wall()))
	}
}

// A lease that still runs does not prove that a cluster has a quorum. A virtual machine that
// stood still may have a clock that stood still, too: it wakes up with a lease that ended long
// ago, when the others have gone on without it. So a half lives only if leases are renewed.

// goesOn tells whether a node of an earlier incarnation has said for longer than a lease runs
// that it has a quorum.
func (ha *Halves) goesOn(node string, quorate bool) bool {
	if !quorate {
		ha.lives.Good(node)
		return false
	}
	now := ha.Clock.Now()
	ha.lives.Bad(node, "", now)
	return slices.ContainsFunc(ha.lives.List(now, ha.Rules.Patience(detect.Member{})),
		func(l status.Lasting) bool { return l.Name == node })
}

// renews tells whether this node is granted a lease that it asks for from now on. It waits
// until the one that it has is over.
func (ha *Halves) renews(ctx context.Context) bool {
	begun := ha.Clock.Now()
	for ha.LeaseLeft() > 0 {
		if ha.Asked() >= begun {
			return true
		}
		if ha.Clock.Sleep(ctx, ha.Config.Times().Renew/4) != nil {
			return false
		}
	}
	return false
}

// others looks at both clusters before this node leaves its own for the one that n speaks of:
// what that one is, and whether its own lives. heard is false where that cluster does not say
// since when it is there: this node may have gone on beside it.
func (ha *Halves) others(ctx context.Context, n quorum.Later) (other quorum.Half, theirs race.Half, lives, heard bool) {
	other, theirs = quorum.Half{Node: n.Node, Life: n.Life, Met: ha.Clock.Wall().UTC()}, race.Half{Life: n.Life}
	st := ha.Standing.Get()
	if st.Phase != race.Voting || st.Other != nil {
		return other, theirs, false, true // it takes no part in its log
	}
	renews := ha.renews(ctx)
	ctx, cancel := context.WithTimeout(ctx, ha.Config.Times().TTL)
	defer cancel()
	logs := map[string]quorum.Log{}
	for node, a := range ha.histories(ctx, ha.everyone()) {
		if !a.NewKeys {
			logs[node] = a.Log
		}
	}
	var since time.Time
	for node, s := range logs {
		// A node without a log may be one whose restore was interrupted. It has nothing to follow.
		if s.Life != n.Life || s.Index == 0 && !s.Quorate {
			continue
		}
		if node == n.Node || !heard {
			other, theirs = s.Half(node, ha.Clock.Wall()), s.Race()
		}
		if heard = true; s.Since.After(since) { // who has joined it since does not know
			since = s.Since
		}
	}
	other.Since = since
	if ha.wentOn(st.Incarnation, other.Since) {
		return other, theirs, true, heard
	}
	if ha.ReadOnly {
		return other, theirs, false, heard
	}
	led := ha.Leased() // this process has seen a quorum
	voters := ha.Raft.Configuration().Voters()
	up := 0
	for _, v := range voters {
		s, ok := logs[v]
		ours := ok && s.Life == st.Incarnation
		lives = lives || ours && s.Other != nil // it has stopped because ours lived
		if v == ha.Self().Node || ours && !s.Racing {
			up++
		}
	}
	// Between two leaders there is no lease.
	return other, theirs, lives || renews || led && up > len(voters)/2, heard
}

// stop ends the service of this node's half of the cluster: nothing is served any more, and its
// log takes no entry, until a person has chosen which half stays.
func (ha *Halves) stop(other quorum.Half) {
	if was := ha.Shut(); was { // the gates first
		return
	}
	ha.Log.Error("this cluster is in two halves, which both went on: nothing is served until a person has chosen one",
		zap.Stringer("other", other), zap.Uint64("life", ha.Life()), zap.String("next", "clusteradm status"))
	ha.Event("cluster.apart", "another half of this cluster went on by itself ("+other.String()+"): both stop",
		map[string]any{"node": other.Node, "life": other.Life})
	ha.noteOther(&other)
	if err := ha.Raft.Shut(); err != nil {
		ha.Log.Error("cannot shut the log", zap.Error(err))
	}
}

func (ha *Halves) noteOther(other *quorum.Half) {
	if err := ha.Standing.Update(func(s *quorum.Standing) { s.Other = other }); err != nil {
		ha.Log.Error("cannot write down that there are two clusters", zap.Error(err))
	}
}
