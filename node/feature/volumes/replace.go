package volumes

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A restore in place fills a new volume, which then takes the identity of the original (SAFETY §10.4).
// The leader calls CheckReplace before it fills the volume, and then Replace and FinishReplace.

// replacePoll is how often the leader checks whether a node has stopped serving a replaced volume.
const replacePoll = 20 * time.Millisecond

// maxKeptPrefix is how much of its name a replaced volume keeps, which leaves room for the suffix.
const maxKeptPrefix = 100

// NewReplacement returns the name and the identity under which a volume is kept after the request with the given ID
// has replaced it. The identity does not derive from the UUID of any volume.
func NewReplacement(volume, request string) (storage.Replacement, error) {
	// A name with a dot may be reserved for a tenant.
	name := fmt.Sprintf("%.*s-replaced-%.6s", maxKeptPrefix, strings.ReplaceAll(volume, ".", "-"), request)
	identity, err := UnusedIdentity(name)
	return storage.Replacement{Name: name, Identity: identity}, err
}

// UnusedIdentity returns a portable identity that does not derive from the UUID of any volume.
func UnusedIdentity(name string) (storage.Identity, error) {
	id := uuid.New()
	identity, err := storage.NewIdentity(id, rand.Reader)
	identity.UUID, identity.Name = id.String(), name
	return identity, err
}

// CheckReplace returns an error if a volume of the given size and block size could not replace the
// original of c now.
func (m *Loader) CheckReplace(ctx context.Context, c *storage.VolumeReplace, size int64, blockSize int) (err error) {
	m.Cluster().Read(func(v machines.View) {
		err = cmp.Or(v.Storage.CheckReplace(c, size, blockSize), checkRestoredName(v.Storage, c))
	})
	if err != nil {
		return err
	}
	return m.refuseUsersOfOriginal(ctx, c)
}

// checkRestoredName applies the leader's rules for names, unless the name is that of an existing original.
func checkRestoredName(s *storage.Machine, c *storage.VolumeReplace) error {
	if s.Shared().Volumes[c.Old] != nil {
		return nil
	}
	return checkName(s, api.Principal{Role: api.RoleAdmin}, c.Name, c.Owner, "choose another name")
}

// refuseUsersOfOriginal is the guard of a rollback. It ignores the hosts on which Replace unmounts a managed
// filesystem.
func (m *Loader) refuseUsersOfOriginal(ctx context.Context, c *storage.VolumeReplace) error {
	old := m.Storage().Volumes[c.Old]
	if old == nil {
		return nil
	}
	uses := m.Uses(c.Old)
	if !c.Force && slices.ContainsFunc(uses, func(u storage.Use) bool { return u.Kind == storage.UsedByLUN }) {
		p, err := m.ViewWithSessions(ctx, "restore in place")
		if err != nil {
			return corejob.Temporary(err)
		}
		uses = p.WithSessions(uses)
	}
	if m.Filesystems != nil {
		managed := m.Filesystems.Unmounts(old)
		uses = uses.Without(func(u storage.Use) bool { return u.Kind == storage.UsedByHost && slices.Contains(managed, u.Name) })
	}
	return uses.PermitReplace(old.Name, c.Force)
}

// Replace applies c, unless a user of the original refuses. It unmounts a managed filesystem first.
func (m *Loader) Replace(ctx context.Context, c storage.VolumeReplace) error {
	v := m.Storage().Volumes[c.Kept.By]
	if v == nil {
		return status.VolumeNotFound(c.Kept.By)
	}
	if err := m.CheckReplace(ctx, &c, v.Config.Size, v.Config.BlockSize); err != nil {
		return err
	}
	old := m.Storage().Volumes[c.Old]
	if old != nil && m.Filesystems != nil {
		remount, err := m.Filesystems.Unmount(ctx, old)
		if err != nil {
			return err
		}
		defer remount()
		if err := m.refuseUsersOfOriginal(ctx, &c); err != nil { // a host may have logged in during the unmount
			return err
		}
	}
	if err := m.catalog.applyNamed(ctx, c, func(s *storage.Machine) error { return checkRestoredName(s, &c) }); err != nil {
		return err
	}
	if old != nil {
		m.Event("volume.replaced", fmt.Sprintf("volume %s was restored in place, and its previous contents are kept as volume %s",
			old.Name, c.Kept.Name), map[string]any{"volume": old.Name, "uuid": c.Kept.By, "kept": c.Kept.Name})
	}
	return nil
}

// FinishReplace is FinishLoad after Replace. It first waits until the primary of the original no longer
// exports it, because a host with several paths could otherwise reach both volumes under one WWID.
func (m *Loader) FinishReplace(ctx context.Context, c storage.VolumeReplace) error {
	for old := m.Storage().Volumes[c.Old]; old != nil && old.Replaced != nil; {
		l := m.Table.Leases()[old.Config.Primary]
		if w := l.Workers[string(ipc.Storage)]; l.Left <= 0 || w.State == "down" || w.Index >= old.Changed {
			break
		}
		if m.Clock.Sleep(ctx, replacePoll) != nil {
			return api.Errorf(api.CodeTimeout, advice.Run("node show %s", old.Config.Primary),
				"%s has not confirmed that it no longer exports the previous contents of volume %s", old.Config.Primary, c.Name)
		}
	}
	return m.FinishLoad(ctx, c.Kept.By)
}
