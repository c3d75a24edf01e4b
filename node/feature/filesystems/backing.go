package filesystems

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountdir"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

// backing is the device that contains a filesystem: a volume of the cluster, or a logical volume.
type backing struct {
	name string // of the volume, or GROUP/VOLUME
	wwid string // of the volume
	size int64  // bytes
	// volume is nil for a logical volume.
	volume *storage.Volume
}

// backing returns the device of a filesystem, or nil if its volume does not exist or is being deleted.
func (c *cluster) backing(r *record) *backing {
	if r.Logical != nil {
		return &backing{name: r.Logical.Name, size: r.Logical.Size}
	}
	if v := c.volume(r); v != nil {
		return &backing{name: v.Name, wwid: wwidOf(v), size: v.Config.Size, volume: v}
	}
	return nil
}

// inspect returns the size of this host's device, or 0, and whether its filesystem is mounted. It never blocks on a disk.
func (b *backing) inspect(mount string) (size int64, mounted bool) {
	if b.volume != nil {
		here := hostdisk.Inspect(b.name, b.wwid)
		return here.Size, here.Mount != ""
	}
	lv, _ := sharedlv.Parse(b.name) // the leader has validated the name
	d := lv.Device()
	return d.Size, d.Size > 0 && mountdir.DeviceOn(mount) == d.Number
}

// logicalVolume is what the leader knows about the logical volume of a filesystem. The cluster state has
// nothing else about it, so the leader collects it from the agents' reports.
type logicalVolume struct {
	Name string `json:"name"` // GROUP/VOLUME
	// Size is the largest size that a host has reported, in bytes.
	Size int64 `json:"size,omitempty"`
	// Requested is the size of the last "fs grow", which lvm2 rounds up to whole extents.
	Requested int64 `json:"requested,omitempty"`
	// Users lists the hosts that have activated the volume. Like the attachment of a volume, an entry outlasts
	// a reboot, and ends only after its host was removed.
	Users []string `json:"users,omitempty"`
	// Disks has the WWIDs of the disks below the last mount, in the form naa.HEX.
	Disks []string `json:"disks,omitempty"`
}

// noteLogicalVolume updates r.Logical from the agents' reports.
func (r *record) noteLogicalVolume(c *cluster) {
	lv, size := r.Logical, r.Logical.Size
	for _, node := range slices.Concat(r.hostNames(), r.Leaving) {
		report := c.reports[node][r.ID]
		size = max(size, report.DeviceSize)
		if report.DeviceSize > 0 && !slices.Contains(lv.Users, node) {
			lv.Users = append(lv.Users, node)
		}
	}
	lv.Users = slices.DeleteFunc(lv.Users, func(node string) bool {
		_, isHost := r.Hosts[node]
		return !isHost && (c.out(node) || r.inactiveOn(c, node))
	})
	if size > lv.Size {
		lv.Size = size
		r.Request++ // see inactiveOn
	}
}

// inactiveOn reports whether a node has found the logical volume inactive since the last request. A growth of
// the volume counts as a request, and lvm2 never activates a volume while it grows one, so the node's next
// activation has the recorded size (SAFETY §5.18).
func (r *record) inactiveOn(c *cluster, node string) bool {
	report := c.reports[node][r.ID]
	return report.Request == r.Request && report.DeviceSize == 0
}
