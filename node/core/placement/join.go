package placement

import (
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// An address follows the majority of its volumes. Volumes that join a group, but cannot be served on
// one node with it, could therefore take the address from the group's hosts (SAFETY §12.6).

// RefuseLUN returns an error if a LUN for v in a target would leave a group without a node that can
// serve all of its volumes. v need not be recorded yet. It uses only p.Storage and, unless they are nil, p.Leases.
func RefuseLUN(p *status.ReplicaInput, iqn string, v *storage.Volume) error {
	addresses := p.Storage.AddressesOf(iqn)
	if len(addresses) == 0 {
		return nil
	}
	return refuseJoin(p, addresses, []*storage.Volume{v}, "export volume "+v.Name+" in target "+iqn)
}

// RefuseAddresses is like RefuseLUN for a target whose floating addresses are to be replaced.
func RefuseAddresses(p *status.ReplicaInput, iqn string, addresses []string) error {
	st := p.Storage
	t, bound := st.Targets[iqn], st.AddressesOf(iqn)
	if t == nil || !slices.ContainsFunc(addresses, func(ip string) bool { return !slices.Contains(bound, ip) }) {
		return nil
	}
	others := *st
	others.Addresses = maps.Clone(st.Addresses)
	for _, ip := range bound {
		a := *st.Addresses[ip]
		a.Targets = slices.DeleteFunc(slices.Clone(a.Targets), func(name string) bool { return name == iqn })
		others.Addresses[ip] = &a
	}
	var joining []*storage.Volume
	for _, n := range t.Numbers() {
		joining = append(joining, st.Volumes[t.LUNs[n].Volume])
	}
	return refuseJoin(status.NewReplicaInput(p.Leases, &others), addresses, joining,
		"give target "+iqn+" the address "+strings.Join(addresses, ","))
}

// refuseJoin checks the merger of some volumes with the groups that have one of them or one of the addresses.
func refuseJoin(p *status.ReplicaInput, addresses []string, joining []*storage.Volume, operation string) error {
	if p.Leases != nil { // a group that a clone splits for now still needs its common node afterwards
		if err := refuseJoin(status.NewReplicaInput(nil, p.Storage), addresses, joining, operation); err != nil {
			return err
		}
	}
	possible := func(v *storage.Volume) []string { return possiblePrimaries(p, v) }
	st, all := p.Storage, slices.Clone(joining)
	var intact *group // a group that has a common node now
	for _, record := range st.Groups() {
		g := &group{Group: record, volumes: volumesOf(st, &record)}
		if !slices.ContainsFunc(addresses, func(ip string) bool { return slices.Contains(g.Addresses, ip) }) &&
			!slices.ContainsFunc(joining, func(v *storage.Volume) bool { return slices.Contains(g.Volumes, v.Config.UUID) }) {
			continue
		}
		all = append(all, g.volumes...)
		if intact == nil && len(commonNodes(g.volumes, possible)) > 0 {
			intact = g
		}
	}
	if intact == nil || len(commonNodes(all, possible)) > 0 {
		return nil
	}
	nodes := commonNodes(intact.volumes, possible)
	v := all[slices.IndexFunc(all, func(v *storage.Volume) bool { return !v.Reaches() && !slices.Contains(possible(v), nodes[0]) })]
	why := "has no in-sync replica on " + nodes[0]
	_, next := replicaAdvice(v, nodes[0], intact)
	switch {
	case st.Volumes[v.Config.UUID] == nil:
		next = "create the volume on " + strings.Join(nodes, " or ") + ", or export it through another target"
	case isUnreadableOn(p, v, nodes[0]):
		why, next = "cannot finish copying its source there, because the source is not available", "clusteradm status"
	case v.Config.InSync(nodes[0]):
		why, next = "is pinned to "+v.Config.Preferred, advice.Run("volume handover %s --to %s", v.Name, v.Config.Primary)
	}
	return api.Errorf(api.CodeRefused, next, "cannot %s: the volumes behind %s must share a primary, which can be %s, but volume %s %s",
		operation, intact.Addresses[0], strings.Join(nodes, " or "), v.Name, why)
}

// possiblePrimaries returns the nodes to which the leader can move a volume.
func possiblePrimaries(p *status.ReplicaInput, v *storage.Volume) []string {
	if v.Stay && v.Config.InSync(v.Config.Preferred) {
		return []string{v.Config.Preferred}
	}
	return slices.DeleteFunc(slices.Clone(v.Config.ISR), func(node string) bool { return isUnreadableOn(p, v, node) })
}

func volumesOf(st *storage.State, g *storage.Group) (out []*storage.Volume) {
	for _, id := range g.Volumes {
		out = append(out, st.Volumes[id])
	}
	return out
}

// FailoverWarning returns a warning if a volume is the only one that ties its group to one node, or "".
func FailoverWarning(st *storage.State, uuid string) string {
	for _, g := range st.Groups() {
		if !slices.Contains(g.Volumes, uuid) {
			continue
		}
		v := st.Volumes[uuid]
		others := slices.DeleteFunc(volumesOf(st, &g), func(x *storage.Volume) bool { return x == v })
		nodes := commonNodes(others, func(x *storage.Volume) []string { return x.Config.Members() })
		absent := slices.DeleteFunc(slices.Clone(nodes), v.Shown)
		if len(absent) > 0 && len(nodes)-len(absent) == 1 {
			return "volume " + v.Name + " cannot fail over with the other volumes behind " + g.Addresses[0] +
				", because it has no replica on " + strings.Join(absent, " or ") + "; run clusteradm status"
		}
	}
	return ""
}

// RefuseReplacement returns an error if the floating address of a target could not reach v in place of the volume with
// the UUID old.
func RefuseReplacement(s *storage.State, old string, v *storage.Volume) error {
	for _, l := range s.LUNsOf(old) {
		// The original may have lost its nodes, and then only the other volumes of the target matter.
		others := s.Clone()
		delete(others.Targets[l.Target].LUNs, l.Number)
		if err := RefuseLUN(status.NewReplicaInput(nil, others), l.Target, v); err != nil {
			return err
		}
	}
	return nil
}
