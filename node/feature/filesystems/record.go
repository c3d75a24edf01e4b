package filesystems

import (
	"maps"
	"slices"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/fsrecord"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/core/stopping"
)

// records holds the filesystems by name.
type records map[string]*record

var stored = setting.Key[records]{Name: fsrecord.Setting}

// record is the desired state of a filesystem and the progress toward that state.
type record struct {
	fsrecord.Common
	// ID is the request ID with which the volume is created. It is also the UUID in the superblock,
	// unless an adopted filesystem has kept its own.
	ID       uuid.UUID `json:"id"`
	Replicas int       `json:"replicas"` // at creation
	// Format provides only the lock table and the journals that the last adoption has found if Existing is set.
	Format format `json:"format"`
	// Logical is set instead of Volume for a filesystem on a logical volume (clusterformat.LogicalVolumes).
	Logical *logicalVolume `json:"logical,omitempty"`

	// Request counts the operators' requests. A new request makes the agents retry immediately.
	Request uint64 `json:"request"`
	// Leaving lists the former hosts that still have the disk.
	Leaving    []string `json:"leaving,omitempty"`
	KeepVolume bool     `json:"keep_volume,omitempty"`

	// Suspended makes the hosts unmount the filesystem, so that a rollback can start.
	Suspended bool `json:"suspended,omitempty"`
	// Generation counts the rollbacks. Within one generation, the filesystem can only grow.
	Generation uint64 `json:"generation,omitempty"`

	// Size is the number of bytes that the filesystem covers. It is 0 until a host has formatted or
	// adopted the volume in this generation, and no host mounts before that.
	Size     int64 `json:"size,omitempty"`
	Journals int   `json:"journals,omitempty"`
	// GrowTo is a size that the device has reached on every host (SAFETY §5.18).
	GrowTo int64 `json:"grow_to,omitempty"`
	// Extender is the host that grows the filesystem and adds journals, while that is needed.
	Extender string `json:"extender,omitempty"`
	// Outdated lists the current and former hosts whose kernels may not know all journals that the
	// hosts need. No new host mounts until these hosts have unmounted (SAFETY §5.19).
	Outdated []string `json:"outdated,omitempty"`
}

// format determines every byte that mkfs writes, so that a host can recognize the remains of an
// interrupted attempt (SAFETY §5.17).
type format struct {
	Table     string `json:"table"`
	Size      int64  `json:"size"` // bytes
	Journals  int    `json:"journals"`
	JournalMB int    `json:"journal_mb"`
	Time      int64  `json:"time"` // Unix time in seconds
}

func (f format) layout(id uuid.UUID) (*mkfs.Layout, error) {
	return mkfs.Plan(mkfs.Config{BlockSize: mkfs.DefaultBlock, Journals: f.Journals, JournalMB: f.JournalMB,
		LockTable: f.Table, UUID: id, Now: f.Time}, f.Size, mkfs.Topology{})
}

// nodeReport holds an agent's reports by filesystem ID.
type nodeReport map[uuid.UUID]hostReport

// hostReport is the state of one filesystem on one node.
type hostReport struct {
	Request    uint64 `json:"request"` // the request that the agent has seen
	DeviceSize int64  `json:"device_size,omitempty"`
	Mounted    bool   `json:"mounted,omitempty"`
	// Unmounted is set if the filesystem was mounted and something other than the agent has
	// unmounted it.
	Unmounted bool `json:"unmounted,omitempty"`
	// Pausing is set while the host unmounts the filesystem because nodes are stopping, and PauseFailed if
	// the last attempt has failed (clusterformat.Shutdown).
	Pausing     bool `json:"pausing,omitempty"`
	PauseFailed bool `json:"pause_failed,omitempty"`
	// KnownJournals is the number of journals that the kernel can replay. It reads their list only
	// when it mounts the filesystem.
	KnownJournals int `json:"known_journals,omitempty"`
	// Size and Journals are the result of the node's last format, adoption or extension in Generation.
	Generation uint64     `json:"generation,omitempty"`
	Size       int64      `json:"size,omitempty"`
	Journals   int        `json:"journals,omitempty"`
	Error      *api.Error `json:"error,omitempty"`
}

// cluster holds the facts from which decisions about filesystems follow.
type cluster struct {
	members  *members.State
	storage  *storage.State
	failures []lockspace.Failure
	stopping stopping.State
	reports  map[string]nodeReport // by node; only the leader has them
	// inGrace reports whether a step has just begun. If it is nil, no step has.
	inGrace func(key string) bool
}

// read fills in the facts from the cluster state.
func (c *cluster) read(v machines.View) {
	c.members, c.storage, c.failures = v.Members.State(), v.Storage.Shared(), v.Locks.Failures()
	c.stopping = stopping.In(v)
}

// outOfService reports whether an error keeps a filesystem unmounted on all hosts (SAFETY §5.23).
func (c *cluster) outOfService(r *record) bool {
	b := c.backing(r)
	return b != nil && slices.ContainsFunc(c.failures, func(f lockspace.Failure) bool {
		if b.volume == nil { // only an adopted filesystem may have a UUID other than r.ID
			return f.Table == r.Format.Table && (r.Existing || f.Disk.UUID == r.ID.String())
		}
		return f.Table == r.Format.Table && slices.Contains(f.Disk.WWIDs, "naa."+b.volume.Identity.NAA)
	})
}

func (c *cluster) active(node string) bool {
	m := c.members.Members[node]
	return m != nil && m.Active()
}

// out reports whether a node cannot write. A lost node is not out until it is fenced.
func (c *cluster) out(node string) bool {
	m := c.members.Members[node]
	return m == nil || m.Status == members.Fenced || m.Status == members.Left
}

// volume returns the volume of a filesystem, or nil if it does not exist or is being deleted.
func (c *cluster) volume(r *record) *storage.Volume {
	if v := c.storage.Volumes[r.Volume]; v != nil && v.State != storage.Removing {
		return v
	}
	return nil
}

// attached reports whether the kernel of a node has access to the volume of a filesystem.
func (c *cluster) attached(r *record, node string) bool {
	if r.Logical != nil {
		return slices.Contains(r.Logical.Users, node)
	}
	v := c.volume(r)
	if v == nil {
		return false
	}
	h := v.Disk.Host(node)
	return h != nil && h.Member && h.Process == ""
}

// wwidOf returns the identifier under which hosts know the disk of a volume.
func wwidOf(v *storage.Volume) string { return v.Identity.WWID() }

func (r *record) hostNames() []string { return slices.Sorted(maps.Keys(r.Hosts)) }

func (r *record) isLeaving(node string) bool { return slices.Contains(r.Leaving, node) }

// addHost tells a node to mount the filesystem, with the current request.
func (r *record) addHost(node string) {
	r.Hosts[node] = r.Request
	r.Leaving = slices.DeleteFunc(r.Leaving, func(n string) bool { return n == node })
}

func (r *record) removeHost(node string) {
	if _, is := r.Hosts[node]; is {
		delete(r.Hosts, node)
		r.Leaving = append(r.Leaving, node)
	}
}

func (r *record) mountOnAllHosts() {
	for node := range r.Hosts {
		r.addHost(node)
	}
}

func (r *record) removeAllHosts() {
	for _, node := range r.hostNames() {
		r.removeHost(node)
	}
}

// formatter returns the host that should format or adopt the volume. The choice only avoids
// contention. The exclusive attachment of the disk is what keeps a second host from formatting. A node
// that has the disk is returned even if it is lost or leaving, because no other host could attach it.
func (r *record) formatter(c *cluster) (first string) {
	for _, node := range slices.Concat(r.hostNames(), r.Leaving) {
		switch {
		case c.attached(r, node) && !c.out(node):
			return node
		case first == "" && c.active(node) && !r.isLeaving(node):
			first = node
		}
	}
	return first
}

// smallDevices returns the nodes that may write to the volume and have not reported its full size.
func (r *record) smallDevices(c *cluster, b *backing) (nodes []string) {
	if b.volume == nil {
		nodes = slices.DeleteFunc(slices.Concat(r.hostNames(), r.Leaving), func(node string) bool { return r.inactiveOn(c, node) })
	} else if b.volume.Disk != nil {
		for _, h := range b.volume.Disk.Hosts {
			if c.attached(r, h.Name) {
				nodes = append(nodes, h.Name)
			}
		}
	}
	return slices.DeleteFunc(nodes, func(node string) bool { return c.out(node) || c.reports[node][r.ID].DeviceSize >= b.size })
}

// journalsNeeded returns the number of hosts that use a journal or are about to. A former host keeps
// its journal until it has unmounted, which an open file can delay indefinitely.
func (r *record) journalsNeeded() int { return len(r.Hosts) + len(r.Leaving) }

// waitsForJournal reports whether a host must not mount yet, because all journals may be in use, or
// because other hosts could not replay its journal. If no host has the filesystem mounted, there is
// no extender and journals are free.
func (r *record) waitsForJournal(c *cluster, node string) bool {
	return (r.journalsNeeded() > r.Journals && r.Extender != "" || len(r.Outdated) > 0) && !c.attached(r, node)
}

// outdatedHosts returns the value for r.Outdated. Former hosts come first, because the journal that
// such a host frees may spare the other hosts a remount.
func (r *record) outdatedHosts(c *cluster) []string {
	return slices.DeleteFunc(slices.Concat(r.Leaving, r.hostNames()), func(node string) bool {
		return !c.attached(r, node) || c.out(node) ||
			max(r.Format.Journals, c.reports[node][r.ID].KnownJournals) >= r.journalsNeeded()
	})
}

// advance updates the record from the cluster state and the agents' reports.
func (r *record) advance(c *cluster) {
	if r.Logical != nil {
		r.noteLogicalVolume(c)
	} else if r.Volume == "" {
		r.Volume = c.storage.MadeBy(r.ID.String())
	}
	maps.DeleteFunc(r.Hosts, func(node string, _ uint64) bool { return c.members.Members[node] == nil })
	r.Leaving = slices.DeleteFunc(r.Leaving, func(node string) bool { return !c.attached(r, node) })
	b := c.backing(r)
	if b == nil {
		return
	}
	if b.volume != nil {
		r.noteRollback(b.volume)
	}
	adopting := r.Existing && r.Size == 0
	for _, reports := range c.reports {
		if report := reports[r.ID]; report.Generation == r.Generation {
			r.Size, r.Journals = max(r.Size, report.Size), max(r.Journals, report.Journals)
		}
	}
	if r.Size == 0 {
		return
	}
	if adopting {
		r.Format.Journals = r.Journals
	}

	r.Outdated = r.outdatedHosts(c)
	mounted := slices.DeleteFunc(r.hostNames(), func(node string) bool { return !c.reports[node][r.ID].Mounted })
	if b.size > r.Size && len(mounted) > 0 && len(r.smallDevices(c, b)) == 0 {
		r.GrowTo = b.size
	}
	switch {
	case len(mounted) == 0, r.GrowTo <= r.Size && r.journalsNeeded() <= r.Journals:
		r.Extender = ""
	case !slices.Contains(mounted, r.Extender):
		r.Extender = mounted[0]
	}
}
