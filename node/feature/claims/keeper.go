package claims

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/moby/sys/mountinfo"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/diskclaim"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

const (
	// The keeper runs at activeInterval while the node has claims, and at idleInterval otherwise.
	activeInterval = 250 * time.Millisecond
	idleInterval   = time.Second
	// sessionDrain is how long a target gets to finish the commands of a killed tool that used the
	// built-in initiator.
	sessionDrain = 5 * time.Second
	// unmountRetry is the pause after an attempt to unmount a filesystem that is out of service.
	unmountRetry = 5 * time.Second
)

// keeper brings this node's claims into line with its processes and mounts. It leaves all disk
// access to child processes, because a blocked thread would keep the control process from exiting.
type keeper struct {
	*Claims
	jobs map[string]*job // jobs holds the drains by claim ID, and the unmounts by device.
}

// job is work that runs concurrently with the keeper.
type job struct {
	done  chan struct{}
	ended env.Boot // ended is valid once done is closed.
}

func newKeeper(cl *Claims) *keeper { return &keeper{Claims: cl, jobs: map[string]*job{}} }

func (k *keeper) run(ctx context.Context) {
	for logged := ""; ; {
		var claims []lockspace.Claim
		node := k.Self().Node
		if !k.CaughtUp() { // an old state may still list a failure that has been repaired
			if k.Clock.Sleep(ctx, activeInterval) != nil {
				return
			}
			continue
		}
		k.Cluster().Read(func(v machines.View) { claims = v.Locks.ClaimsOf(node) })
		if err := k.reconcile(ctx, claims); err != nil && ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			k.Log.Warn("cannot reconcile disk claims", zap.Error(err))
		}
		pause := idleInterval
		if len(claims) > 0 {
			pause = activeInterval
		}
		if k.Clock.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// reconcile does one round. A claim passes from its request to its process and then to its mount,
// so the three are read in that order.
func (k *keeper) reconcile(ctx context.Context, claims []lockspace.Claim) error {
	holders, err := diskclaim.List[api.DiskClaim](k.Config.RunDir)
	if err != nil {
		return err
	}
	mounts, err := kernelstate.ListGFS2(k.root)
	if err != nil {
		return err
	}
	k.unmountFailed(ctx, claims, mounts)
	if err := k.removeDrained(ctx, holders); err != nil {
		return err
	}
	if k.LeaseLeft() <= 0 {
		return nil
	}
	// The keeper must not wait long for a leader that has just crashed.
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	for _, q := range k.unclaimed(claims, holders, mounts) {
		take := k.ownTake(&q)
		take.Existing, take.Confirmed = true, false
		err = errors.Join(err, k.send(ctx, change{Take: take}))
	}
	for _, c := range claims {
		if _, held := holders[c.ID]; !held && !slices.ContainsFunc(mounts, func(m kernelstate.GFS2) bool { return covers(&c, &m) }) {
			err = errors.Join(err, k.send(ctx, change{Release: &lockspace.Release{ID: c.ID}}))
		}
	}
	return err
}

// covers reports whether a claim is for a mount. Early in a mount, the kernel may not know the UUID.
func covers(c *lockspace.Claim, m *kernelstate.GFS2) bool {
	return c.Kind != lockspace.Tool && c.Device == m.Device && (c.Disk.UUID == m.UUID || c.Disk.UUID == "" || m.UUID == "")
}

// isClaimed reports whether one of the claims describes a mount as it is now. lvm2 can move a mounted logical
// volume to other disks, and the cluster would take those for a copy (SAFETY §5.22). Disks that cannot be
// identified, for example after the loss of a path, never replace those of a claim.
func isClaimed(m *kernelstate.GFS2, claims []lockspace.Claim) bool {
	now := m.Claim("", "")
	return slices.ContainsFunc(claims, func(c lockspace.Claim) bool {
		return covers(&c, m) && (c.Disk.UUID != "" || m.UUID == "") &&
			(len(now.WWIDs) == 0 || slices.Equal(c.Disk.WWIDs, now.WWIDs))
	})
}

// unclaimed returns the claims of the holders that write without one: tools that an operator started
// without quorum, and mounts that bypassed the helper.
// It also returns the claims that can now be given their UUID, or whose disks have changed.
func (k *keeper) unclaimed(claims []lockspace.Claim, holders map[string]diskclaim.Entry[api.DiskClaim],
	mounts []kernelstate.GFS2) (out []api.DiskClaim) {
	for id, h := range holders {
		if h.Begun != nil && h.Begun.Kind == api.ClaimTool &&
			!slices.ContainsFunc(claims, func(c lockspace.Claim) bool { return c.ID == id }) {
			out = append(out, *h.Begun)
		}
	}
	for _, m := range mounts {
		if isClaimed(&m, claims) || !k.completed(&m) {
			continue
		}
		if kind := m.ClaimKind(); kind != "" {
			out = append(out, m.Claim(rand.Text(), kind))
		}
	}
	return out
}

// completed reports whether the kernel has finished a mount. Until then, its claim may be refused.
func (k *keeper) completed(m *kernelstate.GFS2) (done bool) {
	_, space, _ := strings.Cut(m.Name, ":")
	node := k.Self().Node
	k.Cluster().Read(func(v machines.View) { done = slices.Contains(v.Locks.Of(node), space) })
	table, _ := os.ReadFile(filepath.Join(k.root, "proc/self/mountinfo")) // the next round reads it again
	return done && m.HasLockspace() || len(mounttable.Parse(string(table), func(i *mountinfo.Info) (skip, stop bool) {
		return fmt.Sprintf("%d:%d", i.Major, i.Minor) != m.Device, false
	})) > 0
}

// removeDrained removes the holders that have exited and whose writes have reached the disk.
func (k *keeper) removeDrained(ctx context.Context, holders map[string]diskclaim.Entry[api.DiskClaim]) error {
	for id, h := range holders {
		if h.Running {
			continue
		}
		if h.Begun != nil && h.Begun.Kind == api.ClaimTool && k.start(id, func() { k.drain(ctx, h.Begun) }) == nil {
			continue
		}
		if ctx.Err() != nil { // the drain was cut short
			return nil
		}
		if err := diskclaim.Remove(k.Config.RunDir, id); err != nil {
			return err
		}
		delete(holders, id)
		delete(k.jobs, id)
	}
	return nil
}

// start runs work unless a job with the key exists. It returns the job if that has ended, or nil.
func (k *keeper) start(key string, work func()) *job {
	j := k.jobs[key]
	if j == nil {
		j = &job{done: make(chan struct{})}
		k.jobs[key] = j
		go func() {
			defer close(j.done)
			work()
			j.ended = k.Clock.Now()
		}()
	}
	select {
	case <-j.done:
		return j
	default:
		return nil
	}
}

// drain returns when a tool that died has no writes left in the page cache or in flight.
func (k *keeper) drain(ctx context.Context, c *api.DiskClaim) {
	if c.Path == "" {
		_ = k.Clock.Sleep(ctx, sessionDrain) // the caller checks ctx
		return
	}
	// The kernel discards the pages that it fails to write, so a failed sync has drained too.
	for ctx.Err() == nil {
		r, err := run.Program{Args: []string{"sync", "--", c.Path}, Combined: true}.Run(context.WithoutCancel(ctx))
		if err != nil {
			k.Log.Warn("cannot flush the writes of an interrupted tool", zap.String("holder", c.Holder), zap.Error(err),
				zap.String("output", r.Stdout))
		}
		if r.Exit >= 0 {
			return
		}
		_ = k.Clock.Sleep(ctx, unmountRetry)
	}
}

// unmountFailed starts to unmount the filesystems that are out of service.
func (k *keeper) unmountFailed(ctx context.Context, claims []lockspace.Claim, mounts []kernelstate.GFS2) {
	for _, c := range claims {
		if c.Kind != lockspace.SharedMount || !k.outOfService(&c.Disk) ||
			!slices.ContainsFunc(mounts, func(m kernelstate.GFS2) bool { return covers(&c, &m) }) {
			continue
		}
		if j := k.jobs[c.Device]; j != nil && k.start(c.Device, nil) != nil && k.Clock.Now().Sub(j.ended) > unmountRetry {
			delete(k.jobs, c.Device)
		}
		k.start(c.Device, func() {
			k.Log.Warn("unmounting a filesystem that is out of service", zap.String("filesystem", c.Table))
			exe, err := k.Binary.Installed()
			var r run.Result
			if err == nil {
				args := append([]string{exe, "worker", UnmountWorker, c.Device}, k.crashedHosts(&c.Disk)...)
				r, err = run.Program{Args: args, Env: k.Binary.Environ(), Combined: true, KeepLocale: true}.Run(context.WithoutCancel(ctx))
			}
			if ctx.Err() == nil {
				k.Log.Warn("forced unmount ended", zap.String("filesystem", c.Table), zap.String("output", r.Stdout), zap.Error(err))
			}
		})
	}
}
