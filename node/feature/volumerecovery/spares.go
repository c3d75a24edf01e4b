package volumerecovery

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// A *spare copy* is a replica, or the set of replicas, that no live volume uses. This file is the only place that
// knows the reasons for which such data exists.

const spareKind = "spare copy"

// spare is a spare copy. From is the UUID that it has, or will have, as a volume of its own.
type spare struct {
	api.RecoverySource
	// of is the live volume that the copy can continue, or nil.
	of   *storage.Volume
	size int64
	// plain is set if the copy is known to be unencrypted.
	plain bool
}

func isRecorded(s *storage.State, id string) bool {
	return s.Volumes[id] != nil || s.Deleted[id] != nil || s.Gone[id] != nil
}

// name returns the name of the volume, or its UUID if the files record no name.
func (l *Lost) name() string { return cmp.Or(l.Name, l.UUID) }

// liveVolume returns the volume that has the identity of the volume with the given UUID now, or else the volume with
// the given name. It returns nil if there is none.
func liveVolume(s *storage.State, id, name string) *storage.Volume {
	for range len(s.Volumes) + len(s.Deleted) { // an exchange can be undone, so the replacements may form a circle
		v := cmp.Or(s.Volumes[id], s.Deleted[id])
		if v == nil || !v.IsReplaced() {
			break
		}
		id = v.Replaced.By
	}
	for _, v := range []*storage.Volume{s.Volumes[id], s.VolumeByIdentity(id), s.VolumeByName(name)} {
		if v != nil && !v.IsHidden() && !v.IsReplaced() {
			return v
		}
	}
	return nil
}

// temporaryName returns the name that a spare copy has between its adoption and its exchange with a volume.
func temporaryName(of *storage.Volume, id string) string {
	return strings.TrimPrefix(of.Owner+".recovering-"+id, ".")
}

// spareCopies returns the spare copies on the nodes that respond, beginning with the newest, and the other nodes.
func (m *Recovery) spareCopies(ctx context.Context) (all []spare, silent []string) {
	strays, silent := m.allStrays(ctx)
	s := m.Storage()
	add := func(of *storage.Volume, size int64, plain bool, x api.RecoverySource) {
		x.Kind, x.Step = spareKind, cmp.Or(x.Step, x.CopyStep)
		if of != nil && x.Step != api.StepPromote {
			x.Volume, x.Step = of.Name, api.StepExchange
		}
		if x.Obstacle != "" {
			x.Step, x.CopyStep = "", ""
		}
		all = append(all, spare{x, of, size, plain})
	}
	for id, v := range s.Deleted {
		x := api.RecoverySource{From: id, Volume: v.Name, Nodes: v.Config.Members(), Time: v.Kept.At, CopyStep: api.StepUndelete,
			Origin: "it was deleted", Obstacle: status.DeletionCause(v, m.isMember)}
		if v.IsReplaced() { // its data is from before the replacement, whose time is not recorded
			x.Time, x.Origin = time.Time{}, "a recovery had replaced it, and it was then deleted"
		}
		if !v.Kept.Until.IsZero() {
			x.Origin += ", and is erased at " + v.Kept.Until.Format(time.RFC3339)
		}
		add(liveVolume(s, id, v.Name), v.Config.Size, !v.Encrypted, x)
	}
	for id, v := range s.Volumes {
		x := api.RecoverySource{From: id, Volume: v.Name, Nodes: v.Config.Members()}
		switch of := liveVolume(s, id, ""); {
		case v.IsHidden():
			x.Volume, x.Origin, x.CopyStep = v.DeletedName, "its tenant has deleted it", api.StepUndelete
			add(liveVolume(s, id, v.DeletedName), v.Config.Size, !v.Encrypted, x)
		case v.IsReplaced() && of != nil:
			x.Origin = "a recovery has replaced it, and it is kept as volume " + v.Name
			add(of, v.Config.Size, !v.Encrypted, x)
		}
	}
	aside := m.setAsideReplicas(ctx)
	for _, l := range aside {
		x := api.RecoverySource{From: l.UUID, Volume: l.Name, Nodes: l.Replicas, CopyStep: api.StepAdopt,
			Origin: "it was set aside at " + l.SetAside.Time.Format(time.RFC3339) + " after " + l.SetAside.Reason,
			Lacks:  "all writes since the volume continued without it"}
		if l.SetAside.Partial {
			x.Lacks = "a part of an interrupted resync, so it mixes old and new blocks"
		}
		add(liveVolume(s, l.SetAside.VolumeUUID, l.Name), l.Size, false, x)
	}
	for _, l := range lostVolumes(strays) {
		if isRecorded(s, l.UUID) || slices.ContainsFunc(aside, func(x api.LostVolume) bool { return x.UUID == l.UUID }) {
			continue // a failed adoption leaves a set-aside replica in both lists
		}
		x := api.RecoverySource{From: l.UUID, Volume: l.name(), Nodes: l.Replicas, Time: l.Newest.Written, CopyStep: api.StepAdopt,
			Origin: "the cluster state has no record of it"}
		if len(l.Replicas) == 0 {
			x.Obstacle = l.Cause
		}
		add(liveVolume(s, cmp.Or(l.Newest.Label.Identity.UUID, l.UUID), l.Name), l.Size, !l.Newest.Label.Encrypted, x)
	}
	leases := m.Table.Leases()
	for _, node := range slices.Sorted(maps.Keys(leases)) {
		for _, id := range status.SetAsideReportOf(leases[node]).Unlisted {
			if v := s.Volumes[id]; v != nil && leases[node].Left > 0 {
				add(v, v.Config.Size, !v.Encrypted, api.RecoverySource{From: node, Volume: v.Name, Nodes: []string{node}, Step: api.StepPromote,
					Origin: "the record of its volume does not list it"})
			}
		}
	}
	slices.SortFunc(all, func(a, b spare) int { return cmp.Or(b.Time.Compare(a.Time), strings.Compare(a.From, b.From)) })
	return all, silent
}

func (m *Recovery) isMember(node string) bool {
	r, _ := m.Record(node)
	return r.Active()
}

func (m *Recovery) listSpareCopies(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.RecoverySource], error) {
	all, _ := m.spareCopies(ctx) // status reports a node that does not respond
	out := make([]api.RecoverySource, len(all))
	for i := range all {
		out[i] = all[i].RecoverySource
	}
	p := m.View(ctx)
	return httpapi.List("RecoverySourceList", api.Status{Stale: p.Stale, Index: p.Index}, out), nil
}

// setAsideInsteadOf returns the UUID of the newest complete replica of v that node has set aside, if v is down and the
// node has no other data of it. Otherwise it returns "".
func (m *Recovery) setAsideInsteadOf(ctx context.Context, v *storage.Volume, node string) string {
	a := m.catalog.Assess(v)
	if a.WasComplete(node) || len(a.States().Dead) < len(v.Config.ISR) || m.Format() < clusterformat.Recovery {
		return ""
	}
	found := slices.DeleteFunc(m.setAsideReplicas(ctx), func(l api.LostVolume) bool {
		return l.SetAside.VolumeUUID != v.Config.UUID || l.Replicas[0] != node || l.SetAside.Partial
	})
	if len(found) == 0 {
		return ""
	}
	return found[len(found)-1].UUID
}

// silentWarning returns the warning about nodes that did not respond, or "".
func silentWarning(nodes []string) string {
	if len(nodes) == 0 {
		return ""
	}
	return fmt.Sprintf("%s did not respond, and may have further sources", strings.Join(nodes, " and "))
}
