// Package placement decides which nodes hold the replicas and the primary of each volume. It is
// pure. The leader passes in the cluster state and carries out the resulting decisions.
package placement

import (
	"cmp"
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// StorageNode holds the properties of a storage node that placement needs.
type StorageNode struct {
	Node       string
	Online     bool  // holds its lease, serves storage and is not leaving
	Starting   bool  // has a lease, but its storage worker is not running yet
	Space      int64 // free bytes for replicas; 0 if unknown
	Largest    int64 // maximum file size; 0 if unknown
	Bytes      int64 // total size of its replicas
	Primaries  int
	Size       int64 // size of its filesystem for replicas; 0 if unknown
	Domain     Domain
	Evacuating bool // must not get a replica, even on request
	// DiskFails is set if the node cannot write to its data disk, so every other node is a better place for a replica.
	DiskFails bool
	// LastResort is set if the node is drained but serves storage. It takes over a volume only if the volume
	// would otherwise be down.
	LastResort bool

	affinity affinity // for the volume that is being placed
}

// StorageNodes returns the storage nodes sorted by name, with Bytes and Primaries counted from vols.
func StorageNodes(nodes map[string]StorageNode, vols map[string]*storage.Volume) []StorageNode {
	out := maps.Clone(nodes)
	for _, v := range vols {
		for _, n := range v.Config.Members() {
			if s, ok := out[n]; ok {
				s.Bytes += v.Config.Size
				if v.Config.Primary == n {
					s.Primaries++
				}
				out[n] = s
			}
		}
	}
	return slices.SortedFunc(maps.Values(out), func(a, b StorageNode) int { return strings.Compare(a.Node, b.Node) })
}

// Choose selects the nodes for n replicas of size bytes and returns them, primary first. The nodes
// in given come first, in their order. The others are chosen from the online nodes, preferring
// those of the volume's group (see Paths.ForLUN), those with enough free space, those in other failure
// domains, those that hosts reach, and then those that store the fewest bytes for the size of their disks.
// If no node is given, the primary is the chosen node that suits the group and the hosts best, and then
// the one that serves the fewest volumes.
func Choose(spots []StorageNode, given []string, n int, size int64) ([]string, error) {
	return choose(spots, given, nil, n, size)
}

// ChooseAnother selects the node for a new replica of v like Choose. The new replica takes the place
// of the replica on the node replaces, which may be empty.
func ChooseAnother(spots []StorageNode, v *storage.Volume, replaces string) (string, error) {
	var free []StorageNode
	var kept []Domain
	for _, s := range spots {
		switch member := slices.Contains(v.Config.Members(), s.Node); {
		case member && s.Node != replaces && v.Replacing[s.Node] == "":
			kept = append(kept, s.Domain)
		case !member && v.Dropped[s.Node] == 0:
			free = append(free, s)
		}
	}
	nodes, err := choose(free, nil, kept, 1, v.Config.Size)
	if err != nil {
		return "", err
	}
	return nodes[0], nil
}

// RefuseEvacuating returns an error if one of the nodes is being evacuated.
func RefuseEvacuating(spots []StorageNode, nodes ...string) error {
	for _, s := range spots {
		if s.Evacuating && slices.Contains(nodes, s.Node) {
			return api.Errorf(api.CodeRefused, advice.Run("node undrain %s", s.Node),
				"node %s takes no replicas, because it was evacuated", s.Node)
		}
	}
	return nil
}

// choose implements Choose for a volume that already has replicas in the kept domains.
func choose(spots []StorageNode, given []string, kept []Domain, n int, size int64) ([]string, error) {
	for i, g := range given {
		k := slices.IndexFunc(spots, func(s StorageNode) bool { return s.Node == g })
		switch {
		case k < 0:
			return nil, api.Errorf(api.CodeNotFound, "clusteradm node list", "storage node %q not found", g)
		case slices.Contains(given[:i], g):
			return nil, api.Errorf(api.CodeUsage, "", "node %s is listed twice: each replica needs a different node", g)
		}
		kept = append(kept, spots[k].Domain)
	}
	if len(given) > n {
		return nil, api.Errorf(api.CodeUsage, "", "too many nodes: %d were given, but the number of replicas is %d",
			len(given), n)
	}
	if err := cmp.Or(RefuseEvacuating(spots, given...), TooLarge(spots, given, size)); err != nil {
		return nil, err
	}
	rest := slices.DeleteFunc(slices.Clone(spots), func(s StorageNode) bool {
		return !s.Online || slices.Contains(given, s.Node)
	})
	able := slices.DeleteFunc(slices.Clone(rest), func(s StorageNode) bool { return s.cannotHold(size) })
	if len(given)+len(able) < n && len(given)+len(rest) >= n {
		return nil, TooLarge(rest, namesOf(rest), size)
	}
	rest = able
	if len(given)+len(rest) < n {
		if n == 1 {
			return nil, api.Errorf(api.CodeNotFound, "clusteradm node list", "no storage node is online").
				WithReason(api.ReasonNoNodes)
		}
		return nil, api.Errorf(api.CodeRefused, "clusteradm node list",
			"cannot place %d replicas: %d online storage nodes are required, but the cluster has %d", n, n, len(given)+len(rest)).
			WithReason(api.ReasonNoNodes)
	}
	rank := rankingOf(spots)
	for i := range n - len(given) {
		slices.SortStableFunc(rest[i:], func(a, b StorageNode) int {
			return cmp.Or(rank.compare(&a, &b, kept, size), strings.Compare(a.Node, b.Node))
		})
		kept = append(kept, rest[i].Domain)
	}
	rest = rest[:n-len(given)]
	slices.SortStableFunc(rest, func(a, b StorageNode) int {
		return cmp.Or(cmp.Compare(b.affinity.group, a.affinity.group), cmp.Compare(b.affinity.hosts, a.affinity.hosts),
			cmp.Compare(a.Primaries, b.Primaries))
	})
	out := slices.Clone(given)
	for _, s := range rest {
		out = append(out, s.Node)
	}
	return out, nil
}

// roughly rounds n down to its three most significant bits, so that nodes with similar free space
// keep their order regardless of which one reported last.
func roughly(n int64) int64 {
	low := max(bits.Len64(uint64(max(n, 0)))-3, 0)
	return n >> low << low
}

// TooLarge returns an error if a replica of size bytes exceeds the maximum file size on any of the
// nodes.
func TooLarge(spots []StorageNode, nodes []string, size int64) error {
	var least *StorageNode
	for i, s := range spots {
		if slices.Contains(nodes, s.Node) && s.cannotHold(size) && (least == nil || s.Largest < least.Largest) {
			least = &spots[i]
		}
	}
	if least == nil {
		return nil
	}
	return api.Errorf(api.CodeRefused,
		"choose a smaller size, put the volume on a block device with --store block:/dev/NAME, "+
			"or set storage.dir on "+least.Node+" to an XFS filesystem",
		"%s is too large for %s: its filesystem for volumes supports files of up to %s",
		status.Bytes(size), least.Node, status.Bytes(least.Largest)).
		WithReason(api.ReasonTooLarge)
}

// ThinWarning returns a warning if growing a volume between the given sizes may need more space
// than one of its nodes has left, and "" otherwise. Such growth is allowed, because volumes are
// thinly provisioned.
func ThinWarning(spots []StorageNode, nodes []string, from, to int64) string {
	var least *StorageNode
	for i, s := range spots {
		if slices.Contains(nodes, s.Node) && s.Space != 0 && s.Space < to-from && (least == nil || s.Space < least.Space) {
			least = &spots[i]
		}
	}
	if least == nil {
		return ""
	}
	return fmt.Sprintf("%s has only %s free, but its replica can grow to %s; "+
		"the volume is thin-provisioned, and writes will fail when the disk is full",
		least.Node, status.Bytes(least.Space), status.Bytes(to))
}

func namesOf(spots []StorageNode) (out []string) {
	for _, s := range spots {
		out = append(out, s.Node)
	}
	return out
}

func (s *StorageNode) cannotHold(size int64) bool { return s.Largest != 0 && s.Largest < size }
