package clustercheck

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
)

const otherParts = "the iSCSI connection from this machine, or the processors"

// nodeSpeed is the speed of the disk of one node.
type nodeSpeed struct {
	node string
	api.WriteSpeed
}

// worstDisk returns the disk with the highest cost, or the zero value.
func (m *Measurements) worstDisk(cost func(*api.WriteSpeed) int64) (worst nodeSpeed) {
	for i := range m.Nodes {
		if s := m.Nodes[i].speed(); s != nil && (worst.node == "" || cost(s) > cost(&worst.WriteSpeed)) {
			worst = nodeSpeed{m.Nodes[i].Name, *s}
		}
	}
	return worst
}

// worstLink returns the working replication link with the highest cost, or the zero value.
func (m *Measurements) worstLink(cost func(Link) int64) (worst Link) {
	for _, l := range m.linksOn(api.CheckReplicationNetwork) {
		if l.BytesPerSecond > 0 && (worst.From == "" || cost(l) > cost(worst)) {
			worst = l
		}
	}
	return worst
}

func (m *Measurements) slowestCommit() nodeSpeed {
	return m.worstDisk(func(s *api.WriteSpeed) int64 { return int64(s.Commit) })
}

func (m *Measurements) longestRoundTrip() Link {
	return m.worstLink(func(l Link) int64 { return int64(l.RoundTrip) })
}

// limits names the parts that limit a volume whose replicas are on the slowest nodes. If a part is faulty, the scratch
// volume has avoided it, so the figures of that volume do not count.
func limits(m *Measurements, faulty bool) []Limit {
	disk := m.worstDisk(func(s *api.WriteSpeed) int64 { return -s.BytesPerSecond })
	if disk.node == "" {
		return nil
	}
	var volume *api.WriteSpeed
	if m.Volume != nil && !faulty {
		volume = m.Volume.Speed
	}

	link := m.worstLink(func(l Link) int64 { return -l.BytesPerSecond })
	throughput := Limit{Part: "disk", Nodes: []string{disk.node}, What: fmt.Sprintf("the disk of %s (%s)", disk.node, Rate(disk.BytesPerSecond))}
	rate := disk.BytesPerSecond
	// The primary sends every write to each of the other replicas.
	streams := int64(min(len(endsOf(m.linksOn(api.CheckReplicationNetwork))), maxReplicas) - 1)
	if link.From != "" && link.BytesPerSecond/streams < rate {
		rate = link.BytesPerSecond / streams
		throughput = Limit{Part: "link", Nodes: []string{link.From, link.To},
			What: fmt.Sprintf("the link from %s to %s (%s, or %s for a volume with %d replicas)", link.From, link.To,
				Rate(link.BytesPerSecond), Rate(rate), streams+1)}
	}
	if volume != nil && 2*volume.BytesPerSecond < rate {
		throughput = Limit{Part: "other", What: otherParts}
	}

	disk, link = m.slowestCommit(), m.longestRoundTrip()
	commits := Limit{Part: "disk", Nodes: []string{disk.node}, What: fmt.Sprintf("the disk of %s (%s)", disk.node, Latency(disk.Commit))}
	// A commit needs one round trip for the write, and one for the flush.
	if 2*link.RoundTrip > disk.Commit {
		commits = Limit{Part: "link", Nodes: []string{link.From, link.To},
			What: fmt.Sprintf("the round trip between %s and %s (%s)", link.From, link.To, Latency(link.RoundTrip))}
	}
	if volume != nil && volume.Commit > 3*(disk.Commit+2*link.RoundTrip) {
		commits = Limit{Part: "other", What: otherParts}
	}
	throughput.Of, commits.Of = "throughput", "commits"
	return []Limit{throughput, commits}
}
