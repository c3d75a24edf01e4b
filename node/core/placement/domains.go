package placement

import (
	"cmp"

	"github.com/blockhouse-san/blockhouse/api"
)

// Domain is the failure domain of a node. A node without labels shares its domain with no node.
type Domain struct{ Zone, Rack string }

// DomainOf returns the failure domain that the labels of a node define.
func DomainOf(labels api.Labels) Domain {
	return Domain{Zone: labels[api.LabelZone], Rack: labels[api.LabelRack]}
}

// overlap returns how much a replica in d would share with replicas in the other domains. One
// shared zone counts for more than all shared racks of a volume together.
func (d Domain) overlap(others []Domain) (n int) {
	for _, o := range others {
		if d.Zone != "" && d.Zone == o.Zone {
			n += 8
		}
		if d.Rack != "" && d == o {
			n++
		}
	}
	return n
}

// ranking orders the candidates for a new replica. Every kind of placement uses it.
type ranking struct {
	// typicalDisk stands in for the disk size of a node that has not reported one.
	typicalDisk float64
}

func rankingOf(nodes []StorageNode) ranking {
	var total, known float64
	for i := range nodes {
		if nodes[i].Size > 0 {
			total, known = total+float64(nodes[i].Size), known+1
		}
	}
	return ranking{max(total/max(known, 1), 1)}
}

func (r ranking) weight(s *StorageNode) float64 { return cmp.Or(float64(s.Size), r.typicalDisk) }

// load returns the provisioned bytes of a node, plus extra, relative to the size of its disk.
func (r ranking) load(s *StorageNode, extra int64) float64 {
	return (float64(s.Bytes) + float64(extra)) / r.weight(s)
}

// compare returns a negative number if a is the better node for a replica that needs size bytes,
// next to replicas in the kept domains. A working disk comes first, then the volume's group, free space, failure
// domains, the paths of hosts, and load.
func (r ranking) compare(a, b *StorageNode, kept []Domain, size int64) int {
	full := func(s *StorageNode) int {
		if s.Space != 0 && s.Space < size {
			return 1
		}
		return 0
	}
	return cmp.Or(falseFirst(a.DiskFails, b.DiskFails),
		cmp.Compare(b.affinity.group, a.affinity.group), cmp.Compare(full(a), full(b)),
		cmp.Compare(a.Domain.overlap(kept), b.Domain.overlap(kept)), cmp.Compare(b.affinity.hosts, a.affinity.hosts),
		cmp.Compare(r.load(a, 0), r.load(b, 0)), cmp.Compare(roughly(b.Space), roughly(a.Space)))
}
