package service

import (
	"fmt"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// FormatWithShares is the first cluster format with NAS services.
const FormatWithShares = 3

// FormatWithShareAccess is the first cluster format with version 2 of ShareChange.
const FormatWithShareAccess = 4

// TypeNAS is the type of the resource that serves a service's shares.
const TypeNAS = "nas"

// Sharing has the shares of all NAS services, and their users. These are not part of a Spec, so a
// change restarts nothing. The maps are never changed in place.
type Sharing struct {
	nasconf.Catalog
	// Passwords has the nasconf.NTHash of each user with a password, sealed for PasswordOwner.
	Passwords map[string]Sealed `json:"passwords,omitempty"`
	// Snapshots has the previous versions that each service offers, oldest first.
	Snapshots map[string][]nasconf.Snapshot `json:"snapshots,omitempty"`
	// LastID is the user or group ID above which the cluster chooses. IDs are not reused, because
	// files may still have them.
	LastID uint32 `json:"last_id,omitempty"`
	// RolledBack is set by the first rollback of the cluster state in cluster format 4. From then on, a
	// forced quorum changes the NFS file handles, which it did not do in release 0.3.0.
	RolledBack bool `json:"rolled_back,omitempty"`
}

// LastIDAfterLoss returns LastID for a cluster that continues from s although s may be outdated. The
// accounts that were created later own files, and their volumes report them only when they are served.
func (s Sharing) LastIDAfterLoss() uint32 {
	const skipped = 2000 // as many users and groups as a cluster can have
	return max(s.LastID, nasconf.FirstChosenID-1) + skipped
}

// passwordPrefix starts the name of a sealed password. No service name has a colon.
const passwordPrefix = "share-user:"

// PasswordOwner returns the name for which the password of a user is sealed (internal/seal).
func PasswordOwner(user string) string { return passwordPrefix + user }

// ShareChange changes State.Sharing. In each map, nil removes the entry. Value: nil.
type ShareChange struct {
	// Version is the version from which the change was derived.
	Version   uint64                    `json:"version"`
	Shares    map[string]*nasconf.Share `json:"shares,omitempty"`
	Users     map[string]*nasconf.User  `json:"users,omitempty"`
	Groups    map[string]*nasconf.Group `json:"groups,omitempty"`
	Passwords map[string]*Sealed        `json:"passwords,omitempty"`
	LastID    uint32                    `json:"last_id,omitempty"`
	// WholeTree permanently sets nasconf.Catalog.WholeTree (version 2).
	WholeTree bool `json:"whole_tree,omitempty"`
}

// FSMKind implements fsm.Command.
func (c ShareChange) FSMKind() (fsm.ID, uint16, uint32) {
	later := c.WholeTree || c.HasLowID()
	for _, s := range c.Shares {
		later = later || s != nil && (s.HasFormat4Settings() || s.FreshID != "" || s.AdoptionID != "")
	}
	return fsm.Service, kindShareChange, version(later)
}

// HasLowID reports whether the change has a user or a group whose ID release 0.3.0 refuses.
func (c ShareChange) HasLowID() (low bool) {
	for _, u := range c.Users {
		low = low || u != nil && u.UID < nasconf.FirstRegularID
	}
	for _, g := range c.Groups {
		low = low || g != nil && g.GID < nasconf.FirstRegularID
	}
	return low
}

// ShareSnapshots replaces Sharing.Snapshots. Value: nil.
type ShareSnapshots struct {
	Snapshots map[string][]nasconf.Snapshot `json:"snapshots,omitempty"`
}

// FSMKind implements fsm.Command.
func (ShareSnapshots) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Service, kindShareSnapshots, 1 }

// With returns the result of a change, and an error if that result is invalid.
func (s Sharing) With(c *ShareChange) (Sharing, error) {
	s.Shares, s.Users, s.Groups = patched(s.Shares, c.Shares), patched(s.Users, c.Users), patched(s.Groups, c.Groups)
	s.Passwords, s.LastID = patched(s.Passwords, c.Passwords), max(s.LastID, c.LastID)
	s.WholeTree = s.WholeTree || c.WholeTree
	return s, s.Validate()
}

func patched[T any](old map[string]T, changes map[string]*T) map[string]T {
	out := map[string]T{}
	maps.Copy(out, old)
	for name, value := range changes {
		if delete(out, name); value != nil {
			out[name] = *value
		}
	}
	if len(out) == 0 {
		return nil // as after restoring a Raft snapshot
	}
	return out
}

// SharesOf returns the shares of a service by name.
func (s Sharing) SharesOf(service string) map[string]nasconf.Share {
	out := maps.Clone(s.Shares)
	maps.DeleteFunc(out, func(_ string, x nasconf.Share) bool { return x.Service != service })
	return out
}

// IsNAS reports whether the service can serve shares.
func (s *Spec) IsNAS() bool {
	return anyResource(s.Resources, func(r *Resource) bool { return r.Type == TypeNAS })
}

func (m *Machine) changeShares(index uint64, c *ShareChange) error {
	const op = "change shares"
	if c.Version != m.s.Sharing.Version {
		return &fsm.Error{Kind: fsm.KindConflict, Op: op, Why: "the shares were modified concurrently", Next: "repeat the command"}
	}
	next, err := m.s.Sharing.With(c)
	if err != nil {
		return &fsm.Error{Kind: fsm.KindInvalid, Op: op, Why: err.Error()}
	}
	for _, share := range nasconf.Sorted(next.Shares) {
		if s := m.s.Services[share.Service]; s == nil || !s.IsNAS() {
			return &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: share.Name,
				Why: fmt.Sprintf("NAS service %q not found", share.Service), Next: "run clusteradm service list"}
		}
	}
	next.Version = index
	m.s.Sharing = next
	return nil
}

// refuseWithShares returns an error if a service has a share.
func (m *Machine) refuseWithShares(op, service string) error {
	shares := nasconf.Sorted(m.s.Sharing.SharesOf(service))
	if len(shares) == 0 {
		return nil
	}
	return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: service, Why: "it serves the share " + shares[0].Name,
		Next: "run " + advice.Run("share remove %s", shares[0].Name)}
}

func (m *Machine) sealedPasswords() (out []members.Sealed) {
	for user, p := range m.s.Sharing.Passwords {
		out = append(out, members.Sealed{Kind: members.SecretOfService, Name: PasswordOwner(user),
			Owner: PasswordOwner(user), Key: p.Key, Was: p.Data})
	}
	return out
}

// resealPassword also raises the version, which rejects a pending change with the old key.
func (m *Machine) resealPassword(index uint64, user, key string, data []byte) {
	s := &m.s.Sharing
	s.Version, s.Passwords = index, patched(s.Passwords, map[string]*Sealed{user: {Key: key, Data: slices.Clone(data)}})
}
