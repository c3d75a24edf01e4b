package placement

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Stranded returns the hosts that have the volume attached and have a session with the node from,
// but not with any of the nodes in to. Their I/O would hang if the volume moved to those nodes.
func Stranded(v *storage.Volume, spots []StorageNode, from string, to ...string) (hosts []string) {
	if v.Disk == nil {
		return nil
	}
	for _, h := range v.Disk.Hosts {
		loggedIn := func(node string) bool {
			i := slices.IndexFunc(spots, func(s StorageNode) bool { return s.Node == node })
			return i >= 0 && slices.ContainsFunc(spots[i].Sessions, func(s api.Session) bool {
				return s.Target == v.Disk.Target && strings.EqualFold(s.Initiator, h.Initiator)
			})
		}
		if loggedIn(from) && !slices.ContainsFunc(to, loggedIn) {
			hosts = append(hosts, h.Name)
		}
	}
	return hosts
}

// LastPathOf returns the attached hosts that have a session with node but not with any other node
// that has an in-sync replica.
func LastPathOf(v *storage.Volume, spots []StorageNode, node string) []string {
	return Stranded(v, spots, node, othersInSync(v, node)...)
}

func othersInSync(v *storage.Volume, node string) []string {
	return slices.DeleteFunc(slices.Clone(v.Config.ISR), func(n string) bool { return n == node })
}

// RefuseLastPath returns an error if removing the replica on node would leave an attached host
// without a path. It returns nil for the last in-sync replica, because the state machine refuses
// that removal with a more relevant error.
func RefuseLastPath(v *storage.Volume, spots []StorageNode, node string) error {
	hosts := LastPathOf(v, spots, node)
	if len(hosts) == 0 || len(othersInSync(v, node)) == 0 {
		return nil
	}
	return api.Errorf(api.CodeRefused, "clusteradm disk attach "+v.Name+", on "+hosts[0],
		"remove the replica of volume %s on %s: this would remove the last path to the volume from %s",
		v.Name, node, strings.Join(hosts, ", "))
}

// BlockingHosts returns the attached hosts that hold up the replacement of the replica on old. It
// returns nil until the new replica is in sync.
func BlockingHosts(v *storage.Volume, spots []StorageNode, old string) []string {
	by := v.Replacing[old]
	if !v.Config.InSync(by) {
		return nil
	}
	if old == v.Config.Primary && reachableNextPrimary(v, spots, Logins{}) == "" {
		return Stranded(v, spots, old, by)
	}
	return LastPathOf(v, spots, old)
}
