// Package access is sub-machine 9: users, tenants, their credentials, the logins of the web console,
// and the audit log. It is pure. The tokens of hosts are stored with the disks that they protect, in
// membership/fsm/storage.
package access

import (
	"fmt"
	"io"
	"maps"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Format is the cluster format that introduced this machine.
const Format = storage.FormatWithTenants

// State is the principals and their credentials. Records are values, and readers get copies of the maps.
type State struct {
	Users       map[string]User       `json:"users"`
	Tenants     map[string]Tenant     `json:"tenants"`
	Credentials map[string]Credential `json:"credentials"` // by CredentialID
	// RemovedUsers has the names of removed users. The cluster accepts an administrator's
	// certificate that it has no record of, unless its name is here.
	RemovedUsers map[string]bool `json:"removed_users"`
}

// section is the snapshot section of the machine.
type section struct {
	State
	Console
	Audit auditLog `json:"audit"`
}

// Storage is what this machine needs of machine 3.
type Storage interface {
	UsageOf(tenant string) storage.Usage
}

// Machine is sub-machine 9. It has no lock of its own, because fsm.FSM holds one. Call its readers
// inside fsm.FSM.View.
type Machine struct {
	s       *section
	storage Storage
}

// New returns a machine with an empty state.
func New(s Storage) *Machine { return &Machine{s: newSection(), storage: s} }

func newSection() *section {
	return &section{State: State{Users: map[string]User{}, Tenants: map[string]Tenant{},
		Credentials: map[string]Credential{}, RemovedUsers: map[string]bool{}},
		Console: Console{Logins: map[string]Login{}, Sessions: map[string]Session{}, Links: map[string]Link{}}}
}

// State returns a copy of the principals and credentials.
func (m *Machine) State() State {
	return State{Users: maps.Clone(m.s.Users), Tenants: maps.Clone(m.s.Tenants),
		Credentials: maps.Clone(m.s.Credentials), RemovedUsers: maps.Clone(m.s.RemovedUsers)}
}

// ID implements fsm.Machine.
func (*Machine) ID() fsm.ID { return fsm.Access }

// Version implements fsm.Machine.
func (*Machine) Version() uint32 { return 1 }

// SectionVersion implements fsm.Sectioned.
func (*Machine) SectionVersion(format uint32) uint32 {
	if format < Format {
		return 0
	}
	return 1
}

// Snapshot implements fsm.Machine.
func (m *Machine) Snapshot(w io.Writer) error { return fsm.WriteJSON(w, m.s) }

// Restore implements fsm.Machine.
func (m *Machine) Restore(version uint32, r io.Reader) (func(), error) {
	return fsm.RestoreJSON(&m.s, version, r, newSection(), func(s *section) error {
		if s.Users == nil || s.Tenants == nil || s.Credentials == nil || s.RemovedUsers == nil {
			return fmt.Errorf("the users, tenants or credentials field is missing")
		}
		fsm.InitMap(&s.Logins)
		fsm.InitMap(&s.Sessions)
		fsm.InitMap(&s.Links)
		return nil
	})
}

// Kind numbers of machine 9. Append only.
const (
	kindCredentialAdd uint16 = iota + 1
	kindCredentialRenew
	kindCredentialRevoke
	kindUserSet
	kindUserRemove
	kindTenantSet
	kindTenantRemove
	kindAuditAppend
	kindLinkAdd
	kindLinkUse
	kindSessionOpen
	kindSessionExtend
	kindSessionClose
	kindLoginSet
	kindConsoleDisable
)

// Kinds implements fsm.Machine.
func (*Machine) Kinds() []fsm.Kind {
	return []fsm.Kind{
		kind[CredentialAdd](kindCredentialAdd, "credential-add"),
		kind[CredentialRenew](kindCredentialRenew, "credential-renew"),
		kind[CredentialRevoke](kindCredentialRevoke, "credential-revoke"),
		kind[UserSet](kindUserSet, "user-set"),
		kind[UserRemove](kindUserRemove, "user-remove"),
		kind[TenantSet](kindTenantSet, "tenant-set"),
		kind[TenantRemove](kindTenantRemove, "tenant-remove"),
		kind[AuditAppend](kindAuditAppend, "audit-append"),
		kind[LinkAdd](kindLinkAdd, "link-add"),
		kind[LinkUse](kindLinkUse, "link-use"),
		kind[SessionOpen](kindSessionOpen, "session-open"),
		kind[SessionExtend](kindSessionExtend, "session-extend"),
		kind[SessionClose](kindSessionClose, "session-close"),
		kind[LoginSet](kindLoginSet, "login-set"),
		kind[ConsoleDisable](kindConsoleDisable, "console-disable"),
	}
}

func kind[T any](number uint16, name string) fsm.Kind {
	return fsm.Kind{Number: number, Name: name, Since: Format, MaxVersion: 1, New: func() any { return new(T) }}
}

// Apply implements fsm.Machine.
func (m *Machine) Apply(_ uint64, cmd any) (any, error) {
	if c, ok := cmd.(interface{ apply(*Machine) (any, error) }); ok {
		return c.apply(m)
	}
	return nil, fmt.Errorf("access: command %T has no handler", cmd)
}
