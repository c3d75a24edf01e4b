package status

import (
	"cmp"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// LiveSessions returns the iSCSI sessions on the nodes that hold a lease. Only the leader knows them.
func (p *LeaseInput) LiveSessions() (out []api.Session) {
	for _, node := range slices.Sorted(maps.Keys(p.Leases)) {
		if l := p.Leases[node]; l.Left > 0 {
			out = append(out, l.Sessions...)
		}
	}
	return out
}

// WithSessions completes the uses that the cluster state records for a volume. It adds one use for
// each initiator that is logged in to the target of one of the LUNs.
func (p *LeaseInput) WithSessions(recorded storage.Uses) storage.Uses {
	writable := map[string]bool{} // by target
	for _, u := range recorded {
		if u.Kind == storage.UsedByLUN {
			writable[u.Target] = writable[u.Target] || !u.ReadOnly
		}
	}
	uses := slices.Clone(recorded)
	for _, s := range p.LiveSessions() {
		writes, exported := writable[s.Target]
		u := storage.Use{Kind: storage.UsedBySession, Name: s.Initiator, Target: s.Target, ReadOnly: !writes,
			Next: "log that host out; if it uses only other LUNs of the target, repeat the command with --force"}
		if exported && !slices.Contains(uses, u) {
			uses = append(uses, u)
		}
	}
	slices.SortStableFunc(uses, func(a, b storage.Use) int { return cmp.Compare(a.Kind, b.Kind) })
	return uses
}

// UsedBy returns the API form of the uses of a volume. A tenant sees only its own hosts and clones.
func UsedBy(p *View, who api.Principal, recorded storage.Uses) (out []api.VolumeUse) {
	for _, u := range p.WithSessions(recorded) {
		if who.Sees("") || who.Sees(tenantOf(p.Storage, u)) {
			out = append(out, api.VolumeUse{Kind: u.Kind.String(), Name: u.Name, Target: u.Target, ReadOnly: u.ReadOnly})
		}
	}
	return out
}

// tenantOf returns the tenant to which a user belongs, or "" if the user belongs to the cluster.
func tenantOf(s *storage.State, u storage.Use) string {
	if h := s.Hosts[u.Name]; h != nil && u.Kind == storage.UsedByHost {
		return h.Tenant
	}
	if v := s.VolumeByName(u.Name); v != nil && u.Kind == storage.UsedByClone {
		return v.Owner
	}
	return ""
}
