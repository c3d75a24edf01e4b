// Package volumegroups does for the volume groups of lvm2 what lvmlockd and the init system do not do
// here: it refreshes a grown logical volume on the other hosts, activates and mounts the volumes in fstab
// at boot, and deactivates them at shutdown. It also reports the LUNs that lvm2 can damage.
package volumegroups

import (
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

type volumeGroups struct {
	feature.Deps
	boot bootWatch
}

// New returns the feature of the control process.
func New(deps feature.Deps) feature.Feature {
	g := &volumeGroups{Deps: deps}
	return feature.Feature{Routes: g.routes, Loops: feature.Loops(g.resumeMoves, g.watchBootMounts), Name: reportKey, NodeReport: g.boot.report,
		Problems: func(p status.View) []api.Problem {
			return append(bootProblems(p.Leases), unlockedGroups(g.Storage())...)
		}}
}

// unlockedGroups returns advice for each local volume group that backs a volume. lvm2 takes no lock there
// that would keep it from reducing or moving the logical volume.
func unlockedGroups(st *storage.State) (out []api.Problem) {
	served := map[string][]string{} // by NODE/GROUP
	for _, v := range st.Volumes {
		if u, err := storeurl.Parse(v.Store); err == nil && u.Base().Scheme == storeurl.LVM && !v.Reaches() && v.State != storage.Removing {
			key := v.Config.Primary + "/" + u.Base().Group
			served[key] = append(served[key], v.Name)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(served)) {
		node, group, _ := strings.Cut(key, "/")
		out = append(out, api.Problem{Code: api.ProblemVolumeGroupUnlocked, Severity: api.HealthOK, Kind: "node", Name: node,
			What: "lvm2 on " + node + " can reduce or move the logical volumes of group " + group + " that are in use as " +
				strings.Join(slices.Sorted(slices.Values(served[key])), ", "),
			Cause: "a local volume group has no lock that refuses this; such a change stops the LUN, and a delayed write " +
				"can damage another logical volume",
			Action: "delete the LUN before you run lvreduce, pvmove or lvconvert, or convert the group to a shared one"})
	}
	return out
}
