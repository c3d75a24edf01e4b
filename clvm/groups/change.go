package groups

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/backup"
	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Host holds the configuration and the locks of the host on which changes are made.
type Host struct {
	Locker locks.Locker
	Search *disks.Search
	// SystemID is this host's system ID, or empty if it has none.
	SystemID string
	Origin   func() meta.Origin
	// Backups stores the metadata backups. Nil disables them. Command is recorded in each backup.
	Backups *backup.Files
	Command string
	// Warn is called if a backup could not be written. That failure does not stop the change,
	// because a full disk may be the very reason for the change.
	Warn func(error)

	// ExtraSystemIDs lists the system IDs of other groups that this host may use.
	ExtraSystemIDs []string
	// NoSystemID explains why the host has no system ID even though lvm.conf configures one.
	NoSystemID error
	// Test makes every change stop after its validation, so that nothing is written.
	Test bool
	// Refusal is returned for every change. It is set if lvm.conf forbids changes or cannot be
	// honored.
	Refusal error
}

// saveVersion writes a version of a group to the archive or the backup. when is the constant before
// or after.
func (h *Host) saveVersion(g *meta.Group, when string) {
	if h.Backups == nil || h.Test {
		return
	}
	o := h.Origin()
	o.Description = fmt.Sprintf("Created *%s* executing '%s'", when, h.Command)
	save := h.Backups.After
	if when == before {
		save = h.Backups.Before
	}
	h.warn(save(g, o))
}

func (h *Host) warn(err error) {
	if err != nil && h.Warn != nil {
		h.Warn(fmt.Errorf("cannot back up the changed metadata: %w", err))
	}
}

const (
	before = "before"
	after  = "after"
)

// Change is a change in progress. The group is locked and can be edited.
type Change struct {
	// Group is the new version. Edits of its metadata are written before Edit returns.
	*Group
	// All is the complete inventory, scanned under the same locks.
	All *Inventory
	// Behind lists functions to run after the change is committed and before the locks are
	// released.
	Behind []func() error

	t *transaction
	// then plans the writes that follow the commit.
	then []func() error
}

// What holds the options of a change.
type What struct {
	// Global also takes the global lock, which protects group names and orphan physical volumes.
	Global bool
	// Missing allows the change even if a physical volume is missing.
	Missing bool
	// Repair reads every metadata copy and replaces the damaged ones.
	Repair bool
	// Exported allows the change even if the group is exported.
	Exported bool
	// Always writes the metadata even if the edit function changed nothing.
	Always bool
	// Discard discards the freed extents if devices/issue_discards is set in lvm.conf.
	Discard bool

	one bool // see Inventory
}

// Edit changes the named group. edit receives a copy of the metadata. If edit changes the copy and
// returns nil, the change is committed before Edit returns.
func (h *Host) Edit(ctx context.Context, name string, w What, edit func(*Change) error) error {
	return h.EditWith(ctx, name, nil, w, edit)
}

// EditWith is Edit for a change that adds devices, which the devices file need not list yet.
func (h *Host) EditWith(ctx context.Context, name string, devices []string, w What, edit func(*Change) error) (err error) {
	locked, err := h.resolveName(name)
	if err != nil {
		return err
	}
	if w.Global {
		global, lockErr := h.Locker.Lock(ctx, locks.Resource{}, locks.Exclusive)
		if lockErr != nil {
			return lockErr
		}
		defer func() { err = errors.Join(err, global.Unlock(0)) }()
	}
	l, err := h.Locker.Lock(ctx, locks.Resource{Group: locked}, locks.Exclusive)
	if err != nil {
		return err
	}
	version := uint64(0)
	defer func() { err = errors.Join(err, l.Unlock(version)) }()

	found, err := h.find(devices)
	if err != nil {
		return err
	}
	inv := scan(found, w.Repair, w.one)
	defer func() { err = errors.Join(err, inv.Close()) }()
	g, err := inv.lockedGroup(name, locked)
	if err != nil {
		return err
	}
	if err := h.checkMayChange(g, l, w); err != nil {
		return err
	}

	c, old := &Change{Group: g, All: inv}, g.Group
	if err := h.transact(ctx, func(t *transaction) error { return c.plan(t, w, edit) }); err != nil || h.Test {
		return err
	}
	if g.Group.Seqno == old.Seqno {
		return nil
	}
	version = g.Group.Seqno
	for _, f := range c.Behind {
		if err := openForWriting(g.PVs...); err != nil {
			return err
		}
		if err := f(); err != nil {
			return err
		}
	}
	return nil
}

// plan records the writes of edit, of the commit, and of the steps that follow the commit.
func (c *Change) plan(t *transaction, w What, edit func(*Change) error) error {
	old := c.Group.Group
	if err := t.include(old, old, c.PVs...); err != nil {
		return err
	}
	if w.Repair {
		for _, copy := range c.Damaged {
			if err := copy.Clear(); err != nil {
				return err
			}
		}
	}
	next := old.Clone()
	c.t, c.Group.Group = t, next
	if err := edit(c); err != nil {
		return err
	}
	o := t.host.Origin()
	if w.Always || len(old.LVs) != len(next.LVs) || len(old.PVs) != len(next.PVs) ||
		!bytes.Equal(old.Encode(o), next.Encode(o)) {
		dropPendingUUIDs(old, next)
		c.updateMissing()
		next.Seqno = old.Seqno + 1
		if err := t.commit(old, next, c.PVs, c.Copies); err != nil {
			return err
		}
	}
	for _, f := range c.then {
		if err := f(); err != nil {
			return err
		}
	}
	if w.Discard {
		return t.discardFreed(old, next, c.PVs)
	}
	return nil
}

// updateMissing sets the MISSING flag on each absent physical volume, and clears it on each one
// that has returned and holds no data, as lvm2 does.
func (c *Change) updateMissing() {
	for _, absent := range c.Missing {
		if m := c.PV(string(absent.ID)); m != nil {
			m.SetMissing(true)
		}
	}
	for _, p := range c.PVs {
		if m := c.PV(string(p.Label.ID)); m != nil && m.Is(meta.Missing) && !c.holdsData(m) {
			m.SetMissing(false)
		}
	}
}

// find returns the devices to scan: the result of the search, plus the devices in further, which
// the search must admit.
func (h *Host) find(further []string) ([]disks.Found, error) {
	found, err := h.Search.Find()
	if err != nil {
		return nil, err
	}
	for _, device := range further {
		if _, err := os.Stat(device); err != nil {
			if _, notID := ondisk.ParseID(device); notID == nil {
				continue
			}
			return nil, err
		}
		if err := h.Search.Admits(device); err != nil {
			return nil, fmt.Errorf("cannot use %s: %w", device, err)
		}
		if i := slices.IndexFunc(found, func(f disks.Found) bool { return disks.Same(f.Path, device) }); i >= 0 {
			found[i].IDs = nil
		} else {
			found = append(found, h.Search.Candidate(device))
		}
	}
	return found, nil
}

// resolveName resolves a group's UUID to its name, because groups are locked by name. Any other
// argument is returned unchanged.
func (h *Host) resolveName(name string) (string, error) {
	if _, err := ondisk.ParseID(name); err != nil {
		return name, nil
	}
	found, err := h.Search.Find()
	if err != nil {
		return "", err
	}
	inv := Scan(found, false)
	if g, err := inv.Group(name); err == nil {
		name = g.Name
	}
	return name, inv.Close()
}

// lockedGroup looks up a group and verifies that it still has the name under which it was locked.
func (inv *Inventory) lockedGroup(name, lock string) (*Group, error) {
	g, err := inv.Group(name)
	if err == nil && g.Name != lock {
		err = fmt.Errorf("volume group %s was just renamed to %s: try again", lock, g.Name)
	}
	return g, err
}

// openForWriting opens the given physical volumes for writing. Only the disks of the change are
// opened this way.
func openForWriting(l ...*PV) error {
	for _, p := range l {
		if err := p.Writable(); err != nil {
			return err
		}
	}
	return nil
}

// checkMayChange returns an error if this host must not change the group now.
func (h *Host) checkMayChange(g *Group, l locks.Lock, w What) error {
	if w.Exported {
		back := *g
		back.Group = g.Group.Clone()
		back.Group.Export(false)
		g = &back
	}
	if err := g.Changeable(w.Missing); err != nil {
		return err
	}
	if err := h.MayUse(g); err != nil || w.Missing || w.Repair && len(g.Missing) == 0 { // the user requested a repair
		return err
	}
	return g.Newest(l)
}

// Newest returns an error if this host's disks may not show the latest version of the group. l is
// the group's lock.
//
// The version in the lock is only a hint. lvm2 announces a version before it commits it, and
// vgcfgrestore lowers the version without the lock. The disks are therefore authoritative if every
// physical volume is present and readable.
func (g *Group) Newest(l locks.Lock) error {
	if v := l.Version(); v > g.Seqno && len(g.Missing)+len(g.Damaged) > 0 {
		return fmt.Errorf("volume group %s: the available disks have metadata version %d, "+
			"but another host has written version %d; "+
			"a missing disk may hold the newer version\n"+
			"next: reconnect all disks (pvs lists them), or remove the lost disks with %s",
			g.Name, g.Seqno, v, advice.Shell("vgreduce --removemissing %s", g.Name))
	}
	return nil
}

// Owns reports whether the group's system ID allows this host to use it.
func (h *Host) Owns(g *meta.Group) bool {
	return g.SystemID == "" || g.SystemID == h.SystemID || slices.Contains(h.ExtraSystemIDs, g.SystemID)
}

// MayUse returns an error if this host must not use the group's volumes.
func (h *Host) MayUse(g *Group) error {
	switch {
	case g.Err != nil:
		return g.Err
	case g.Is(meta.Exported):
		return fmt.Errorf("%w: %s is exported; import it with %s", meta.ErrReadOnly, g.Name,
			advice.Shell("vgimport %s", g.Name))
	case g.Shared() && !h.Locker.Cluster():
		return g.lockTypeError()
	case !h.Owns(g.Group):
		return fmt.Errorf("%w: %s has the system ID %q, but this host has %q", ErrHost, g.Name, g.SystemID, h.SystemID)
	}
	return nil
}

// LockTypeError is an ErrShared that names the lock manager which the volume group requires.
type LockTypeError struct {
	Group    string
	LockType string // such as "dlm" or "sanlock"; "clvmd" for a clustered group without a lock type
}

// Error implements error.
func (e *LockTypeError) Error() string {
	return fmt.Sprintf("%v: %s has the lock type %s", ErrShared, e.Group, e.LockType)
}

// Unwrap returns ErrShared.
func (e *LockTypeError) Unwrap() error { return ErrShared }

func (g *Group) lockTypeError() error {
	return &LockTypeError{Group: g.Name, LockType: cmp.Or(g.LockType, "clvmd")}
}

// Unused returns an error if any process has the volume open. The caller holds the group's lock,
// which prevents the volume from being opened after the check.
func (h *Host) Unused(ctx context.Context, g *Group, v *meta.LV) error {
	l, err := h.Locker.Lock(ctx, locks.Resource{Group: g.Name, Args: g.LockArgs, Volume: v.ID.String()},
		locks.Exclusive)
	if err != nil {
		return fmt.Errorf("logical volume %s/%s is in use: %w", g.Name, v.Name, err)
	}
	return l.Unlock(0)
}

// Vacant returns an error if a group with this name already exists.
func (inv *Inventory) Vacant(name string) error {
	if g, err := inv.Group(name); g != nil || errors.Is(err, ErrTwice) {
		return fmt.Errorf("a volume group named %s %w", name, meta.ErrExists)
	}
	return nil
}

// Create creates a group from existing physical volumes. fill sets the properties that differ from
// the defaults.
func (h *Host) Create(ctx context.Context, name string, id ondisk.ID, extentSize uint64, devices []string,
	fill func(*meta.Group) error) error {
	g, err := meta.New(name, id, extentSize)
	if err != nil {
		return err
	}
	g.SystemID = h.SystemID
	return h.CreateWith(ctx, g, nil, func(c *Change) error {
		if err := fill(g); err != nil {
			return err
		}
		for _, d := range devices {
			p := c.All.PV(d)
			if p == nil {
				return fmt.Errorf("%s is not a physical volume: initialize it with %s", d, advice.Shell("pvcreate %s", d))
			}
			if err := c.Join(p); err != nil {
				return err
			}
		}
		return nil
	})
}

// CreateWith writes the new group g after build has added its physical volumes. The devices file
// need not list the devices yet.
func (h *Host) CreateWith(ctx context.Context, g *meta.Group, devices []string, build func(*Change) error) error {
	return h.withGlobalLock(ctx, g.Name, devices, func(inv *Inventory, t *transaction) error {
		if err := inv.Vacant(g.Name); err != nil {
			return err
		}
		c := &Change{Group: &Group{Group: g}, All: inv, t: t}
		if err := build(c); err != nil {
			return err
		}
		g.Seqno = 1
		return t.commit(nil, g, c.PVs, c.Copies)
	})
}

// Remove removes a group. Its physical volumes remain as orphans.
func (h *Host) Remove(ctx context.Context, name string, may func(*Group) error) error {
	locked, err := h.resolveName(name)
	if err != nil {
		return err
	}
	return h.withGlobalLock(ctx, locked, nil, func(inv *Inventory, t *transaction) error {
		g, err := inv.lockedGroup(name, locked)
		if err != nil {
			return err
		}
		if err := cmp.Or(g.Changeable(false), h.MayUse(g)); err != nil {
			return err
		}
		if err := may(g); err != nil {
			return err
		}
		t.old = g.Group
		if err := t.include(nil, nil, g.PVs...); err != nil {
			return err
		}
		if err := release(g.PVs...); err != nil {
			return err
		}
		return t.discardFreed(g.Group, nil, g.PVs)
	})
}

// withGlobalLock runs a transaction under the global lock and, unless name is empty, under the lock
// of that group. The inventory also includes the devices in further.
func (h *Host) withGlobalLock(ctx context.Context, name string, further []string,
	plan func(*Inventory, *transaction) error) (failed error) {
	need := []locks.Resource{{}}
	if name != "" {
		need = append(need, locks.Resource{Group: name})
	}
	for _, r := range need {
		l, err := h.Locker.Lock(ctx, r, locks.Exclusive)
		if err != nil {
			return err
		}
		defer func() { failed = errors.Join(failed, l.Unlock(0)) }()
	}
	found, err := h.find(further)
	if err != nil {
		return err
	}
	inv := Scan(found, false)
	defer func() { failed = errors.Join(failed, inv.Close()) }()
	return h.transact(ctx, func(t *transaction) error { return plan(inv, t) })
}
