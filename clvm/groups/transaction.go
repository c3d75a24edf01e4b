package groups

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/clvm/commit"
	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// transaction is the only way in which this package writes to disks. An operation records all of
// its writes in the plan, and run validates and executes them. An operation that fails before run
// has changed nothing.
type transaction struct {
	disks.Plan
	host *Host
	// opened holds the devices that the transaction has opened in addition to those of the
	// inventory.
	opened []*disks.Disk
	// relabeled lists the labels whose UUID changes, for the devices file.
	relabeled []relabeling
	// old and next are the versions of the group before and after the change, for the backups.
	// Either may be nil.
	old, next *meta.Group
}

type relabeling struct {
	device   string
	from, to ondisk.ID
}

// transact records the writes of plan and, unless the host is in test mode, executes them.
func (h *Host) transact(ctx context.Context, plan func(*transaction) error) (err error) {
	if h.Refusal != nil {
		return h.Refusal
	}
	t := &transaction{host: h}
	defer func() { err = errors.Join(err, t.close()) }()
	if err := plan(t); err != nil {
		return err
	}
	if err := t.Check(); errors.Is(err, disks.ErrAllocated) {
		return fmt.Errorf("%w\nnext: if a metadata area overlaps the extents, pvresize moves it; "+
			"otherwise choose another layout", err)
	} else if err != nil {
		return err
	}
	if len(t.relabeled) > 0 {
		if err := h.Search.CanRecord(); err != nil {
			return err
		}
	}
	if h.Test {
		return nil
	}
	return t.run(ctx)
}

// close drops the writes that have not been executed.
func (t *transaction) close() (err error) {
	t.Drop()
	for _, d := range t.opened {
		err = errors.Join(err, d.Close())
	}
	return err
}

func (t *transaction) run(ctx context.Context) error {
	h := t.host
	var archive sync.WaitGroup
	if t.old != nil {
		archive.Go(func() { h.saveVersion(t.old, before) })
	}
	err := t.Apply()
	archive.Wait()
	if err != nil {
		return err
	}
	if t.next != nil {
		h.saveVersion(t.next, after)
		if h.Backups != nil && t.old != nil && t.old.Name != t.next.Name {
			h.warn(h.Backups.Forget(t.old.Name))
		}
	}
	return h.updateDevicesFile(context.WithoutCancel(ctx), t.relabeled)
}

// updateDevicesFile updates the devices file, if one is in use.
func (h *Host) updateDevicesFile(ctx context.Context, changes []relabeling) (err error) {
	if len(changes) == 0 || h.Search.File == "" {
		return nil
	}
	files := locks.Files{Dir: h.Search.Conf.Str("global/locking_dir", "")}
	l, err := files.LockDevicesFile(ctx, filepath.Base(h.Search.File))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Unlock(0)) }()
	for _, c := range changes {
		if err := h.Search.Record(c.device, c.from, c.to); err != nil {
			return fmt.Errorf("%s was changed, but updating the devices file failed: %w\nnext: %s",
				c.device, err, advice.Shell("lvmdevices --adddev %s", c.device))
		}
	}
	return nil
}

// include adds physical volumes to the plan, and protects the extents that either version of their
// group allocates on them. Either version may be nil.
func (t *transaction) include(old, next *meta.Group, pvs ...*PV) error {
	was, err := allocations(old)
	if err != nil {
		return err
	}
	will, err := allocations(next)
	if err != nil {
		return err
	}
	for _, p := range pvs {
		t.Add(p.Disk)
		p.Protect(was[p.Label.ID], will[p.Label.ID])
	}
	return nil
}

// allocations returns the ranges that the volumes of g occupy on each physical volume.
func allocations(g *meta.Group) (map[ondisk.ID][]disks.Allocation, error) {
	out := map[ondisk.ID][]disks.Allocation{}
	if g == nil {
		return out, nil
	}
	uses, err := g.Uses()
	for _, u := range uses {
		off, n := span(g, meta.Run{PV: u.PV, Start: u.Start, Extents: u.Extents})
		out[u.PV.ID] = append(out[u.PV.ID], disks.Allocation{Offset: off, Length: n, Volume: g.Name + "/" + u.LV.Name})
	}
	return out, err
}

// span returns the position of a run of extents on its device, in bytes.
func span(g *meta.Group, r meta.Run) (off, n int64) {
	return int64((r.PV.Start + r.Start*g.ExtentSize) * meta.SectorSize), int64(r.Extents * g.ExtentSize * meta.SectorSize)
}

// commit plans the writes that store next in the given metadata copies. The argument old is the
// previous version of the volume group, or nil for a new group.
func (t *transaction) commit(old, next *meta.Group, pvs []*PV, copies []*commit.Copy) error {
	if err := t.include(old, next, pvs...); err != nil {
		return err
	}
	t.OnFailure(commit.NotMade)
	staged, err := commit.Stage(copies, next, t.host.Origin())
	if err != nil {
		return err
	}
	t.OnFailure(staged.Unfinished)
	if err := staged.Commit(); err != nil {
		return err
	}
	t.OnFailure(func(err error) error {
		return fmt.Errorf("volume group %s was changed, but a later step failed: %w", next.Name, err)
	})
	t.old, t.next = old, next
	for _, p := range pvs { // a power failure may have kept an earlier commit from updating the label
		if next.PV(string(p.Label.ID)) != nil {
			if err := p.setInUse(true); err != nil {
				return err
			}
		}
	}
	return nil
}

// discardFreed plans discards of the extents that old allocates and next does not, if lvm.conf
// enables discards. next is nil for a group that is being removed.
func (t *transaction) discardFreed(old, next *meta.Group, pvs []*PV) error {
	if !t.host.Search.Conf.Bool("devices/issue_discards", false) {
		return nil
	}
	if next == nil {
		next = old.Clone()
		next.LVs = nil
	}
	uses, err1 := old.Uses()
	free, err2 := next.Free()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	for _, u := range uses {
		i := slices.IndexFunc(pvs, func(p *PV) bool { return p.Label.ID == u.PV.ID })
		for _, f := range free {
			from, to := max(u.Start, f.Start), min(u.Start+u.Extents, f.Start+f.Extents)
			if i < 0 || f.PV.ID != u.PV.ID || from >= to {
				continue
			}
			if err := pvs[i].Discard(span(old, meta.Run{PV: u.PV, Start: from, Extents: to - from})); err != nil {
				return err
			}
		}
	}
	return nil
}

// openExclusive opens a device that no other program uses exclusively, and adds it to the plan.
func (t *transaction) openExclusive(device string) (*disks.Disk, error) {
	d, err := t.host.Search.Open(device, disks.Alone)
	if err != nil {
		return nil, fmt.Errorf("cannot use %s: %w", device, err)
	}
	t.opened = append(t.opened, d)
	t.Add(d)
	d.Protect(nil, nil)
	return d, nil
}
