package storage

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// DiskCallerKind is the role in which a caller attaches or detaches a disk.
type DiskCallerKind string

// The kinds of callers.
const (
	ByNode     DiskCallerKind = "node"     // root on a node, for that node
	ByOperator DiskCallerKind = "operator" // root or a user, for a host that the request names
	ByHost     DiskCallerKind = "host"     // a host with a token, for itself
	ByTenant   DiskCallerKind = "tenant"   // a tenant, for one of its managed hosts
)

// DiskCaller is the caller of a disk command. The zero value marks a command of version 1, which
// is applied without authorization.
type DiskCaller struct {
	Kind DiskCallerKind `json:"kind"`
	// Name and Key identify the token of a host or a tenant. They are empty for other callers.
	Name string `json:"name,omitempty"`
	Key  string `json:"key,omitempty"`
}

// HasToken reports whether the caller is a host or a tenant.
func (by DiskCaller) HasToken() bool { return by.Kind == ByHost || by.Kind == ByTenant }

// version returns the payload version of a disk command with this caller.
func (by DiskCaller) version() uint32 {
	if by == (DiskCaller{}) {
		return 1
	}
	return 2
}

func (by DiskCaller) validate(host string) error {
	switch {
	case by.Kind != ByNode && by.Kind != ByOperator && !by.HasToken():
		return fmt.Errorf("invalid kind of caller %q", by.Kind)
	case by.Kind == ByHost && by.Name != host:
		return fmt.Errorf("host %s cannot act for host %s", by.Name, host)
	}
	return nil
}

// TenantKeys is the interface that the disk commands require of the access state machine, in
// addition to Tenants.
type TenantKeys interface {
	// ValidTenantKey reports whether key belongs to a valid token of the tenant.
	ValidTenantKey(tenant, key string) bool
}

// CheckCaller returns an error if the caller's token was revoked or replaced. Like the other
// exported readers in this file, it must be called inside fsm.FSM.View.
func (m *Machine) CheckCaller(by DiskCaller) error {
	next := "run " + advice.Run("host token create %s FILE", by.Name) + " on a cluster node"
	switch by.Kind {
	case ByHost:
		if m.s.MayAttach(by.Name, by.Key) {
			return nil
		}
	case ByTenant:
		if keys, ok := m.tenants.(TenantKeys); ok && keys.ValidTenantKey(by.Name, by.Key) {
			return nil
		}
		next = "run clusteradm credential list, as an administrator"
	default:
		return nil
	}
	return &fsm.Error{Kind: fsm.KindDenied, Reason: fsm.ReasonRevoked, Next: next,
		Why: fmt.Sprintf("the token of %s %s was revoked or replaced", by.Kind, by.Name)}
}

// Visible reports whether the caller is allowed to see the volume.
func (m *Machine) Visible(by DiskCaller, v *Volume) bool {
	switch by.Kind {
	case ByHost:
		h := m.s.Hosts[by.Name]
		return h != nil && h.Allows(v)
	case ByTenant:
		return v.Owner == by.Name && !v.IsHidden()
	}
	return true
}

// VisibleHost reports whether the caller is allowed to see the name of a host that has a disk.
func (m *Machine) VisibleHost(by DiskCaller, h *DiskHost) bool {
	switch by.Kind {
	case ByHost:
		return !h.Member && h.Name == by.Name
	case ByTenant:
		rec := m.s.Hosts[h.Name]
		return !h.Member && rec != nil && rec.Tenant == by.Name
	}
	return true
}

// FindVolume returns the volume with the given name or UUID, for a caller that acts for host. A
// volume that is not visible to the caller yields the same error as one that does not exist. The
// returned record must not be modified.
func (m *Machine) FindVolume(by DiskCaller, host, volume string) (*Volume, error) {
	return m.authorize(by, host, volume, m.s.FindVolumeFor(m.TenantOf(by), volume))
}

// TenantOf returns the tenant that the caller is or that manages the caller, or "".
func (m *Machine) TenantOf(by DiskCaller) string {
	switch h := m.s.Hosts[by.Name]; {
	case by.Kind == ByTenant:
		return by.Name
	case by.Kind == ByHost && h != nil:
		return h.Tenant
	}
	return ""
}

// authorize checks the caller's token and the host, and returns v if it exists and is visible.
func (m *Machine) authorize(by DiskCaller, host, volume string, v *Volume) (*Volume, error) {
	if err := m.CheckCaller(by); err != nil {
		return nil, err
	}
	if by.Kind == ByTenant && !m.VisibleHost(by, &DiskHost{Name: host}) {
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Why: fmt.Sprintf("host %q not found", host),
			Next: "run clusteradm host list"}
	}
	if v != nil && m.Visible(by, v) {
		return v, nil
	}
	next := "run clusteradm volume list"
	if by.Kind == ByHost {
		next = "run clusteradm volume list and clusteradm host list on a node, to see which volumes the token allows"
	}
	return nil, &fsm.Error{Kind: fsm.KindNotFound, Why: fmt.Sprintf("volume %q not found", volume), Next: next}
}

// refuseManaged returns an error if the caller is a host that a tenant manages. Such a host may not
// change attachments.
func (m *Machine) refuseManaged(op string, by DiskCaller) error {
	h := m.s.Hosts[by.Name]
	if by.Kind != ByHost || h == nil || h.Tenant == "" {
		return nil
	}
	return &fsm.Error{Kind: fsm.KindDenied, Op: op,
		Why: fmt.Sprintf("only tenant %s attaches and detaches the disks of host %s", h.Tenant, h.Name)}
}

// foreignLUN returns a LUN that exports the volume outside the target of its disk, or nil.
func (m *Machine) foreignLUN(v *Volume) *LUN {
	for _, l := range m.s.LUNsOf(v.Config.UUID) {
		if v.Disk == nil || l.Target != v.Disk.Target {
			return &l
		}
	}
	return nil
}

// SecretOutdated reports whether the CHAP secret of a host's disk was created before the host's
// current token, so that the holder of an earlier token may know it.
func (s *State) SecretOutdated(h *DiskHost) bool {
	rec := s.Hosts[h.Name]
	switch {
	case h.Member || rec == nil:
		return false
	case h.Token != "":
		return h.Token != rec.Key
	}
	return rec.Created > h.Since
}

// Attachment returns the record of host's attachment of v, or a conflict error if the host does not
// have the disk. If process is not empty, that process must have the disk. member specifies whether
// the host is a node.
func (m *Machine) Attachment(by DiskCaller, v *Volume, host string, member bool, process string) (*DiskHost, error) {
	if h := v.Disk.Host(host); h != nil && h.Member == member && (process == "" || h.Process == process) {
		return h, nil
	}
	why := "it is not attached to any host"
	if v.Disk != nil && len(v.Disk.Hosts) > 0 {
		why = m.nameFor(by, &v.Disk.Hosts[0]) + " has attached it"
	}
	return nil, &fsm.Error{Kind: fsm.KindConflict, Reason: fsm.ReasonNotHeld,
		Why: host + " has not attached disk " + v.Name + ": " + why, Next: "run " + advice.Run("disk attach %s", v.Name)}
}

// nameFor returns the name of h for use in a message, or "another host" if the caller may not see
// the name.
func (m *Machine) nameFor(by DiskCaller, h *DiskHost) string {
	if m.VisibleHost(by, h) {
		return h.Name
	}
	return "another host"
}
