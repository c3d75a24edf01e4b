package storage

import (
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithDisks is the cluster format since which hosts attach volumes.
const FormatWithDisks = 2

// DiskLUN is the number of a volume under the target that is its disk.
const DiskLUN = 1

// Disk is how hosts have a volume as their disk. A filesystem of one machine is destroyed when two
// mount it, so one host has it at a time: the target made for the volume lets in nobody else, and
// no other target shows the volume. Filesystems that several hosts may mount are Shared.
type Disk struct {
	Target string     `json:"target,omitempty"` // of its own; empty: no host has it
	Hosts  []DiskHost `json:"hosts,omitempty"`  // by name
	Shared bool       `json:"shared,omitempty"`
	// GFS2 is on it: who attaches it need not say that it is shared.
	GFS2 bool `json:"gfs2,omitempty"`

	// Last is the host that had it last for itself, and Grant since when. A host that was shut out and
	// still has it mounted goes on only if nobody had it in between.
	Last  string `json:"last,omitempty"`
	Grant uint64 `json:"grant,omitempty"` // log index
}

// DiskHost is a host that has a disk.
type DiskHost struct {
	Name      string `json:"name"`
	Member    bool   `json:"member,omitempty"` // a node of the cluster, which fencing shuts out
	Initiator string `json:"initiator"`        // canonical
	Account   string `json:"account"`          // with which alone it logs in
	Since     uint64 `json:"since"`            // log index
	// Process of the host has the disk, by a name that no other one has; "": the host's kernel.
	Process string `json:"process,omitempty"`
}

func (d *Disk) clone() *Disk {
	if d == nil {
		return nil
	}
	c := *d
	c.Hosts = slices.Clone(d.Hosts)
	return &c
}

// Host finds a host that has the disk, nil if it does not.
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

// Exclusive tells whether one host has the volume for itself.
func (d *Disk) Exclusive() bool { return d != nil && len(d.Hosts) > 0 && !d.Shared }

// DiskAttach gives a host a volume as its disk: the target, the LUN, the account and who may log in
// are made with it, or it is refused. Repeated, it is no change. Value: Volume.
type DiskAttach struct {
	Volume    string `json:"volume"` // uuid
	Target    string `json:"target"` // iqn for a new one
	Host      string `json:"host"`
	Member    bool   `json:"member,omitempty"`
	Initiator string `json:"initiator"`
	Shared    bool   `json:"shared,omitempty"`
	GFS2      bool   `json:"gfs2,omitempty"`
	// InUse: a program of the host still has the disk, by the grant Grant.
	InUse bool   `json:"in_use,omitempty"`
	Grant uint64 `json:"grant,omitempty"`
	// Process of the host gets the disk instead of its kernel, and is the successor of After, which
	// is dead. Target is a new name then: After finds nothing under its own, should it live.
	Process string `json:"process,omitempty"`
	After   string `json:"after,omitempty"`
	// Account, Sealed and Key are the account of a host that is new here.
	Account string `json:"account"`
	Sealed  []byte `json:"sealed"`
	Key     string `json:"key"`
}

// DiskDetach takes a disk from a host; the target refuses it from then on. Value: Volume.
type DiskDetach struct {
	Volume  string `json:"volume"` // uuid
	Host    string `json:"host"`
	Process string `json:"process,omitempty"` // only if this one has it
}

// FSMKind implements fsm.Command.
func (DiskAttach) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindDiskAttach, 1 }

// FSMKind implements fsm.Command.
func (DiskDetach) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindDiskDetach, 1 }

func diskKinds() []fsm.Kind {
	return []fsm.Kind{
		{Number: kindDiskAttach, Name: "disk-attach", Since: FormatWithDisks, MaxVersion: 1,
			New: func() any { return new(DiskAttach) }},
		{Number: kindDiskDetach, Name: "disk-detach", Since: FormatWithDisks, MaxVersion: 1,
			New: func() any { return new(DiskDetach) }},
	}
}

// Validate implements fsm.Validator.
func (c *DiskAttach) Validate() error {
	if name, err := CanonicalInitiator(c.Initiator); err != nil || name != c.Initiator {
		return fmt.Errorf("attach disk: initiator name %q is not canonical", c.Initiator)
	}
	if b, err := hex.DecodeString(c.Key); err != nil || len(b) != 8 || len(c.Sealed) < 29 || len(c.Sealed) > 1024 {
		return fmt.Errorf("attach disk: the secret of %s is not sealed", c.Host)
	}
	return first(validName("host", c.Host), validIQN(c.Target), validAccount(c.Account))
}

// out is what machine 1 knows of nodes that cannot write any more.
type out interface{ IsOut(node string) bool }

// isOut tells whether a host with a disk is a node that is fenced, or none any more: it cannot write.
func (m *Machine) isOut(h *DiskHost) bool {
	o, ok := m.members.(out)
	return ok && h.Member && o.IsOut(h.Name)
}

func (m *Machine) diskAttach(index uint64, c *DiskAttach) (any, error) {
	const op = "attach disk"
	v, err := m.volume(op, c.Volume)
	if err != nil {
		return nil, err
	}
	if c.Member && m.isOut(&DiskHost{Name: c.Host, Member: true}) {
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name, Why: c.Host + " is no active member",
			Next: "run clusteradm status"}
	}
	if v.State != Ready {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name,
			Why: "the volume is " + string(v.State), Next: "run clusteradm volume show " + v.Name}
	}
	d := v.Disk.clone()
	if d == nil {
		d = &Disk{}
	}

	h := d.Host(c.Host)
	if h != nil && h.Member != c.Member {
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name,
			Why: "another host that is called " + c.Host + " has it", Next: "run clusteradm disk list"}
	}
	if h != nil && h.Process != c.Process && (h.Process == "" || h.Process != c.After) {
		return nil, h.busy(v)
	}
	if h != nil && h.Initiator == c.Initiator && h.Process == c.Process {
		return m.diskAgain(index, c, v, d)
	}
	if err := m.mayAttach(c, v, d); err != nil {
		return nil, err
	}
	if a := m.s.Accounts[c.Account]; a != nil && d.Host(c.Host) == nil && !m.ofDisk(d, c.Account) {
		return nil, &fsm.Error{Kind: fsm.KindExists, Op: op, Object: v.Name, Why: "an account is called " + c.Account,
			Next: "run clusteradm account delete " + c.Account}
	}
	if k := m.s.SealingKey(); k != "" && k != c.Key {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name,
			Why: "the accounts are sealed with key " + k + ", this one with " + c.Key, Next: "try again"}
	}

	// Nobody is left of those who had it, unless they share it.
	for _, h := range slices.Clone(d.Hosts) {
		if h.Name == c.Host || m.isOut(&h) {
			m.diskTake(d, h.Name)
		}
	}
	m.diskGive(index, c, v, d)
	return v.Clone(), nil
}

// busy refuses a disk to one part of a host while another part has it.
func (h *DiskHost) busy(v *Volume) error {
	why, next := h.Name+" has it as a disk of its kernel", "run clusteradm disk detach "+v.Name+", on "+h.Name
	if h.Process != "" {
		why = "a program of " + h.Name + " has it (clusteradm disk serve)"
	}
	return &fsm.Error{Kind: fsm.KindRefused, Op: "attach disk", Object: v.Name, Why: why, Next: next}
}

// diskAgain is for a host that has the disk already.
func (m *Machine) diskAgain(index uint64, c *DiskAttach, v *Volume, d *Disk) (any, error) {
	if c.InUse && c.Grant != 0 && c.Grant != d.Grant && !d.Shared {
		return nil, diskStale(v, c.Host)
	}
	if d.Shared && !d.GFS2 && !c.Shared && !c.GFS2 && len(d.Hosts) > 1 {
		return nil, diskMode(v, d)
	}
	d.Shared = d.Shared || c.Shared || c.GFS2
	d.GFS2 = d.GFS2 || c.GFS2
	if d.Shared != v.Disk.Shared || d.GFS2 != v.Disk.GFS2 {
		v.Disk, v.Changed = d, index
	}
	return v.Clone(), nil
}

// diskStale refuses a host that would go on with what it has in memory of a disk that others had since.
func diskStale(v *Volume, host string) error {
	return &fsm.Error{Kind: fsm.KindRefused, Op: "attach disk", Object: v.Name,
		Why:  host + " was shut out while it used the disk, and others may have written since: what it still has in memory would destroy that",
		Next: "reboot " + host + ", or run there: clusteradm disk detach " + v.Name + " --force"}
}

func diskMode(v *Volume, d *Disk) error {
	return &fsm.Error{Kind: fsm.KindRefused, Op: "attach disk", Object: v.Name,
		Why:  d.Hosts[0].Name + " has it as a shared disk",
		Next: "run clusteradm disk attach " + v.Name + " --shared, if its filesystem is made for several hosts"}
}

// mayAttach tells whether a host that does not have the disk may get it.
func (m *Machine) mayAttach(c *DiskAttach, v *Volume, d *Disk) error {
	refuse := func(why, next string) error {
		return &fsm.Error{Kind: fsm.KindRefused, Op: "attach disk", Object: v.Name, Why: why, Next: next}
	}
	var others []DiskHost
	for _, h := range d.Hosts {
		if h.Name != c.Host && !m.isOut(&h) {
			others = append(others, h)
		}
	}
	shared := c.Shared || c.GFS2 || d.GFS2
	switch {
	case len(others) > 0 && !d.Shared:
		return refuse(others[0].Name+" has it, and its filesystem would be destroyed if two hosts mounted it",
			others[0].giveBack(v))
	case len(others) > 0 && !shared:
		return diskMode(v, d)
	case c.InUse && !shared && (d.Last != c.Host || d.Grant != c.Grant):
		return diskStale(v, c.Host)
	}
	if t := m.s.Targets[c.Target]; t != nil && t.Disk != c.Volume {
		return refuse("there is a target "+c.Target+" already", "run clusteradm target delete "+c.Target)
	}
	if shared {
		return nil
	}
	for _, l := range m.s.LUNsOf(c.Volume) {
		if l.Target != d.Target {
			return refuse(fmt.Sprintf("it is LUN %d of %s, where others may use it", l.Number, l.Target),
				fmt.Sprintf("run clusteradm lun delete %s %d", l.Target, l.Number))
		}
	}
	return nil
}

// diskGive puts a host into the record, with all that it needs to log in.
func (m *Machine) diskGive(index uint64, c *DiskAttach, v *Volume, d *Disk) {
	h := DiskHost{Name: c.Host, Member: c.Member, Initiator: c.Initiator, Account: c.Account, Since: index,
		Process: c.Process}
	if len(d.Hosts) == 0 {
		d.Shared = c.Shared || c.GFS2 || d.GFS2
	}
	d.GFS2 = d.GFS2 || c.GFS2
	if !c.InUse { // else it goes on with the grant that it has
		d.Last, d.Grant = c.Host, index
	}
	d.Hosts = append(d.Hosts, h)
	slices.SortFunc(d.Hosts, func(a, b DiskHost) int { return cmpString(a.Name, b.Name) })
	if m.s.Accounts == nil {
		m.s.Accounts = map[string]*Account{}
	}
	m.s.Accounts[c.Account] = &Account{Name: c.Account, Sealed: slices.Clone(c.Sealed), Key: c.Key, Created: index,
		Request: fmt.Sprint("disk ", index)}

	t := m.s.Targets[d.Target]
	if t == nil {
		tid := 1
		for _, o := range m.s.ListTargets() { // by number
			if o.TID == tid {
				tid++
			}
		}
		d.Target = c.Target
		t = &Target{IQN: c.Target, TID: tid, Disk: c.Volume, LUNs: map[int]*LUN{}, Created: index,
			Request: fmt.Sprint("disk ", index)}
		m.s.Targets[t.IQN] = t
		m.bind(t, LUN{Number: DiskLUN, Volume: c.Volume, Request: t.Request})
	} else {
		t = m.s.renewTarget(t)
	}
	m.letIn(t, d)
	v.Disk, v.Changed = d, index
}

// letIn makes the hosts of d those that may log in to its target.
func (m *Machine) letIn(t *Target, d *Disk) {
	t.ACL, t.Auth = ACL{Accounts: map[string]string{}}, Auth{}
	for _, h := range d.Hosts {
		t.ACL.Initiators = append(t.ACL.Initiators, h.Initiator)
		t.ACL.Accounts[h.Initiator] = h.Account
		t.Auth.Incoming = append(t.Auth.Incoming, h.Account)
	}
	slices.Sort(t.ACL.Initiators)
	t.Generation = m.next()
}

// ofDisk tells whether an account is one of a disk's own.
func (m *Machine) ofDisk(d *Disk, account string) bool {
	return slices.ContainsFunc(d.Hosts, func(h DiskHost) bool { return h.Account == account })
}

// diskTake takes a host out of d, and with the last one all that was made for it.
func (m *Machine) diskTake(d *Disk, host string) {
	i := slices.IndexFunc(d.Hosts, func(h DiskHost) bool { return h.Name == host })
	if i < 0 {
		return
	}
	delete(m.s.Accounts, d.Hosts[i].Account)
	if len(m.s.Accounts) == 0 {
		m.s.Accounts = nil
	}
	if d.Hosts = slices.Delete(d.Hosts, i, i+1); len(d.Hosts) > 0 {
		if t := m.s.Targets[d.Target]; t != nil {
			m.letIn(m.s.renewTarget(t), d)
		}
		return
	}
	delete(m.s.Targets, d.Target)
	m.next()
	d.Target, d.Hosts, d.Shared, d.GFS2 = "", nil, false, false // another filesystem may be made now
}

func (m *Machine) diskDetach(index uint64, c *DiskDetach) (any, error) {
	v, err := m.volume("detach disk", c.Volume)
	if err != nil {
		return nil, err
	}
	if h := v.Disk.Host(c.Host); h == nil || c.Process != "" && h.Process != c.Process {
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: "detach disk", Object: v.Name,
			Why: c.Host + " does not have it", Next: "run clusteradm disk list"}
	}
	d := v.Disk.clone()
	m.diskTake(d, c.Host)
	v.Disk, v.Changed = d, index
	return v.Clone(), nil
}

// takeDisks ends that a removed node has disks: another machine may get its name, and what the old
// one knows must open nothing then.
func (m *Machine) takeDisks(index uint64, node string) {
	m.takeDisksIf(index, node, func(*Disk, *DiskHost) bool { return true })
}

// takeShared ends that programs of a fenced node have disks that others share: those recover what it left,
// and what a program still has to write must not come over that when the node is back. Of kernels it is
// known when they may come back.
func (m *Machine) takeShared(index uint64, node string) {
	m.takeDisksIf(index, node, func(d *Disk, h *DiskHost) bool { return d.Shared && h.Process != "" })
}

func (m *Machine) takeDisksIf(index uint64, node string, which func(*Disk, *DiskHost) bool) {
	for _, v := range m.s.ListVolumes() {
		if h := v.Disk.Host(node); h == nil || !h.Member || !which(v.Disk, h) {
			continue
		}
		rec := m.s.renewVolume(m.s.Volumes[v.Config.UUID])
		d := v.Disk.clone()
		m.diskTake(d, node)
		rec.Disk, rec.Changed = d, index
	}
}

// disksOf names the volumes that a node has as disks.
func (m *Machine) disksOf(node string) (out []string) {
	for _, v := range m.s.Volumes {
		if h := v.Disk.Host(node); h != nil && h.Member {
			out = append(out, v.Name)
		}
	}
	slices.Sort(out)
	return out
}

// ownDisk refuses to change a target, by hand, that was made for the host of a disk.
func (m *Machine) ownDisk(op string, t *Target) error {
	v := m.s.Volumes[t.Disk]
	if t.Disk == "" || v == nil || op == "change target" || op == "change lun" {
		return nil
	}
	why, next := "it is the disk of a host", "run clusteradm disk list"
	if len(v.Disk.Hosts) > 0 {
		why = "it is the disk " + v.Name + " of " + v.Disk.Hosts[0].Name
	}
	return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: t.IQN, Why: why, Next: next}
}

// held refuses what would show others a volume that is the disk of a host, or take it away.
func (v *Volume) held(op string) error {
	h := &v.Disk.Hosts[0]
	return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name, Why: "it is the disk of " + h.Name,
		Next: h.giveBack(v)}
}

// giveBack is the command that ends that a host has a volume.
func (h *DiskHost) giveBack(v *Volume) string {
	if h.Member {
		return "run clusteradm disk detach " + v.Name + ", on " + h.Name
	}
	return "run clusteradm disk detach " + v.Name + " on " + h.Name + ", or with --host " + h.Name + " here if that is gone"
}
