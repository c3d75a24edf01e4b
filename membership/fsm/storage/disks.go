package storage

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithDisks is the first cluster format in which hosts can attach volumes.
const FormatWithDisks = 2

// DiskLUN is the LUN number of a volume in the target that is created for its disk.
const DiskLUN = 1

// Disk records which hosts have a volume attached as a disk. A single-host filesystem is destroyed
// if two hosts mount it, so by default only one host has the disk at a time. The volume's dedicated
// target admits no other initiator, and no other target exports the volume. Shared is set for
// filesystems that several hosts may mount.
type Disk struct {
	Target string     `json:"target,omitempty"` // the dedicated target; empty if no host has the disk
	Hosts  []DiskHost `json:"hosts,omitempty"`  // sorted by name
	Shared bool       `json:"shared,omitempty"`
	// GFS2 is set if the disk contains GFS2. A host then need not request shared access explicitly.
	GFS2 bool `json:"gfs2,omitempty"`

	// Last is the host that most recently had the disk to itself, and Grant identifies when its
	// access began. A host that lost its access and still has the disk mounted may resume only if
	// no other host had the disk in the meantime.
	Last  string `json:"last,omitempty"`
	Grant uint64 `json:"grant,omitempty"` // Raft log index

	// MaxHosts limits the number of hosts of a shared disk, and 0 means no limit. It requires
	// FormatWithTenants.
	MaxHosts int `json:"max_hosts,omitempty"`
}

// DiskHost is a host that has a disk.
type DiskHost struct {
	Name      string `json:"name"`
	Member    bool   `json:"member,omitempty"` // the host is a node, so fencing revokes its access
	Initiator string `json:"initiator"`        // canonical
	Account   string `json:"account"`          // the only CHAP account with which the host may log in
	Since     uint64 `json:"since"`            // Raft log index
	// Process is the unique name of the process that has the disk, or "" if the host's kernel has
	// it.
	Process string `json:"process,omitempty"`

	// The following fields require FormatWithTenants.

	// Grant is the host's own grant. Use Disk.GrantOf, which also handles older records.
	Grant uint64 `json:"grant,omitempty"`
	// ReadOnly is set if the disk is write-protected for this host.
	ReadOnly bool `json:"read_only,omitempty"`
	// Approved is set if an operator has attached the disk for this host.
	Approved bool `json:"approved,omitempty"`
	// Token is the key that the host's token had when the secret was created, or empty if unknown.
	Token string `json:"token,omitempty"`
	// SecretReplaced is set if a new token has replaced the account without ending the grant.
	SecretReplaced bool `json:"secret_replaced,omitempty"`
}

func (d *Disk) clone() *Disk {
	if d == nil {
		return nil
	}
	c := *d
	c.Hosts = slices.Clone(d.Hosts)
	return &c
}

// Host returns the record of the named host, or nil if that host does not have the disk.
func (d *Disk) Host(name string) *DiskHost {
	if d == nil {
		return nil
	}
	for i := range d.Hosts {
		if d.Hosts[i].Name == name {
			return &d.Hosts[i]
		}
	}
	return nil
}

// Exclusive reports whether the volume is attached exclusively. A second host may have joined the
// holder.
func (d *Disk) Exclusive() bool { return d != nil && len(d.Hosts) > 0 && !d.Shared }

// joined reports whether a second host has joined the holder of an exclusive disk.
func (d *Disk) joined() bool { return !d.Shared && len(d.Hosts) > 1 }

// MultiHost reports whether several hosts have the disk or may get it.
func (d *Disk) MultiHost() bool { return d != nil && (d.Shared || d.joined()) }

// HasReadOnlyHost reports whether the disk is write-protected for one of its hosts.
func (d *Disk) HasReadOnlyHost() bool {
	return d != nil && slices.ContainsFunc(d.Hosts, func(h DiskHost) bool { return h.ReadOnly })
}

func (d *Disk) mode() string {
	if d.Shared {
		return "a shared disk"
	}
	return "an exclusive disk"
}

// GrantOf returns the grant of one of the disk's hosts. It stays the same for as long as the host
// has the disk, whichever other hosts come and go.
func (d *Disk) GrantOf(h *DiskHost) uint64 {
	switch {
	case h.Grant != 0:
		return h.Grant
	case d.Shared:
		return h.Since
	}
	return d.Grant
}

// continues reports whether the host's access has been uninterrupted since it received grant. A
// host that attached a shared disk in cluster format 2 may have received the grant of a later host.
func (d *Disk) continues(h *DiskHost, grant uint64) bool {
	return grant == d.GrantOf(h) || h.Grant == 0 && d.Shared && grant > h.Since && grant <= d.Grant
}

// DiskDetach detaches a disk from a host, which the target then rejects. Its result is a Volume.
type DiskDetach struct {
	Volume  string `json:"volume"` // UUID
	Host    string `json:"host"`
	Process string `json:"process,omitempty"` // if set, detach only if this process has the disk
	// By is the caller. It requires payload version 2.
	By DiskCaller `json:"by,omitzero"`
}

// FSMKind implements fsm.Command.
func (c DiskDetach) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Storage, kindDiskDetach, c.By.version()
}

// Validate implements fsm.Validator.
func (c *DiskDetach) Validate() error {
	if c.By.version() == 1 {
		return nil
	}
	return c.By.validate(c.Host)
}

func diskKinds() []fsm.Kind {
	return []fsm.Kind{
		{Number: kindDiskAttach, Name: "disk-attach", Since: FormatWithDisks, MaxVersion: 2,
			Later: []uint32{FormatWithTenants}, New: func() any { return new(DiskAttach) }},
		{Number: kindDiskDetach, Name: "disk-detach", Since: FormatWithDisks, MaxVersion: 2,
			Later: []uint32{FormatWithTenants}, New: func() any { return new(DiskDetach) }},
	}
}

// fencedNodes is an optional interface of the membership state machine that reports which nodes can
// no longer write.
type fencedNodes interface{ IsOut(node string) bool }

// isFenced reports whether h is a node that cannot write, because it is fenced or is no longer a
// member.
func (m *Machine) isFenced(h *DiskHost) bool {
	o, ok := m.members.(fencedNodes)
	return ok && h.Member && o.IsOut(h.Name)
}

// admitOnlyDiskHosts replaces the access list and accounts of t, so that only the hosts of d may
// log in.
func (m *Machine) admitOnlyDiskHosts(t *Target, d *Disk) {
	t.ACL, t.Auth = ACL{Accounts: map[string]string{}}, Auth{}
	for _, h := range d.Hosts {
		t.ACL.Initiators = append(t.ACL.Initiators, h.Initiator)
		t.ACL.Accounts[h.Initiator] = h.Account
		t.Auth.Incoming = append(t.Auth.Incoming, h.Account)
	}
	slices.Sort(t.ACL.Initiators)
	t.Generation = m.next()
}

// isDiskAccount reports whether an account belongs to one of the hosts of d.
func (m *Machine) isDiskAccount(d *Disk, account string) bool {
	return slices.ContainsFunc(d.Hosts, func(h DiskHost) bool { return h.Account == account })
}

// revokeDisk revokes a host's access to d. For a shared disk, it records which host may resume with
// cached data (SAFETY §4.8). Only the last host to leave has missed no write. The kernel of a
// fenced node loses its access before it is removed from the record, so it does not count as the
// last host.
func (m *Machine) revokeDisk(d *Disk, host string) {
	if h := d.Host(host); h != nil && d.Shared {
		d.Last = ""
		if len(d.Hosts) == 1 && (h.Process != "" || !m.isFenced(h)) && !m.exportedElsewhere(d) {
			d.Last, d.Grant = host, d.GrantOf(h)
		}
	}
	m.dropDiskHost(d, host)
}

// exportedElsewhere reports whether the volume of an attached disk is also a LUN of another target.
// If the disk is detached from its host, that target's initiators can still write to the volume, so
// the data that the host has cached may become stale.
func (m *Machine) exportedElsewhere(d *Disk) bool {
	t := m.s.Targets[d.Target]
	return t != nil && m.s.Volumes[t.Disk] != nil && m.foreignLUN(m.s.Volumes[t.Disk]) != nil
}

// forgetLastHost keeps a host that has lost the disk v from continuing with its cached data, because
// v is about to become a LUN of another target (SAFETY §4.8).
func (m *Machine) forgetLastHost(index uint64, v *Volume) {
	in, ok := m.members.(formats)
	if !ok || in.Format() < FormatWithTenants || v.Disk == nil || v.Disk.Last == "" || v.Disk.Host(v.Disk.Last) != nil {
		return
	}
	v.Disk, v.Changed = v.Disk.clone(), index
	v.Disk.Last = ""
}

// dropDiskHost removes a host from d, and with the last host everything that was created for the
// disk. Commands of cluster format 2 use it instead of revokeDisk, because their rules are frozen.
func (m *Machine) dropDiskHost(d *Disk, host string) {
	i := slices.IndexFunc(d.Hosts, func(h DiskHost) bool { return h.Name == host })
	if i < 0 {
		return
	}
	delete(m.s.Accounts, d.Hosts[i].Account)
	if len(m.s.Accounts) == 0 {
		m.s.Accounts = nil
	}
	if d.Hosts = slices.Delete(d.Hosts, i, i+1); len(d.Hosts) > 0 {
		if !d.Shared { // the disk was joined, and now belongs to the remaining host
			d.Last, d.Grant = d.Hosts[0].Name, d.Hosts[0].Grant
			if m.isFenced(&d.Hosts[0]) { // the node has missed the writes since it was fenced
				d.Last = ""
			}
		}
		if t := m.s.Targets[d.Target]; t != nil {
			m.admitOnlyDiskHosts(m.s.renewTarget(t), d)
		}
		return
	}
	delete(m.s.Targets, d.Target)
	m.s.prunePaths(d.Target)
	m.next()
	*d = Disk{Last: d.Last, Grant: d.Grant} // a different filesystem may be created now
}

// CheckDetach returns the error that Apply would return for c in the current state, or nil. Call it
// inside fsm.FSM.View.
func (m *Machine) CheckDetach(c *DiskDetach) error {
	const op = "detach disk"
	v, err := m.authorize(c.By, c.Host, c.Volume, m.s.Volumes[c.Volume])
	if err != nil {
		return err
	}
	if err := m.refuseManaged(op, c.By); err != nil {
		return err
	}
	// A node and a host with a token can have the same name, and neither detaches the other's disk.
	h := v.Disk.Host(c.Host)
	if h == nil || c.Process != "" && h.Process != c.Process || !m.VisibleHost(c.By, h) || c.By.Kind == ByNode && !h.Member {
		return &fsm.Error{Kind: fsm.KindNotFound, Reason: fsm.ReasonNotHeld, Op: op, Object: v.Name,
			Why: c.Host + " has not attached the disk", Next: "run clusteradm disk list"}
	}
	return nil
}

func (m *Machine) diskDetach(index uint64, c *DiskDetach) (any, error) {
	if err := m.CheckDetach(c); err != nil {
		return nil, err
	}
	v := m.s.renewVolume(m.s.Volumes[c.Volume])
	d := v.Disk.clone()
	if c.By.version() > 1 {
		m.revokeDisk(d, c.Host)
	} else {
		m.dropDiskHost(d, c.Host)
	}
	v.Disk, v.Changed = d, index
	return v.Clone(), nil
}

// detachAllDisks detaches all disks from a removed node. Another node may reuse the name, and the
// old node's credentials must not give access then.
func (m *Machine) detachAllDisks(index uint64, node string) {
	m.detachDisksIf(index, node, func(*Disk, *DiskHost) bool { return true })
}

// detachSharedDisks detaches the multi-host disks that processes on a fenced node have. The other
// hosts recover the state that the node left, and a process's pending writes must not overwrite the
// result when the node returns. Disks that the node's kernel has are kept, because the cluster can
// determine when a kernel may safely return.
func (m *Machine) detachSharedDisks(index uint64, node string) {
	m.detachDisksIf(index, node, func(d *Disk, h *DiskHost) bool { return d.MultiHost() && h.Process != "" })
}

func (m *Machine) detachDisksIf(index uint64, node string, which func(*Disk, *DiskHost) bool) {
	for _, v := range m.s.ListVolumes() {
		if h := v.Disk.Host(node); h == nil || !h.Member || !which(v.Disk, h) {
			continue
		}
		rec := m.s.renewVolume(m.s.Volumes[v.Config.UUID])
		d := v.Disk.clone()
		if d.Host(node).Grant != 0 { // only records since FormatWithTenants have a grant
			m.revokeDisk(d, node)
		} else {
			m.dropDiskHost(d, node)
		}
		rec.Disk, rec.Changed = d, index
	}
}

// disksOf returns the sorted names of the volumes that a node has attached as disks.
func (m *Machine) disksOf(node string) (out []string) {
	for _, v := range m.s.Volumes {
		if h := v.Disk.Host(node); h != nil && h.Member {
			out = append(out, v.Name)
		}
	}
	slices.Sort(out)
	return out
}

// checkNotDiskTarget returns an error if op would manually modify the dedicated target of a disk.
// The operations "change target" and "change lun" are allowed.
func (m *Machine) checkNotDiskTarget(op string, t *Target) error {
	v := m.s.Volumes[t.Disk]
	if t.Disk == "" || v == nil || op == opChangeTarget || op == opChangeLUN {
		return nil
	}
	why, next := "the target belongs to a disk and is managed by clusteradm disk", "run clusteradm disk list"
	if len(v.Disk.Hosts) > 0 {
		why = "the target belongs to disk " + v.Name + ", which is attached to " + v.Disk.Hosts[0].Name
	}
	return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: t.IQN, Why: why, Next: next}
}

// detachHint returns a hint with the command that detaches the volume from the host.
func (h *DiskHost) detachHint(v *Volume) string {
	if h.Member {
		return "run " + advice.Run("disk detach %s", v.Name) + ", on " + h.Name
	}
	return "run " + advice.Run("disk detach %s", v.Name) + " on " + h.Name + ", or with --host " + h.Name +
		" on this node if that host is gone"
}
