package filesystems

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// unmountPoll is how often the leader checks whether the hosts have unmounted a filesystem.
const unmountPoll = 100 * time.Millisecond

// recordOf returns the filesystem on a volume, or nil.
func (f *filesystems) recordOf(v *storage.Volume) (name string, r *record) {
	all, _ := stored.Get(f) // the leader task logs a setting that cannot be decoded
	for name, r := range all {
		if r.Volume == v.Config.UUID {
			return name, r
		}
	}
	return "", nil
}

// rollbackRecord is like recordOf, but omits a filesystem that a rollback cannot unmount.
func (f *filesystems) rollbackRecord(v *storage.Volume) (name string, r *record) {
	if name, r = f.recordOf(v); r == nil || r.Size == 0 && !r.Existing {
		return "", nil
	}
	return name, r
}

// Unmounts implements feature.ManagedFilesystems.
func (f *filesystems) Unmounts(v *storage.Volume) []string {
	if _, r := f.rollbackRecord(v); r != nil {
		return r.attachedNodes(f.observe(nil))
	}
	return nil
}

// Unmount implements feature.ManagedFilesystems.
func (f *filesystems) Unmount(ctx context.Context, v *storage.Volume) (remount func(), err error) {
	if _, r := f.rollbackRecord(v); r == nil {
		return func() {}, nil
	}
	unlock, err := f.lock(ctx)
	if err != nil {
		return nil, err
	}
	remount = func() {
		defer unlock()
		f.suspending.Store(nil)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
		defer cancel()
		if _, err := f.update(ctx, func(records) error { return nil }); err != nil { // the leader task repeats this
			f.Log.Warn("cannot record the end of an unmount", zap.String("volume", v.Name), zap.Error(err))
		}
	}
	if err := f.suspend(ctx, v); err != nil {
		remount()
		return nil, err
	}
	return remount, nil
}

// suspend checks that every host can unmount the filesystem of v, and then waits until they have.
func (f *filesystems) suspend(ctx context.Context, v *storage.Volume) error {
	name, r := f.rollbackRecord(v)
	if r == nil {
		return nil
	}
	c := f.observe(nil)
	what, next, _ := f.findFaults(ctx, c, r.attachedNodes(c), checkRequest{WWID: wwidOf(v), Unmount: v.Name})
	if len(what) > 0 {
		return errStillMounted(api.CodeRefused, name, strings.Join(what, "; "), strings.Join(next, "; "))
	}
	f.suspending.Store(&r.ID)
	all, err := f.update(ctx, func(all records) error {
		r, err := all.find(name)
		if err == nil {
			r.suspend(v)
		}
		return err
	})
	if err != nil {
		return err
	}
	for r = all[name]; ; {
		if err := f.detachFenced(ctx, r, r.hostNames()); err != nil {
			return err
		}
		c = f.observe(f.Table.Leases())
		nodes := r.attachedNodes(c)
		if len(nodes) == 0 {
			return nil
		}
		for _, node := range nodes {
			if report := c.reports[node][r.ID]; report.Request == r.Request && report.Error != nil {
				return errStillMounted(api.CodeRefused, name, node+": "+report.Error.Message,
					"on "+node+": "+cmp.Or(report.Error.Next, "journalctl -u clusterd"))
			}
		}
		if f.Clock.Sleep(ctx, unmountPoll) != nil {
			return errStillMounted(api.CodeTimeout, name, "the unmount has not finished on "+strings.Join(nodes, ", "),
				advice.Run("fs show %s", name))
		}
	}
}

func errStillMounted(code api.Code, name, why, next string) error {
	return api.Errorf(code, next+"; then repeat the command",
		"cannot unmount filesystem %s, so it was not rolled back: %s", name, why).WithReason(api.ReasonAttached)
}

// KeepUnmounted implements feature.ManagedFilesystems.
func (f *filesystems) KeepUnmounted(ctx context.Context, v *storage.Volume) (next string, err error) {
	name, r := f.rollbackRecord(v)
	if r == nil || len(r.Hosts) == 0 {
		return "", nil
	}
	_, err = f.request(ctx, name, (*record).removeAllHosts)
	return "filesystem " + name + " stays unmounted: roll it back or check it with fsck-gfs, and then run " +
		advice.Run("fs host add %s NODE", name) + " for " + strings.Join(r.hostNames(), ", "), err
}

// suspend tells the hosts to unmount the filesystem for a rollback of its volume v.
func (r *record) suspend(v *storage.Volume) {
	if !r.Existing {
		r.Existing, r.Rollback = true, v.LastRollback
	}
	r.Suspended = true
	r.Request++
}

// rollingBack reports whether no host may have the disk, because its contents are being replaced.
func (r *record) rollingBack(v *storage.Volume) bool {
	return r.Existing && (r.Suspended || v.Withheld() || r.Rollback != v.LastRollback)
}

// noteRollback forgets what is known about the filesystem if its volume has been rolled back. No host
// mounts it until it has been adopted again (SAFETY §9.19).
func (r *record) noteRollback(v *storage.Volume) {
	if r.Existing && r.Rollback != v.LastRollback {
		r.Rollback = v.LastRollback
		r.Generation++
		r.Size, r.Journals, r.GrowTo, r.Extender, r.Outdated = 0, 0, 0, "", nil
	}
}

// attachedNodes returns the current and former hosts that have the disk.
func (r *record) attachedNodes(c *cluster) []string {
	return slices.DeleteFunc(slices.Concat(r.hostNames(), r.Leaving), func(node string) bool { return !c.attached(r, node) })
}
