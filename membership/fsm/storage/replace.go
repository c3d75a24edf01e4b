package storage

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithReplace is the first cluster format in which a restored volume can take the identity of its
// original.
const FormatWithReplace = 4

// Replacement describes a volume that has passed its identity to another volume. The record is replaced,
// never modified.
type Replacement struct {
	// By is the UUID of the volume that has taken the identity.
	By string `json:"by"`
	// Name and Identity are what the replaced volume got instead.
	Name     string   `json:"name"`
	Identity Identity `json:"identity"`
	// Unrecorded is set if a recovered state has learned of the replacement from a label, and had no record of
	// By. DeletedLUNs then lists the LUNs that could not follow the identity.
	Unrecorded  bool   `json:"unrecorded,omitempty"`
	DeletedLUNs string `json:"deleted_luns,omitempty"`
}

// VolumeReplace gives an identity to a volume whose load is LoadFilled (SAFETY §10.4). If the volume Old
// has that identity, its name, tenant, settings, LUNs, reservations and users follow, and Old is kept. The
// load continues, so that hosts cannot use the new volume while a node may still serve Old. Repeating the
// command has no effect. Value: Volume.
type VolumeReplace struct {
	// Request replaces Volume.Request.
	Request string `json:"request"`
	// Old is the UUID of the original, which may be deleted or have no record. It may be empty.
	Old string `json:"old,omitempty"`
	// Identity is the result of Volume.PortableIdentity for the original.
	Identity Identity `json:"identity"`
	// Name and Owner are used unless Old is an existing volume.
	Name  string `json:"name"`
	Owner string `json:"owner,omitempty"`
	// Kept names the filled volume, and has the name and the identity that Old gets.
	Kept Replacement `json:"kept"`
	// Force allows the replacement of a volume that is in use. Its hosts lose the disk.
	Force bool `json:"force,omitempty"`
	// Spare means that Kept.By is a complete volume without users, instead of a filled one. It begins a load, which
	// must be finished like that of a restore. Since clusterformat.Recovery.
	Spare bool `json:"spare,omitempty"`
}

// FSMKind implements fsm.Command.
func (c VolumeReplace) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Spare {
		return fsm.Storage, kindVolumeReplace, 2
	}
	return fsm.Storage, kindVolumeReplace, 1
}

// Validate implements fsm.Validator.
func (c *VolumeReplace) Validate() error {
	if !c.Identity.validPortable() || c.Old == c.Kept.By {
		return fmt.Errorf("%s %s: the identity %+v is invalid, or the volume would replace itself", opReplace, c.Name, c.Identity)
	}
	return first(needRequest(opReplace, c.Request), validName("volume", c.Name), CheckOwnedName(c.Name, c.Owner), c.Kept.validate())
}

func (r *Replacement) validate() error {
	if !IsUUID(r.By) || !r.Identity.validPortable() {
		return fmt.Errorf("%s: invalid replacement %+v", opReplace, *r)
	}
	return validName("volume", r.Name)
}

// follower is an optional interface of Reservations and Users, for the references that they record.
type follower interface {
	// VolumeReplaced changes all references to the volume with the UUID old.
	VolumeReplaced(index uint64, old, replacement string)
}

// handingOver declares that a command changes the followers, so that the workers receive their new state.
func handingOver(k fsm.Kind) fsm.Kind {
	k.Touches = []fsm.ID{fsm.PR, fsm.Service, fsm.Config}
	return k
}

const opReplace = "replace volume"

// IsReplaced reports whether the volume has passed its identity to another volume, and remains only as a
// precaution. A rename makes it an ordinary volume again.
func (v *Volume) IsReplaced() bool { return v.Replaced != nil && v.Replaced.Name == v.Name }

// AwaitsIdentity reports whether a restore has filled the volume, which has not replaced its original yet.
func (v *Volume) AwaitsIdentity() bool {
	return v.State == Ready && v.Loading != nil && v.Loading.State == LoadFilled && v.Identity.UUID == ""
}

// CheckReplace returns the error that Apply would return for c if the filled volume had the given size and
// block size. It ignores the users of the original. Call it inside fsm.FSM.View.
func (m *Machine) CheckReplace(c *VolumeReplace, size int64, blockSize int) error {
	old, others := m.s.Volumes[c.Old], *m.s
	others.Volumes, others.Deleted = maps.Clone(m.s.Volumes), maps.Clone(m.s.Deleted)
	delete(others.Volumes, c.Old)
	delete(others.Deleted, c.Old)
	if err := others.checkIdentity(opReplace, &NewVolume{Name: c.Name, Identity: c.Identity}); err != nil {
		return err
	}
	if was := cmp.Or(old, m.s.Deleted[c.Old]); was != nil {
		if was.IdentityUUID() != c.Identity.UUID {
			return &fsm.Error{Kind: fsm.KindConflict, Op: opReplace, Object: c.Name, Next: "run clusteradm volume list",
				Why: "another restore has replaced the volume in the meantime"}
		}
		if err := m.s.checkKept(&c.Kept); err != nil {
			return err
		}
	}
	if old == nil {
		return first(m.s.checkNameFree(c.Name), m.checkQuota(opReplace, c.Name, c.Owner, size, true))
	}
	// The original leaves the tenant, so only growth counts against the quota.
	return first(old.checkReplaceable(size, blockSize), m.checkQuota(opReplace, old.Name, old.Owner, size-old.requestedSize(), false))
}

func (s *State) checkNameFree(name string) error {
	if s.VolumeByName(name) == nil {
		return nil
	}
	return &fsm.Error{Kind: fsm.KindExists, Op: opReplace, Object: name, Why: "another volume has this name",
		Next: "run " + advice.Run("volume show %s", name)}
}

// checkKept returns an error if the name or the identity for a replaced volume is in use.
func (s *State) checkKept(r *Replacement) error {
	return first(s.checkNameFree(r.Name), s.checkIdentity(opReplace, &NewVolume{Name: r.Name, Identity: r.Identity}))
}

// checkReplaceable returns an error unless hosts could use a volume of the given geometry instead of v.
func (v *Volume) checkReplaceable(size int64, blockSize int) error {
	refusal := &fsm.Error{Kind: fsm.KindRefused, Op: opReplace, Object: v.Name, Next: "run " + advice.Run("volume show %s", v.Name)}
	switch {
	case v.State != Ready:
		refusal.Why = "the volume is " + string(v.State)
	case v.IsView():
		refusal.Why = "the volume is a read-only view of a snapshot"
	case blockSize != v.Config.BlockSize:
		refusal.Why = fmt.Sprintf("its block size is %d bytes, but that of the backup is %d", v.Config.BlockSize, blockSize)
	case size < v.requestedSize():
		refusal.Why = "the volume has grown to " + sizeText(v.requestedSize()) + " during the restore, and must not shrink"
	default:
		return first(v.CheckNotHidden(opReplace), v.checkLoaded(opReplace))
	}
	return refusal
}

// PermitReplace returns an error if one of the users refuses the replacement of the named volume. Force
// overrides all users but a running service that has attached the volume by its UUID, because that service
// could no longer release its disk.
func (us Uses) PermitReplace(volume string, force bool) error {
	if force {
		us = us.Without(func(u Use) bool { return !u.Running || u.ByName })
	}
	return us.Permit(OpReplace, volume)
}

func (c *VolumeReplace) apply(m *Machine, index uint64) (any, error) {
	v := m.s.Volumes[c.Kept.By]
	switch {
	case v == nil:
		return nil, noSuchVolume(opReplace, c.Kept.By)
	case v.Identity.UUID == c.Identity.UUID:
		return v.Clone(), nil
	case c.Spare:
		if err := m.checkSpare(v, c.Old); err != nil {
			return nil, err
		}
	case !v.AwaitsIdentity():
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: opReplace, Object: c.Name,
			Why:  "volume " + v.Name + " is not waiting to replace it, so its contents are in doubt",
			Next: "run " + advice.Run("volume show %s", v.Name)}
	}
	if err := m.CheckReplace(c, v.Config.Size, v.Config.BlockSize); err != nil {
		return nil, err
	}
	old := m.s.Volumes[c.Old]
	if old != nil {
		if err := m.Uses(c.Old).PermitReplace(old.Name, c.Force); err != nil {
			return nil, err
		}
	}
	v = m.s.renewVolume(v)
	v.Request = c.Request
	if c.Spare {
		v.Loading, v.Replaced = &Loading{Kind: LoadRestore, State: LoadFilled, Source: "a spare copy"}, nil
		v.Short = max(0, old.IntendedReplicas()-len(v.Config.Members()))
	}
	if old != nil {
		m.inheritFromOriginal(index, v, old)
	} else {
		v.setIdentity(index, c.Name, c.Owner, c.Identity)
	}
	m.handOver(index, c.Old, c.Kept)
	return v.Clone(), nil
}

// checkSpare returns an error unless the volume v may take the place of the volume with the UUID old.
func (m *Machine) checkSpare(v *Volume, old string) error {
	switch {
	case m.s.Volumes[old] == nil:
		return noSuchVolume(opReplace, old)
	case m.s.Volumes[old].Encrypted && !v.Encrypted:
		return &fsm.Error{Kind: fsm.KindRefused, Op: opReplace, Object: m.s.Volumes[old].Name,
			Why: "the spare copy " + v.Name + " is not encrypted", Next: "use that volume instead"}
	case v.State != Ready || v.Unproven() || v.IsView() || v.Rollback != nil:
		return &fsm.Error{Kind: fsm.KindRefused, Op: opReplace, Object: m.s.Volumes[old].Name,
			Why: "the spare copy " + v.Name + " is not ready", Next: "run " + advice.Run("volume show %s", v.Name)}
	}
	return first(v.CheckNotHidden(opReplace), v.checkLoaded(opReplace), m.Uses(v.Config.UUID).Permit(OpDelete, v.Name))
}

func (v *Volume) setIdentity(index uint64, name, owner string, id Identity) {
	if id.Name == name {
		id.Name = ""
	}
	v.Name, v.Owner, v.Identity, v.FormerName = name, owner, id, ""
	v.Revision, v.Changed = max(index, v.Revision+1), index
}

// inheritFromOriginal gives v the identity and the settings of old. The minimum of in-sync replicas is not
// copied, because v may have fewer replicas.
func (m *Machine) inheritFromOriginal(index uint64, v, old *Volume) {
	settings := old.Settings()
	settings.MinInSync, settings.WriteThrough = v.Config.MinInSync, settings.WriteThrough || v.WriteThrough
	v.setSettings(index, settings)
	v.SourceAccess = SourceFree
	if m.inheritsProtection(old, "") {
		v.SourceAccess = SourceProtected
	}
	v.Revision = max(v.Revision, old.Revision)
	v.setIdentity(index, old.Name, old.Owner, old.PortableIdentity())
}

// handOver takes the identity from the volume with the UUID id, if it has a record, and changes all
// references to that volume. Its LUNs are deleted if the volume r.By has no record.
func (m *Machine) handOver(index uint64, id string, r Replacement) {
	if id == "" {
		return
	}
	if old := m.s.Volumes[id]; old != nil {
		if old.Disk != nil {
			m.detachHostsOf(index, old, func(DiskHost) bool { return true })
		}
		m.s.renewVolume(m.s.Volumes[id]).markReplaced(index, r)
	} else if old := m.s.Deleted[id]; old != nil {
		m.s.Deleted[id] = new(old.Clone())
		m.s.Deleted[id].markReplaced(index, r)
	}
	for _, l := range m.s.LUNsOf(id) {
		t := m.s.renewTarget(m.s.Targets[l.Target])
		l.Volume = r.By
		if m.s.Volumes[r.By] != nil {
			m.bind(t, l) // with a new generation, so that no session continues
			continue
		}
		delete(t.LUNs, l.Number)
		m.retire(&l)
		m.s.prunePaths(t.IQN)
		t.Generation = m.next()
	}
	m.s.redirectRetiredLUNs(id, r.By)
	m.s.redirectHosts(id, r.By)
	for _, machine := range []any{m.reserved, m.users} {
		if f, ok := machine.(follower); ok {
			f.VolumeReplaced(index, id, r.By)
		}
	}
}

// markReplaced also takes v from its tenant and from the schedules that select it by its labels.
func (v *Volume) markReplaced(index uint64, r Replacement) {
	settings := v.Settings()
	settings.Labels, settings.Reserved = nil, false
	v.setSettings(index, settings)
	v.Replaced, v.Request, v.SourceAccess = &r, "", SourceProtected
	v.setIdentity(index, r.Name, "", r.Identity)
}

func (s *State) redirectRetiredLUNs(from, to string) {
	all := maps.Clone(s.RetiredLUNs)
	for iqn, numbers := range s.RetiredLUNs {
		all[iqn] = maps.Clone(numbers)
		for n, volume := range numbers {
			if volume == from {
				all[iqn][n] = to
			}
		}
	}
	s.RetiredLUNs = all
}

func (s *State) redirectHosts(from, to string) {
	all := maps.Clone(s.Hosts)
	for name, old := range s.Hosts {
		ids := old.VolumeIDs()
		if i := slices.Index(ids, from); i >= 0 {
			h := *old
			ids[i] = to
			h.Volumes = strings.Join(slices.Compact(slices.Sorted(slices.Values(ids))), ",")
			all[name] = &h
		}
	}
	s.Hosts = all
}

// missesReplacement reports whether the label proves that the record still has an identity that the volume
// has passed on. After a forced quorum, the hosts may have continued with the other replicas instead.
func (v *Volume) missesReplacement(l *LabelState) bool {
	return l.Replaced != nil && v.Replaced == nil && l.Revision > v.Revision && (v.Unproven() || len(v.Config.Members()) == 1)
}

// repeatReplacement brings a record that is older than the replacement r up to date, so that hosts never get
// the replaced data under the identity again. It returns the current record.
func (m *Machine) repeatReplacement(index uint64, v *Volume, r Replacement) *Volume {
	if v.Identity.UUID == r.Identity.UUID { // the record was adopted from this label
		v.Replaced, v.SourceAccess = &r, SourceProtected
		return v
	}
	if m.s.VolumeByName(r.Name) != nil {
		r.Name = "replaced-" + v.Config.UUID
	}
	next := m.s.Volumes[r.By]
	undone := next != nil && next.IsReplaced() && next.Replaced.By == v.Config.UUID // v has given the identity back
	if v.IsHidden() || m.s.checkKept(&r) != nil || next != nil && (next.State != Ready || next.Identity.UUID != "" && !undone || next == v) {
		return v
	}
	r.Unrecorded, r.DeletedLUNs = next == nil, ""
	if next != nil {
		next = m.s.renewVolume(next)
		if undone {
			next.Replaced = nil
		}
		m.inheritFromOriginal(index, next, v)
	} else {
		var luns []string
		for _, l := range m.s.LUNsOf(v.Config.UUID) {
			luns = append(luns, fmt.Sprintf("LUN %d of %s", l.Number, l.Target))
		}
		r.DeletedLUNs = strings.Join(slices.Sorted(slices.Values(luns)), ", ")
	}
	m.handOver(index, v.Config.UUID, r)
	return m.s.Volumes[v.Config.UUID]
}
