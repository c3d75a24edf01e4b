package status

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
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

// silentHosts returns the hosts that have no session at a target, and whose last one ended because they stopped
// responding. Such a host may only have lost its link, and continues with its cache when the link returns.
func (p *LeaseInput) silentHosts() (out []ipc.Departure) {
	last := map[string]ipc.Departure{} // by target and initiator
	for _, l := range p.Leases {
		all, _ := lease.FeatureReport[[]ipc.Departure](l, ipc.DeparturesFeature)
		for _, d := range all {
			if key := d.Target + " " + d.Initiator; d.Time.After(last[key].Time) {
				last[key] = d
			}
		}
	}
	for _, s := range p.LiveSessions() {
		delete(last, s.Target+" "+strings.ToLower(s.Initiator))
	}
	for _, key := range slices.Sorted(maps.Keys(last)) {
		if last[key].Silent {
			out = append(out, last[key])
		}
	}
	return out
}

// WithSessions completes the uses that the cluster state records for a volume. It adds one use for
// each initiator that is logged in to the target of one of the LUNs, or that has stopped responding there.
func (p *NodeInput) WithSessions(recorded storage.Uses) storage.Uses {
	uses, writable := p.withLiveSessions(recorded), writableTargets(recorded)
	for _, d := range p.silentHosts() {
		if hasUsedLUN(p.Storage.Paths[d.Target][d.Initiator], recorded) {
			uses = append(uses, storage.Use{Kind: storage.UsedBySession, Name: d.Initiator, Target: d.Target, ReadOnly: !writable[d.Target],
				Silent: true, Next: "reconnect that host and log it out; if it is off or has restarted, run " +
					advice.Run("session forget %s", d.Initiator)})
		}
	}
	slices.SortStableFunc(uses, byKind)
	return uses
}

// withLiveSessions is like WithSessions, but adds only the initiators that are logged in.
func (p *LeaseInput) withLiveSessions(recorded storage.Uses) storage.Uses {
	uses, writable := slices.Clone(recorded), writableTargets(recorded)
	for _, s := range p.LiveSessions() {
		writes, exported := writable[s.Target]
		u := storage.Use{Kind: storage.UsedBySession, Name: s.Initiator, Target: s.Target, ReadOnly: !writes,
			Next: "log that host out; if it uses only other LUNs of the target, repeat the command with --force"}
		if exported && !slices.Contains(uses, u) {
			uses = append(uses, u)
		}
	}
	slices.SortStableFunc(uses, byKind)
	return uses
}

func byKind(a, b storage.Use) int { return cmp.Compare(a.Kind, b.Kind) }

// writableTargets reports, for the target of each LUN among the uses, whether one of those LUNs accepts writes.
func writableTargets(uses storage.Uses) map[string]bool {
	writable := map[string]bool{}
	for _, u := range uses {
		if u.Kind == storage.UsedByLUN {
			writable[u.Target] = writable[u.Target] || !u.ReadOnly
		}
	}
	return writable
}

// hasUsedLUN reports whether the record of a host, which may be nil, has one of the LUNs among the uses.
func hasUsedLUN(host *storage.HostPaths, uses storage.Uses) bool {
	return host != nil && slices.ContainsFunc(host.LUNs, func(lun int) bool {
		return slices.ContainsFunc(uses, func(u storage.Use) bool {
			return u.Kind == storage.UsedByLUN && u.Name == host.Target+"/"+strconv.Itoa(lun)
		})
	})
}

// UsedBy returns the API form of the uses of a volume. A tenant sees only its own hosts and clones.
func UsedBy(p *View, who api.Principal, recorded storage.Uses) (out []api.VolumeUse) {
	for _, u := range p.withLiveSessions(recorded) {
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
