package storage

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

const opAttach = "attach disk"

// MaxDiskHosts is the highest value of DiskAttach.MaxHosts.
const MaxDiskHosts = 1024

// DiskAttach attaches a volume to a host as a disk. It creates the target, the LUN, the account and
// the access list, or it is refused as a whole. The command is idempotent. Its result is a Volume.
type DiskAttach struct {
	Volume    string `json:"volume"` // UUID
	Target    string `json:"target"` // IQN to use if a target is created
	Host      string `json:"host"`
	Member    bool   `json:"member,omitempty"`
	Initiator string `json:"initiator"`
	Shared    bool   `json:"shared,omitempty"`
	GFS2      bool   `json:"gfs2,omitempty"`
	// InUse is set if a process on the host still has the disk open under the grant in Grant.
	InUse bool   `json:"in_use,omitempty"`
	Grant uint64 `json:"grant,omitempty"`
	// Process, if set, names the process that gets the disk instead of the host's kernel. It
	// replaces the process After, which is presumed dead. Target is then a new name, so After finds
	// no target if it is still alive.
	Process string `json:"process,omitempty"`
	After   string `json:"after,omitempty"`
	// Account, Sealed and Key are the CHAP account for a host that is new or needs a new secret.
	Account string `json:"account"`
	Sealed  []byte `json:"sealed"`
	Key     string `json:"key"`

	// The following fields require payload version 2, which is used whenever By is set.

	By DiskCaller `json:"by,omitzero"`
	// Held requires that the host has the disk already. The command then only replaces a secret
	// that is older than the host's token.
	Held bool `json:"held,omitempty"`
	// ReadOnly makes the disk write-protected for this host.
	ReadOnly bool `json:"read_only,omitempty"`
	// MaxHosts limits the number of hosts of a shared disk. The first host sets it, and 0 means no
	// limit.
	MaxHosts int `json:"max_hosts,omitempty"`
	// Join names the host that has the disk exclusively. The new host is attached in addition to
	// that host. When either host detaches, the remaining host has the disk exclusively.
	Join string `json:"join,omitempty"`
}

// FSMKind implements fsm.Command.
func (c DiskAttach) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Storage, kindDiskAttach, c.By.version()
}

// Validate implements fsm.Validator.
func (c *DiskAttach) Validate() error {
	if name, err := CanonicalInitiator(c.Initiator); err != nil || name != c.Initiator {
		return fmt.Errorf("attach disk: initiator name %q is not in canonical form", c.Initiator)
	}
	if b, err := hex.DecodeString(c.Key); err != nil || len(b) != 8 || len(c.Sealed) < 29 || len(c.Sealed) > 1024 {
		return fmt.Errorf("attach disk: the CHAP secret of %s is not encrypted", c.Host)
	}
	return first(validName("host", c.Host), validIQN(c.Target), validAccount(c.Account), c.validateVersion2())
}

func (c *DiskAttach) validateVersion2() error {
	switch {
	case c.By.version() == 1 && (c.Held || c.ReadOnly || c.MaxHosts != 0 || c.Join != ""):
		return errors.New("attach disk: held, read_only, max_hosts and join require the caller's identity")
	case c.By.version() == 1:
		return nil
	case c.Member != (c.By.Kind == ByNode):
		return errors.New("attach disk: the disks of a cluster node can be attached only by that node")
	case c.MaxHosts < 0 || c.MaxHosts > MaxDiskHosts:
		return fmt.Errorf("attach disk: invalid max_hosts %d: must be 0 to %d", c.MaxHosts, MaxDiskHosts)
	}
	return c.By.validate(c.Host)
}

// AttachEffect describes how an accepted DiskAttach changes the state.
type AttachEffect int

// The possible effects of a DiskAttach.
const (
	// AttachNothing means that the host already has the disk as requested.
	AttachNothing AttachEffect = iota
	// AttachUpdate means that the host has the disk, and the command only replaces the secret or
	// records an operator's approval of the attachment. Only version 2 commands make these changes.
	AttachUpdate
	// AttachShare means that the host has the disk, which becomes shared or is marked as GFS2.
	AttachShare
	// AttachNew means that the host gets the disk.
	AttachNew
)

// CheckAttach returns what Apply would do with c in the current state, or its refusal. It changes
// nothing, and already uses the rules of FormatWithUses in earlier formats. Call it inside fsm.FSM.View.
func (m *Machine) CheckAttach(c *DiskAttach) (AttachEffect, error) {
	return m.checkAttach(c, FormatWithUses)
}

func (m *Machine) checkAttach(c *DiskAttach, format uint32) (AttachEffect, error) {
	v, err := m.authorize(c.By, c.Host, c.Volume, m.s.Volumes[c.Volume])
	if err != nil {
		return 0, err
	}
	effect, err := m.attachEffect(c, v, format)
	if err != nil {
		return 0, err
	}
	if effect == AttachNew || m.replacesSecret(c, v.Disk.Host(c.Host)) {
		return max(effect, AttachUpdate), m.checkAccount(c, v)
	}
	return effect, nil
}

func (m *Machine) attachEffect(c *DiskAttach, v *Volume, format uint32) (AttachEffect, error) {
	if c.Held {
		h, err := m.Attachment(c.By, v, c.Host, c.Member, c.Process)
		if err == nil && c.InUse && !v.Disk.continues(h, c.Grant) {
			err = diskStale(v, c.Host)
		}
		return AttachNothing, err
	}
	if err := m.refuseManaged(opAttach, c.By); err != nil {
		return 0, err
	}
	if c.Member && m.isFenced(&DiskHost{Name: c.Host, Member: true}) {
		return 0, refuseAttach(v, "", c.Host+" is not an active cluster member", "run clusteradm status")
	}
	if err := first(v.CheckNotHidden(opAttach), v.checkLoaded(opAttach)); err != nil {
		return 0, err
	}
	if v.State != Ready {
		return 0, &fsm.Error{Kind: fsm.KindConflict, Op: opAttach, Object: v.Name,
			Why: "the volume is " + string(v.State), Next: "run " + advice.Run("volume show %s", v.Name)}
	}
	h := v.Disk.Host(c.Host)
	switch {
	case h == nil:
	case h.Member != c.Member:
		return 0, refuseAttach(v, fsm.ReasonAttached,
			"the disk is attached to a different host that is also named "+c.Host, "run clusteradm disk list")
	case h.Process != c.Process && (h.Process == "" || h.Process != c.After):
		return 0, h.busyError(v)
	case h.ReadOnly != c.ReadOnly:
		return 0, accessMismatch(v, h)
	case h.Initiator == c.Initiator && h.Process == c.Process:
		return m.checkReattach(c, v, h)
	}
	return AttachNew, m.checkNewHost(c, v, cmp.Or(v.Disk, &Disk{}), format)
}

// checkReattach checks the request of a host that already has the disk. The host keeps the volume
// even if its token could not attach it now, because an operator or an earlier release granted it.
func (m *Machine) checkReattach(c *DiskAttach, v *Volume, h *DiskHost) (AttachEffect, error) {
	d, shared := v.Disk, c.Shared || c.GFS2
	switch {
	case c.InUse && c.Grant != 0 && (!d.Shared || h.Grant != 0) && !d.continues(h, c.Grant):
		return 0, diskStale(v, c.Host)
	case c.By.Kind == ByTenant && c.Shared != d.Shared, shared && d.joined():
		return 0, mismatch(v, c.Host+" has already attached it as "+d.mode(), "run "+advice.Run("disk detach %s", v.Name)+
			" first")
	case d.Shared && !d.GFS2 && !shared && len(d.Hosts) > 1:
		return 0, m.sharedByOthers(c, v, fsm.ReasonMismatch)
	case d.Shared && c.MaxHosts != 0 && c.MaxHosts != d.MaxHosts:
		return 0, limitMismatch(v)
	case shared && !d.Shared, c.GFS2 && !d.GFS2:
		return AttachShare, nil
	case c.By.Kind == ByOperator && !h.Approved:
		return AttachUpdate, nil
	}
	return AttachNothing, nil
}

// checkNewHost checks the request of a host, or of a process, that does not have the disk yet.
func (m *Machine) checkNewHost(c *DiskAttach, v *Volume, d *Disk, format uint32) error {
	if c.By.HasToken() && d.Host(c.Host) == nil && m.enforce(OpAttachByToken, v) != nil {
		next := "run " + advice.Run("disk attach %s --shared --print %s", v.Name, c.Host) +
			" on a node, if the volume is meant to be shared"
		if c.Process != "" { // an operator can attach the disk only to the host's kernel
			next = "run clusteradm disk serve iscsi://NODE/IQN/LUN --nbd SOCKET if the volume is a LUN whose " +
				"access list admits this host, or serve it with --shared on a node"
		}
		return refuseAttach(v, fsm.ReasonAttached,
			"a service or another target uses the volume, so a token cannot attach it", next)
	}
	if d.Host(c.Host) == nil && format >= FormatWithUses {
		if err := m.checkInheritedProtection(c, v); err != nil {
			return err
		}
	}
	shared := c.Shared || c.GFS2 || d.GFS2
	others := slices.DeleteFunc(slices.Clone(d.Hosts), func(h DiskHost) bool { return h.Name == c.Host || m.isFenced(&h) })
	if len(others) > 0 {
		if err := m.checkOthers(c, v, others, shared); err != nil {
			return err
		}
	}
	if c.InUse && !d.mayResume(c, shared, len(others)) {
		return diskStale(v, c.Host)
	}
	if t := m.s.Targets[c.Target]; t != nil && t.Disk != c.Volume {
		if c.By.HasToken() {
			return refuseAttach(v, "", "the disk's target name is already in use", "run clusteradm target list, on a node")
		}
		return refuseAttach(v, "", "target "+c.Target+" already exists", "run "+advice.Run("target delete %s", c.Target))
	}
	if len(others) == 0 && format >= FormatWithUses {
		shared = c.Shared || c.GFS2 // grantDisk drops all hosts, and the disk then loses its GFS2 mark
	}
	if shared {
		return nil
	}
	err := m.enforce(OpAttachExclusively, v)
	if err != nil && c.By.HasToken() {
		return m.sharedByOthers(c, v, fsm.ReasonMismatch)
	}
	return err
}

// mayResume reports whether a host that still has the disk open may get a new secret for it, because
// no other host can have written while the host had no access (SAFETY §4.8).
func (d *Disk) mayResume(c *DiskAttach, shared bool, others int) bool {
	switch h := d.Host(c.Host); {
	case shared && c.By.version() == 1:
		return true
	case shared && h != nil:
		return d.continues(h, c.Grant)
	}
	return others == 0 && d.Last == c.Host && d.Grant == c.Grant
}

// checkOthers checks whether a host may attach a disk that other hosts already have.
func (m *Machine) checkOthers(c *DiskAttach, v *Volume, others []DiskHost, shared bool) error {
	d, holder := v.Disk, &others[0]
	// A host token never joins, because only the owner of both hosts can coordinate their writes.
	joins := c.Join == holder.Name && len(others) == 1 && !shared && c.By.Kind != ByHost && m.VisibleHost(c.By, holder)
	switch {
	case !d.Shared && !joins:
		next := "run clusteradm disk list, on a node"
		if m.VisibleHost(c.By, holder) {
			next = holder.detachHint(v)
		}
		return refuseAttach(v, fsm.ReasonAttached,
			m.nameFor(c.By, holder)+
				" has attached the disk, and its filesystem would be corrupted if two hosts mounted it", next)
	case d.Shared && !shared:
		return m.sharedByOthers(c, v, fsm.ReasonAttached)
	case d.Shared && c.MaxHosts != 0 && c.MaxHosts != d.MaxHosts:
		return limitMismatch(v)
	case d.MaxHosts != 0 && len(others) >= d.MaxHosts:
		return refuseAttach(v, fsm.ReasonAttached, fmt.Sprintf("the disk has reached its limit of %d hosts", d.MaxHosts),
			"run clusteradm disk list, and detach the disk from one host")
	case c.By.version() > 1 && slices.ContainsFunc(others, func(h DiskHost) bool { return h.Initiator == c.Initiator }):
		return refuseAttach(v, fsm.ReasonAttached, "another host has attached the disk with the initiator name "+c.Initiator,
			"run clusteradm disk list -o wide, on a node")
	}
	return nil
}

// checkAccount checks whether the command's account can be created.
func (m *Machine) checkAccount(c *DiskAttach, v *Volume) error {
	d := cmp.Or(v.Disk, &Disk{})
	h := d.Host(c.Host)
	taken := m.s.Accounts[c.Account] != nil && h == nil && !m.isDiskAccount(d, c.Account)
	if c.By.version() > 1 && h != nil {
		// Sessions are closed only if their account name disappears, so a new secret needs a new
		// name.
		taken = m.s.Accounts[c.Account] != nil && (h.Account != c.Account || m.replacesSecret(c, h))
	}
	if taken {
		return &fsm.Error{Kind: fsm.KindExists, Op: opAttach, Object: v.Name,
			Why:  "an account already exists with the name " + c.Account,
			Next: "run " + advice.Run("account delete %s", c.Account)}
	}
	if k := m.s.SealingKey(); k != "" && k != c.Key {
		return &fsm.Error{Kind: fsm.KindConflict, Op: opAttach, Object: v.Name,
			Why:  "the existing accounts are encrypted with key " + k + ", but the new account uses key " + c.Key,
			Next: "try again"}
	}
	return nil
}

// replacesSecret reports whether c is the first request with a new token for the disk of h.
func (m *Machine) replacesSecret(c *DiskAttach, h *DiskHost) bool {
	return h != nil && c.By.Kind == ByHost && m.s.SecretOutdated(h)
}

func refuseAttach(v *Volume, reason, why, next string) error {
	return &fsm.Error{Kind: fsm.KindRefused, Reason: reason, Op: opAttach, Object: v.Name, Why: why, Next: next}
}

// mismatch returns the error for a disk that is already attached with different parameters.
func mismatch(v *Volume, why, next string) error {
	return &fsm.Error{Kind: fsm.KindExists, Reason: fsm.ReasonMismatch, Op: opAttach, Object: v.Name, Why: why, Next: next}
}

func accessMismatch(v *Volume, h *DiskHost) error {
	if h.ReadOnly {
		return mismatch(v, h.Name+" has attached the disk read-only",
			"add --read-only, or run "+advice.Run("disk detach %s", v.Name)+" first")
	}
	return mismatch(v, h.Name+" has attached the disk with write access", "run "+advice.Run("disk detach %s", v.Name)+
		" first")
}

func limitMismatch(v *Volume) error {
	return mismatch(v, fmt.Sprintf("the disk is already shared with max_hosts %d", v.Disk.MaxHosts),
		"repeat the request with that value")
}

// busyError returns the error for a request from a host on which the kernel or another process
// already has the disk.
func (h *DiskHost) busyError(v *Volume) error {
	why := h.Name + " has attached the disk as a kernel block device"
	if h.Process != "" {
		why = "a process on " + h.Name + " is using the disk (clusteradm disk serve)"
	}
	return refuseAttach(v, fsm.ReasonAttached, why, "run "+advice.Run("disk detach %s", v.Name)+", on "+h.Name)
}

// diskStale returns the error for a host that would resume with stale cached data, because other
// hosts may have had the disk in the meantime.
func diskStale(v *Volume, host string) error {
	return refuseAttach(v, fsm.ReasonStaleGrant,
		host+" lost access while it was using the disk, and other hosts may have written to it since; "+
			"the host's cached data would overwrite those writes",
		"reboot "+host+", or run this on that host: "+advice.Run("disk detach %s --force", v.Name))
}

// sharedByOthers returns the error for a request for exclusive access to a shared disk.
func (m *Machine) sharedByOthers(c *DiskAttach, v *Volume, reason string) error {
	return refuseAttach(v, reason, m.nameFor(c.By, &v.Disk.Hosts[0])+" has attached it as a shared disk",
		"run "+advice.Run("disk attach %s --shared", v.Name)+" if the disk has a cluster filesystem")
}

func (m *Machine) diskAttach(index uint64, c *DiskAttach) (any, error) {
	effect, err := m.checkAttach(c, m.format())
	if err != nil {
		return nil, err
	}
	v := m.s.Volumes[c.Volume]
	if effect == AttachNothing {
		return v.Clone(), nil
	}
	d := cmp.Or(v.Disk.clone(), &Disk{})
	if c.By.version() > 1 && !d.Shared {
		for i := range d.Hosts { // another host may change d.Grant from now on
			d.Hosts[i].Grant = d.GrantOf(&d.Hosts[i])
		}
	}
	if effect == AttachNew {
		m.grantDisk(index, c, d)
	} else {
		m.diskUpdate(index, c, d)
	}
	v = m.s.renewVolume(v)
	v.Disk, v.Changed = d, index
	return v.Clone(), nil
}

// diskUpdate applies the request of a host that has the disk already.
func (m *Machine) diskUpdate(index uint64, c *DiskAttach, d *Disk) {
	h := d.Host(c.Host)
	if !c.Held {
		if !d.Shared && (c.Shared || c.GFS2) {
			d.Shared, d.MaxHosts = true, c.MaxHosts
		}
		d.GFS2 = d.GFS2 || c.GFS2
		h.Approved = h.Approved || c.By.Kind == ByOperator
	}
	if m.replacesSecret(c, h) {
		delete(m.s.Accounts, h.Account)
		h.Account, h.Token, h.SecretReplaced = c.Account, c.By.Key, true
		m.putDiskAccount(index, c)
		m.admitOnlyDiskHosts(m.s.renewTarget(m.s.Targets[d.Target]), d)
	}
}

// grantDisk adds a host to d and sets up the account, target and access list that the host needs to
// log in.
func (m *Machine) grantDisk(index uint64, c *DiskAttach, d *Disk) {
	h := DiskHost{Name: c.Host, Member: c.Member, Initiator: c.Initiator, Account: c.Account, Since: index,
		Process: c.Process, ReadOnly: c.ReadOnly, Approved: c.By.Kind == ByOperator}
	for _, old := range slices.Clone(d.Hosts) {
		if old.Name == c.Host || m.isFenced(&old) {
			m.dropDiskHost(d, old.Name)
		}
	}
	if len(d.Hosts) == 0 {
		if d.Shared = c.Shared || c.GFS2 || d.GFS2; d.Shared {
			d.MaxHosts = c.MaxHosts
		}
	}
	d.GFS2 = d.GFS2 || c.GFS2
	if !c.InUse { // otherwise the host continues under its grant
		d.Last, d.Grant = c.Host, index
	}
	if c.By.version() > 1 {
		h.Grant = index
		if c.InUse {
			h.Grant = c.Grant
		}
		d.Last = c.Host // a fenced node that was dropped above must not continue
		if rec := m.s.Hosts[c.Host]; rec != nil && !c.Member {
			h.Token = rec.Key
		}
	}
	d.Hosts = append(d.Hosts, h)
	slices.SortFunc(d.Hosts, func(a, b DiskHost) int { return cmpString(a.Name, b.Name) })
	m.putDiskAccount(index, c)

	t := m.s.Targets[d.Target]
	if t == nil {
		tid := m.firstDiskTID()
		for _, o := range m.s.ListTargets() { // sorted by TID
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
	m.admitOnlyDiskHosts(t, d)
}

func (m *Machine) putDiskAccount(index uint64, c *DiskAttach) {
	if m.s.Accounts == nil {
		m.s.Accounts = map[string]*Account{}
	}
	m.s.Accounts[c.Account] = &Account{Name: c.Account, Sealed: slices.Clone(c.Sealed), Key: c.Key, Created: index,
		Request: fmt.Sprint("disk ", index)}
}

// firstDiskTID returns the lowest number for the target of a disk. From cluster format 4, the low
// numbers stay free for scripts that run tgtadm with a fixed --tid.
func (m *Machine) firstDiskTID() int {
	if m.format() >= 4 {
		return 1001
	}
	return 1
}
