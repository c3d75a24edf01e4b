package disks

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// drainPoll is how often a detach checks the primary's reports.
const drainPoll = 10 * time.Millisecond

// detach detaches a volume, given by name or UUID, from the host of c.
func (d *disks) detach(ctx context.Context, volume string, c storage.DiskDetach) (api.Done, error) {
	var v *storage.Volume
	var err error
	d.Cluster().Read(func(view machines.View) {
		if v, err = view.Storage.FindVolume(c.By, c.Host, volume); err == nil {
			c.Volume = v.Config.UUID
			err = cmp.Or(view.Storage.CheckDetach(&c), refuseMounted(view, v, &c))
		}
	})
	if v != nil && v.Disk != nil && len(v.Disk.Hosts) > 0 && errors.Is(err, fsm.ErrNotFound) {
		// This request may be the retry of a detach that timed out, and callers treat not_found as
		// success.
		if err := d.awaitDrain(ctx, v, c.Host, v.Changed); err != nil {
			return api.Done{}, err
		}
	}
	if err != nil {
		return api.Done{}, err
	}

	res, err := d.Apply(ctx, c)
	after, err := httpapi.Value[storage.Volume](res, err)
	if err != nil {
		return api.Done{}, err
	}
	if len(after.Disk.Hosts) > 0 {
		if err := d.awaitDrain(ctx, v, c.Host, res.Index); err != nil {
			return api.Done{}, err
		}
	}
	return d.Settled(ctx, res, nil, "disk "+volume+" was detached from "+c.Host)
}

// refuseMounted returns an error if an operator would take the disk of a shared filesystem from a node that
// is still a member. The node would keep its locks, so the filesystem would hang on all hosts.
func refuseMounted(view machines.View, v *storage.Volume, c *storage.DiskDetach) error {
	if rec, known := view.Members.Get(c.Host); c.By.Kind != storage.ByOperator || !known || !rec.Active() {
		return nil
	}
	for _, claim := range view.Locks.ClaimsOf(c.Host) {
		if claim.Kind == lockspace.SharedMount && slices.Contains(claim.Disk.WWIDs, "naa."+v.Identity.NAA) {
			return api.Errorf(api.CodeRefused, "unmount it on "+c.Host+"; if that node hangs, run "+advice.Run("fence run %s", c.Host),
				"detach disk %s: %s is online and has mounted filesystem %s, which would hang on all hosts",
				v.Name, c.Host, claim.Table).WithReason(api.ReasonAttached)
		}
	}
	return nil
}

// awaitDrain waits until no command of a host that lost its access at index can reach the volume
// (SAFETY §4.7). The remaining hosts of a shared disk keep writing, so the target cannot delay them
// as it delays the next host of an exclusive disk.
func (d *disks) awaitDrain(ctx context.Context, v *storage.Volume, host string, index uint64) error {
	for {
		primary, drained := d.drained(v.Config.UUID, index)
		if drained {
			return nil
		}
		if d.Clock.Sleep(ctx, drainPoll) != nil {
			return api.Errorf(api.CodeTimeout, advice.Run("volume status %s", v.Name)+", then repeat the command",
				"%s is detached from %s, but node %s has not confirmed that the host's last writes have finished",
				v.Name, host, primary)
		}
	}
}

// drained returns the primary of a volume, and reports whether that node is fenced, or has applied
// index and has no command of a closed session left in the volume's backend.
func (d *disks) drained(volume string, index uint64) (primary string, drained bool) {
	d.Cluster().Read(func(view machines.View) {
		var exists bool
		primary, _, exists = view.Storage.Serving(volume)
		rec, known := view.Members.Get(primary)
		drained = !exists || !known || rec.Status == members.Fenced || rec.Status == members.Left
	})
	if drained {
		return primary, true
	}
	l := d.Table.Leases()[primary]
	report := l.Report(volume)
	return primary, l.Left > 0 && l.Workers[string(ipc.Storage)].Index >= index && (report == nil || !report.Draining)
}
