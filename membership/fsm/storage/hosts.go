package storage

import (
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Host is a host outside the cluster that may attach disks. A record is replaced, never modified.
type Host struct {
	Name string `json:"name"`
	// Key identifies the host's only valid key (pki.Identity.Key). It is empty after a revocation.
	Key     string `json:"key"`
	Created uint64 `json:"created"` // log index

	// Since FormatWithTenants.

	// Volumes has the UUIDs of the volumes that the host may attach, with commas between them. If it
	// is empty, the host may attach any free volume of its tenant, or without a tenant.
	Volumes string `json:"volumes,omitempty"`
	// Tenant is the tenant that manages the host, or empty. A managed host attaches nothing itself.
	// It only fetches the grants of the disks that its tenant has attached for it.
	Tenant string `json:"tenant,omitempty"`
	// Expires is the end of the token's validity. It is zero for a managed host, and for a token of
	// cluster format 2 until the host uses it.
	Expires time.Time `json:"expires,omitzero"`
	// RevokedKey is the key that the host had before a revocation.
	RevokedKey string `json:"revoked_key,omitempty"`
	// Issued is the time of the token's creation or last renewal, if Expires is set.
	Issued time.Time `json:"issued,omitzero"`

	// EarlierRevokedKeys has the revoked keys of a managed host that has registered another key since,
	// with commas between them. Since formatWithLastingRevocations.
	EarlierRevokedKeys string `json:"earlier_revoked_keys,omitempty"`
}

// formatWithLastingRevocations is the first cluster format in which the key of a managed host stays
// revoked for all hosts of its tenant until the host's record is removed.
const formatWithLastingRevocations = 4

// RevokedKeys returns all revoked keys that the record holds.
func (h *Host) RevokedKeys() []string {
	return strings.FieldsFunc(h.EarlierRevokedKeys+","+h.RevokedKey, func(r rune) bool { return r == ',' })
}

// VolumeIDs returns the UUIDs in Volumes.
func (h *Host) VolumeIDs() []string {
	return strings.FieldsFunc(h.Volumes, func(r rune) bool { return r == ',' })
}

// Allows reports whether the host's token may attach the volume v.
func (h *Host) Allows(v *Volume) bool {
	if h.Volumes != "" {
		return slices.Contains(h.VolumeIDs(), v.Config.UUID)
	}
	return h.Tenant == v.Owner
}

// MaxTenantHosts limits the hosts that one tenant manages.
const MaxTenantHosts = 5000

// HostSet registers a host with a new key, which replaces its previous key. The host keeps its
// restriction to volumes unless Volumes is set. Value: Host.
type HostSet struct {
	Name string `json:"name"`
	Key  string `json:"key"`

	// Since version 2.

	Expires time.Time `json:"expires,omitzero"`
	Issued  time.Time `json:"issued,omitzero"`
	Tenant  string    `json:"tenant,omitempty"`
	// Volumes has the UUIDs of the volumes that the host may attach, with commas between them.
	Volumes string `json:"volumes,omitempty"`
}

// HostChange changes the record of a host whose key is Key. Value: Host.
type HostChange struct {
	Name string `json:"name"`
	Key  string `json:"key"`
	// Expires and Issued replace the token's validity period, unless Expires is zero.
	Expires time.Time `json:"expires,omitzero"`
	Issued  time.Time `json:"issued,omitzero"`
	// FirstUse applies Expires only if the record has no expiry yet.
	FirstUse bool `json:"first_use,omitempty"`
	// Restrict replaces the volumes that the host may attach with Volumes, and Extend adds them.
	Extend   bool     `json:"extend,omitempty"`
	Restrict bool     `json:"restrict,omitempty"`
	Volumes  []string `json:"volumes,omitempty"`
	// Revoke invalidates the key and detaches every disk of the host. Detaching deletes the CHAP
	// accounts whose secrets the key has fetched, and closes their sessions.
	Revoke bool `json:"revoke,omitempty"`
}

// HostRemove deletes the record of a host that has no disks. Value: nil.
type HostRemove struct {
	Name string `json:"name"`
}

// FSMKind implements fsm.Command.
func (c HostSet) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Expires.IsZero() && c.Issued.IsZero() && c.Tenant == "" && c.Volumes == "" {
		return fsm.Storage, kindHostSet, 1
	}
	return fsm.Storage, kindHostSet, 2
}

// FSMKind implements fsm.Command.
func (HostChange) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindHostChange, 1 }

// FSMKind implements fsm.Command.
func (HostRemove) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindHostRemove, 1 }

func hostKinds() []fsm.Kind {
	return []fsm.Kind{
		{Number: kindHostSet, Name: "host-set", Since: FormatWithDisks, MaxVersion: 2, Later: []uint32{FormatWithTenants},
			New: func() any { return new(HostSet) }},
		{Number: kindHostRemove, Name: "host-remove", Since: FormatWithDisks, MaxVersion: 1,
			New: func() any { return new(HostRemove) }},
		{Number: kindHostChange, Name: "host-change", Since: FormatWithTenants, MaxVersion: 1,
			New: func() any { return new(HostChange) }},
	}
}

// Validate implements fsm.Validator.
func (c *HostSet) Validate() error {
	if _, err := hex.DecodeString(c.Key); len(c.Key) != 64 || c.Tenant != "" && err != nil {
		return fmt.Errorf("register host %s: invalid key %q: must be 64 hexadecimal digits", c.Name, c.Key)
	}
	if err := validName("host", c.Name); err != nil {
		if bad, ok := errors.AsType[*fsm.Error](err); ok && bad.Next != "" {
			bad.Next = "run " + advice.Run("host token create %s FILE", fsm.PlainName(c.Name))
		}
		return err
	}
	return nil
}

// MayAttach reports whether key is the valid key of a host.
func (s *State) MayAttach(host, key string) bool {
	h := s.Hosts[host]
	return h != nil && key != "" && h.Key == key
}

// Host returns the record of a host, or nil. The caller must not modify it. Call it inside
// fsm.FSM.View.
func (m *Machine) Host(name string) *Host { return m.s.Hosts[name] }

// DisksOfHost returns the volumes that a host outside the cluster has attached, ordered by name.
func (s *State) DisksOfHost(name string) (out []*Volume) {
	for _, v := range s.Volumes {
		if h := v.Disk.Host(name); h != nil && !h.Member {
			out = append(out, v)
		}
	}
	slices.SortFunc(out, func(a, b *Volume) int { return cmpString(a.Name, b.Name) })
	return out
}

func (c *HostSet) apply(m *Machine, index uint64) (any, error) {
	const op = "register host"
	h := &Host{Name: c.Name, Key: c.Key, Created: index, Expires: c.Expires, Issued: c.Issued, Tenant: c.Tenant}
	old := m.s.Hosts[c.Name]
	if old != nil {
		h.Volumes = old.Volumes
	}
	if _, _, version := c.FSMKind(); version > 1 {
		if err := m.checkHostOwner(c, old); err != nil {
			return nil, err
		}
	}
	if c.Tenant != "" && old != nil && old.Key == c.Key {
		return *old, nil
	}
	if c.Tenant != "" && m.format() >= formatWithLastingRevocations {
		for _, other := range m.s.Hosts {
			if other.Tenant == c.Tenant && slices.Contains(other.RevokedKeys(), c.Key) {
				return nil, keyRevoked(c.Name)
			}
		}
		if old != nil {
			h.EarlierRevokedKeys = strings.Join(old.RevokedKeys(), ",")
		}
	}
	if c.Volumes != "" {
		if err := m.restrictHost(op, h, strings.Split(c.Volumes, ",")); err != nil {
			return nil, err
		}
	}
	m.putHost(h)
	return *h, nil
}

// checkHostOwner refuses to move a host between tenants, and a new host that would inherit the disks
// or the initiator name of another one.
func (m *Machine) checkHostOwner(c *HostSet, old *Host) error {
	refuse := func(kind fsm.ErrKind, why, next string) error {
		return &fsm.Error{Kind: kind, Op: "register host", Object: c.Name, Why: why, Next: next}
	}
	switch {
	case old == nil:
	case old.Tenant != c.Tenant:
		return refuse(fsm.KindExists, "a host with this name belongs to another owner", "run clusteradm host list")
	case old.RevokedKey == c.Key:
		return keyRevoked(c.Name)
	default:
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(m.s.Hosts)) {
		if strings.EqualFold(name, c.Name) {
			return refuse(fsm.KindExists, "host "+name+" already exists, and initiator names are case-insensitive",
				"run clusteradm host list")
		}
	}
	if c.Tenant == "" {
		return nil
	}
	if _, exists := m.Quota(c.Tenant); !exists {
		return refuse(fsm.KindNotFound, fmt.Sprintf("tenant %q not found", c.Tenant), "run clusteradm tenant list")
	}
	if m.s.UsageOf(c.Tenant).Hosts >= MaxTenantHosts {
		return &fsm.Error{Kind: fsm.KindRefused, Reason: fsm.ReasonQuota, Op: "register host", Object: c.Name,
			Why:  fmt.Sprintf("tenant %s has reached the limit of %d hosts", c.Tenant, MaxTenantHosts),
			Next: "run clusteradm host remove NAME, for an unused host"}
	}
	if slices.ContainsFunc(m.s.DisksOfHost(c.Name), func(v *Volume) bool { return v.Owner != c.Tenant }) {
		return refuse(fsm.KindExists, "a host with this name belongs to another owner", "run clusteradm disk list")
	}
	return nil
}

// restrictHost sets the volumes that h may attach. It refuses a list that leaves out an attached
// volume, because the host would lose that disk at its next boot.
func (m *Machine) restrictHost(op string, h *Host, volumes []string) error {
	for _, id := range volumes {
		if m.s.Volumes[id] == nil && !slices.Contains(h.VolumeIDs(), id) {
			return &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: h.Name,
				Why: fmt.Sprintf("volume %q not found", id), Next: "run clusteradm volume list"}
		}
	}
	h.Volumes = strings.Join(slices.Compact(slices.Sorted(slices.Values(volumes))), ",")
	for _, v := range m.s.DisksOfHost(h.Name) {
		if !h.Allows(v) {
			return &fsm.Error{Kind: fsm.KindRefused, Reason: fsm.ReasonAttached, Op: op, Object: h.Name,
				Why: "the host has attached volume " + v.Name + ", which its token would no longer allow",
				Next: "add --volume " + advice.Quote(v.Name) + ", or run " + advice.Run("disk detach %s", v.Name) + " on " +
					h.Name + " first"}
		}
	}
	return nil
}

func (c *HostChange) apply(m *Machine, index uint64) (any, error) {
	const op = "change host"
	old := m.s.Hosts[c.Name]
	if old == nil {
		return nil, hostNotFound(op, c.Name)
	}
	if old.Key != c.Key {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Name,
			Why: "the host's token has just been replaced or revoked", Next: "run clusteradm credential list"}
	}
	h := *old
	if c.Restrict || c.Extend {
		volumes := c.Volumes
		if c.Extend {
			volumes = append(h.VolumeIDs(), volumes...)
		}
		if err := m.restrictHost(op, &h, volumes); err != nil {
			return nil, err
		}
	}
	if !c.Expires.IsZero() && (!c.FirstUse || h.Expires.IsZero()) {
		h.Expires, h.Issued = c.Expires, c.Issued
	}
	if c.Revoke && h.Key != "" {
		h.Key, h.RevokedKey = "", h.Key
		for _, v := range m.s.DisksOfHost(c.Name) {
			d := v.Disk.clone()
			m.revokeDisk(d, c.Name)
			v = m.s.renewVolume(v)
			v.Disk, v.Changed = d, index
		}
	}
	m.putHost(&h)
	return h, nil
}

func (c *HostRemove) apply(m *Machine, _ uint64) (any, error) {
	const op = "remove host"
	if m.s.Hosts[c.Name] == nil {
		return nil, hostNotFound(op, c.Name)
	}
	if disks := m.s.DisksOfHost(c.Name); len(disks) > 0 {
		detach := advice.Run("disk detach %s", disks[0].Name) + ", on " + c.Name
		if m.s.Hosts[c.Name].Tenant != "" { // a managed host cannot detach a disk itself
			detach = advice.Run("disk detach %s --host %s", disks[0].Name, c.Name)
		}
		return nil, &fsm.Error{Kind: fsm.KindRefused, Reason: fsm.ReasonAttached, Op: op, Object: c.Name,
			Why:  "the host still has an attached disk, " + disks[0].Name,
			Next: "run " + detach}
	}
	m.s.Hosts = maps.Clone(m.s.Hosts)
	if delete(m.s.Hosts, c.Name); len(m.s.Hosts) == 0 {
		m.s.Hosts = nil
	}
	return nil, nil
}

func keyRevoked(host string) error {
	return &fsm.Error{Kind: fsm.KindRefused, Reason: fsm.ReasonRevoked, Op: "register host", Object: host,
		Why: "this key was revoked", Next: "repeat the request with a new key"}
}

func hostNotFound(op, name string) error {
	return &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: name, Why: "no such host", Next: "run clusteradm host list"}
}

// putHost replaces the map of hosts, because readers share the old one.
func (m *Machine) putHost(h *Host) {
	m.s.Hosts = maps.Clone(m.s.Hosts)
	if m.s.Hosts == nil {
		m.s.Hosts = map[string]*Host{}
	}
	m.s.Hosts[h.Name] = h
}
