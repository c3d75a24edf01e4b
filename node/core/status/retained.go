package status

import (
	"cmp"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Retained is the disk space of a tenant's snapshots and deleted volumes, which share its allowance
// (SAFETY §9.27). The largest replica of each volume counts. Metadata never raises a volume or a snapshot
// above its size, so one completely written volume of the size of the quota fits the allowance.
type Retained struct {
	// Bytes is the space that the nodes have reported.
	Bytes int64
	// Unmeasured is an upper bound for the space that no node has reported.
	Unmeasured int64
	// Awaited is set if a running node is about to report a part of Unmeasured.
	Awaited bool
	// Volumes lists the volumes that contribute, largest first.
	Volumes []RetainedVolume
}

// RetainedVolume is the part of Retained that belongs to one volume.
type RetainedVolume struct {
	*storage.Volume
	Bytes, Unmeasured int64

	awaited bool
}

// Retained returns the retained space of each tenant that has any. Only the leader knows it.
func (p *NodeInput) Retained() map[string]Retained {
	out := map[string]Retained{}
	for _, volumes := range []map[string]*storage.Volume{p.Storage.Volumes, p.Storage.Deleted} {
		for _, v := range volumes {
			if !IsRetaining(v) {
				continue
			}
			if part := p.retainedBy(v); part.Bytes+part.Unmeasured > 0 {
				out[v.Owner] = out[v.Owner].with(part)
			}
		}
	}
	for _, r := range out {
		slices.SortFunc(r.Volumes, func(a, b RetainedVolume) int {
			return cmp.Or(cmp.Compare(b.Bytes+b.Unmeasured, a.Bytes+a.Unmeasured), cmp.Compare(a.Name, b.Name))
		})
	}
	return out
}

func (r Retained) with(part RetainedVolume) Retained {
	return Retained{Bytes: addSizes(r.Bytes, part.Bytes), Unmeasured: addSizes(r.Unmeasured, part.Unmeasured),
		Awaited: r.Awaited || part.awaited, Volumes: append(r.Volumes, part)}
}

// WithoutHidden returns r without the hidden volumes and their snapshots.
func (r Retained) WithoutHidden() (rest Retained) {
	for _, part := range r.Volumes {
		if !part.IsHidden() {
			rest = rest.with(part)
		}
	}
	return rest
}

// addSizes returns a+b, but at most 2 EiB, so that sums of the sizes of thin volumes cannot overflow.
func addSizes(a, b int64) int64 { return min(a+b, 1<<61) }

// IsRetaining reports whether a volume can use a part of a tenant's allowance.
func IsRetaining(v *storage.Volume) bool {
	return v.Owner != "" && (len(v.Snapshots) > 0 || v.IsHidden() || v.State == storage.Deleted)
}

func (p *NodeInput) retainedBy(v *storage.Volume) RetainedVolume {
	out, id := RetainedVolume{Volume: v}, v.Config.UUID
	var snapshotSizes int64
	for i := range v.Snapshots {
		snapshotSizes = addSizes(snapshotSizes, v.Snapshots[i].Size)
	}
	if v.State == storage.Deleted {
		p.addReplicas(&out, v.Provisioned()+snapshotSizes, func(node string) (int64, bool) {
			bytes, reported := p.Leases[node].Room.Deleted[id]
			return bytes, reported
		})
		return out
	}
	p.addSnapshots(&out, snapshotSizes)
	if v.IsHidden() {
		p.addReplicas(&out, v.Provisioned(), func(node string) (int64, bool) {
			if r := p.Leases[node].Report(id); r != nil {
				return r.Allocated, r.Allocated > 0
			}
			return 0, false
		})
	}
	return out
}

// addReplicas adds the space of the largest replica to r. It adds limit if no node has reported any.
func (p *NodeInput) addReplicas(r *RetainedVolume, limit int64, space func(node string) (bytes int64, reported bool)) {
	largest, members := int64(-1), r.Config.Members()
	for _, node := range members {
		if bytes, reported := space(node); reported {
			largest = max(largest, bytes)
		}
	}
	if largest >= 0 {
		r.Bytes += min(largest, limit)
		return
	}
	r.Unmeasured += limit
	r.awaited = r.awaited || slices.ContainsFunc(members, p.RunsStorage)
}

// addSnapshots adds the space of the volume's snapshots to r. A report that does not list the newest
// snapshots may miss all writes before them. Snapshots on nodes that are down cannot grow, so they keep
// their last report.
func (p *NodeInput) addSnapshots(r *RetainedVolume, limit int64) {
	var used int64
	var newest uint64
	for _, node := range r.Config.Members() {
		if report := p.Leases[node].Report(r.Config.UUID); report != nil && report.Snapshots != nil {
			used = max(used, report.Snapshots.Used)
			for _, c := range report.Snapshots.List {
				newest = max(newest, c.ID)
			}
		}
	}
	r.Bytes += min(used, limit)
	for i := range r.Snapshots {
		if s := &r.Snapshots[i]; s.ID > newest && s.Usable() && slices.ContainsFunc(s.Nodes, p.RunsStorage) {
			r.Unmeasured, r.awaited = addSizes(r.Unmeasured, s.Size), true
		}
	}
}
