package disks

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func (d *disks) problems(p status.View) []api.Problem {
	var services *service.State
	d.Cluster().Read(func(v machines.View) { services = v.Services.State() })
	return slices.Concat(blockedReplacements(p), outdatedSecretAdvice(p), protectedVolumeAdvice(p, services))
}

// OutdatedSecrets returns the disks whose CHAP secret is older than the token of their host,
// ordered by volume and host. The holder of the replaced token can still log in to these disks.
func OutdatedSecrets(p status.View) (out []api.Disk) {
	eachDisk(p.Storage, func(v *storage.Volume, h *storage.DiskHost) {
		if p.Storage.SecretOutdated(h) {
			out = append(out, diskOf(p.Members, v, h))
		}
	})
	return out
}

func outdatedSecretAdvice(p status.View) (out []api.Problem) {
	for _, x := range OutdatedSecrets(p) {
		problem := api.Problem{Severity: api.HealthOK,
			Code: api.ProblemDiskSecretOutdated, Kind: "disk", Name: x.Volume,
			What:    fmt.Sprintf("the CHAP secret of disk %s on host %s is older than the host's token", x.Volume, x.Host),
			Cause:   "the holder of an earlier token can log in until the host uses its new token for this disk",
			Action:  "attach the disk again on " + x.Host + " with the new token",
			Command: advice.Run("disk attach %s --token FILE", x.Volume)}
		switch tenant := p.Storage.Hosts[x.Host].Tenant; {
		case tenant != "":
			problem.Code = api.ProblemDiskTenantSecretOutdated
			problem.Action = "have tenant " + tenant + " stage or unpublish the volume, or detach the disk if it is unused"
			problem.Command = advice.Run("disk detach %s --host %s", x.Volume, x.Host)
		case x.Served:
			problem.Code = api.ProblemDiskServedSecretOutdated
			problem.Action = "restart disk serve on " + x.Host + " with the new token and its previous options"
			problem.Command = advice.Run("disk serve %s --token FILE --nbd SOCKET", x.Volume)
		}
		out = append(out, problem)
	}
	return out
}

// protectedVolumeAdvice reports the hosts that have attached a volume with their token although a
// service or another target uses it. Earlier releases allowed that, and the hosts keep these disks.
func protectedVolumeAdvice(p status.View, services *service.State) (out []api.Problem) {
	luns := sync.OnceValue(p.Storage.AllLUNs)
	protected := func(v *storage.Volume) bool { // one of the LUNs belongs to the disk itself
		return len(luns()[v.Config.UUID]) > 1 || services.UserOf(v.Name, v.Config.UUID) != ""
	}
	eachDisk(p.Storage, func(v *storage.Volume, h *storage.DiskHost) {
		if h.Member || h.Approved || p.Storage.Hosts[h.Name] == nil || !protected(v) {
			return
		}
		problem := api.Problem{Severity: api.HealthOK,
			Code: api.ProblemDiskUnapproved, Kind: "disk", Name: v.Name,
			What:    fmt.Sprintf("host %s has attached volume %s, which a service or another target also uses", h.Name, v.Name),
			Cause:   "an earlier release allowed the host's token to attach such a volume, and the attachment was kept",
			Action:  "detach the disk if the host should not have it",
			Command: advice.Run("disk detach %s --host %s", v.Name, h.Name)}
		if v.Disk.Shared && h.Process == "" {
			problem.Action += ", or approve it with " + advice.Run("disk attach %s --shared --print %s", v.Name, h.Name)
			if h.ReadOnly {
				problem.Action += " --read-only"
			}
		}
		out = append(out, problem)
	})
	return out
}

// blockedReplacements reports the replica replacements that are waiting for an attached host to log
// in to the new node.
func blockedReplacements(p status.View) (out []api.Problem) {
	var spots []placement.StorageNode
	for node, l := range p.Leases {
		if l.Left > 0 {
			spots = append(spots, placement.StorageNode{Node: node, Online: true})
		}
	}
	paths := sync.OnceValue(func() *placement.Paths { return placement.NewPaths(&p.NodeInput) })
	for _, v := range p.Storage.Volumes {
		for _, old := range slices.Sorted(maps.Keys(v.Replacing)) {
			for _, host := range paths().BlockingHosts(v, spots, old) {
				if v.Disk.Host(host) == nil {
					continue
				}
				out = append(out, api.Problem{Severity: api.HealthDegraded,
					Code: api.ProblemDiskBlocksReplacement, Kind: "disk", Name: v.Name,
					What: fmt.Sprintf("the replacement of the replica of volume %s on %s is waiting for host %s",
						v.Name, old, host),
					Cause: fmt.Sprintf("host %s is not logged in to the new node %s, "+
						"so its I/O would hang if the old replica were removed", host, v.Replacing[old]),
					Action: "if this persists, attach the disk again on " + host +
						", or run a newly generated script from disk attach --print on that host",
					Command: advice.Run("disk attach %s", v.Name)})
			}
		}
	}
	slices.SortFunc(out, func(a, b api.Problem) int { return cmp.Compare(a.What, b.What) })
	return out
}
