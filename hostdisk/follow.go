package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

const (
	// askTime limits one request for the current portals and size of a disk.
	askTime = 10 * time.Second
	// followTime limits one update of a disk, for which a detach has to wait.
	followTime = 2 * time.Minute
	// maxBackoff is the longest pause before Watch repeats an update that has failed.
	maxBackoff = 30 * time.Second
)

// Watch calls follow for each volume that list returns, at the given interval, until ctx is done.
// The volumes are handled concurrently, so a slow volume does not delay the others. After a
// failure, Watch backs off for that volume and calls report unless the error is the same as before.
// If list fails, the reported volume is "".
func Watch(ctx context.Context, interval time.Duration, list func() ([]string, error),
	follow func(ctx context.Context, volume string) error, report func(volume string, err error)) {
	var wg sync.WaitGroup
	defer wg.Wait()
	running := map[string]context.CancelFunc{}
	repeat(ctx, interval, func() error {
		volumes, err := list()
		if err != nil {
			return err
		}
		for volume, stop := range running {
			if !slices.Contains(volumes, volume) {
				stop()
				delete(running, volume)
			}
		}
		for _, volume := range volumes {
			if running[volume] != nil {
				continue
			}
			listed, stop := context.WithCancel(ctx)
			running[volume] = stop
			wg.Go(func() {
				// follow gets ctx rather than listed, because an update in progress may itself
				// remove the volume from the list.
				repeat(listed, interval, func() error { return follow(ctx, volume) },
					func(err error) { report(volume, err) })
			})
		}
		return nil
	}, func(err error) { report("", err) })
}

// repeat calls f until ctx ends, with a pause that doubles after each failure.
func repeat(ctx context.Context, interval time.Duration, f func() error, report func(error)) {
	for failures, last := 0, ""; ; {
		if err := f(); err == nil {
			failures, last = 0, ""
		} else if ctx.Err() == nil {
			if err.Error() != last {
				report(err)
			}
			failures, last = failures+1, err.Error()
		}
		if sleep(ctx, retry.Delay(interval, max(interval, maxBackoff), failures)) != nil {
			return
		}
	}
}

// Follow brings an attached disk up to date with its volume. It logs in at new portals, logs out of
// former ones, logs in again after the CHAP secret was replaced, and grows the device. If a
// service has the disk mounted, it also grows ext4 or XFS. For a detached disk it repeats a logout
// that has failed. It never attaches or mounts a disk, and takes no lock if nothing has changed.
func (h *Host) Follow(ctx context.Context, c Cluster, volume string) error {
	// A worker of release 0.4.0 exposes the iface record again whenever it attaches a disk.
	if err := hideIface(ctx); err != nil {
		h.warn("%v", err)
	}
	if todo, err := h.outdated(ctx, c, volume); err != nil || todo == nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, followTime)
	defer cancel()
	unlock, err := lockVolume(ctx, volume)
	if err != nil {
		return err
	}
	defer unlock()
	todo, err := h.outdated(ctx, c, volume) // the disk may have been detached meanwhile
	if err != nil || todo == nil {
		return err
	}
	return todo(ctx)
}

// outdated returns the function that updates a disk, or nil if the disk is up to date.
func (h *Host) outdated(ctx context.Context, c Cluster, volume string) (func(context.Context) error, error) {
	var was runtimeRecord
	if err := readRecord(runDir, volume, &was); err != nil || was.Target == "" {
		return nil, err
	}
	if was.WWID == "" {
		return func(ctx context.Context) error {
			if err := h.disconnect(ctx, &was); err != nil {
				return err
			}
			return h.cleanUp(ctx, volume, "", "")
		}, nil
	}
	dm := mapOf(was.WWID)
	if dm == "" {
		return nil, nil // an attach or detach is in progress, or LogoutAll removed the map
	}
	ask, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	g, err := c.Attach(ask, api.DiskAttach{Volume: volume, Held: true})
	if err != nil {
		return nil, err
	}
	if len(replacedPortals(&g)) > 0 {
		return h.followSecret(c, volume, &was), nil
	}
	if !sameGrant(&g, &was) {
		return nil, accessChanged(volume)
	}
	h.raiseRecoveryTimeouts(&g)
	if len(pathsWithoutFlushes(&g)) > 0 {
		return func(ctx context.Context) error { return h.restoreFlushes(ctx, &g) }, nil
	}
	missing, obsolete := missingPaths(ctx, &g, dm), obsoletePortals(&g)
	var grow []string
	if g.Service != "" && !was.Manual && was.Grown < g.Size {
		grow = growCommand(byID(g.WWID), mountOn(dm, was.Mount))
	}
	if len(missing) == 0 && len(obsolete) == 0 && sizeOf(dm) >= g.Size && grow == nil {
		return nil, nil
	}
	return func(ctx context.Context) error {
		err := errors.Join(h.addPaths(ctx, &g, missing), h.logoutPortals(ctx, &g, obsolete))
		if !loggedIn(g.Target) { // a resize would hang
			return err
		}
		return errors.Join(err, h.growMounted(ctx, volume, &g, &was, grow))
	}, nil
}

func accessChanged(volume string) error {
	return api.Errorf(api.CodeRefused, advice.Run("disk check %s", volume),
		"this host's access to %s has changed since the disk was attached, so its paths are not updated", volume)
}

// sameGrant reports whether g continues the grant under which the disk was attached. A host that
// was fenced may have stale data in memory, so only Attach, which checks for such data, may restore
// its access.
func sameGrant(g *api.DiskGrant, was *runtimeRecord) bool {
	if g.WWID != was.WWID || g.Target != was.Target || !g.Shared && g.Grant != was.Grant {
		return false
	}
	for _, path := range records(g.Target) {
		b, err := os.ReadFile(path)
		if err == nil && openiscsi.Value(b, "node.session.auth.password") == g.Secret {
			return true
		}
	}
	return false
}

// missingPaths returns the portals that are reachable but are not a usable path of the multipath
// map. It omits sessions that iscsid is recovering.
func missingPaths(ctx context.Context, g *api.DiskGrant, dm string) (missing []api.DiskPortal) {
	all, paths := sessions(g.Target), pathsOf(dm)
	for _, p := range g.Portals {
		s := all[p.Address]
		if s == nil && probePortal(ctx, p.Address) == "" ||
			s != nil && s.state == "LOGGED_IN" && (!contains(paths, s.disk(g.LUN)) || s.needsProbe(g.LUN, dm)) {
			missing = append(missing, p)
		}
	}
	return missing
}

// obsoletePortals returns the former portals that the host can safely log out of. A session that
// still works is kept until all current portals are up, because it may be the only path to the
// primary.
func obsoletePortals(g *api.DiskGrant) []string {
	all, paths := sessions(g.Target), pathsOf(mapOf(g.WWID))
	works := func(at string) bool {
		return all[at] != nil && all[at].state == "LOGGED_IN" && contains(paths, all[at].disk(g.LUN))
	}
	if !loggedIn(g.Target) {
		return nil // multipathd would remove the map with its last path
	}
	if !slices.ContainsFunc(g.Portals, func(p api.DiskPortal) bool { return !works(p.Address) }) {
		return formerPortals(g)
	}
	return slices.DeleteFunc(formerPortals(g), works)
}

// addPaths logs in at portals and adds their disks to the map.
func (h *Host) addPaths(ctx context.Context, g *api.DiskGrant, portals []api.DiskPortal) (err error) {
	if len(portals) == 0 {
		return nil
	}
	old, dm := sessions(g.Target), mapOf(g.WWID)
	for _, p := range portals {
		h.log("adding a path to %s through %s (%s)", g.Volume, p.Node, p.Address)
		if s := old[p.Address]; s != nil && s.needsProbe(g.LUN, dm) { // for example, the node got the LUN after the login
			h.probeAgain(ctx, g, s)
		}
		changed, failed := ensureNodeRecord(ctx, g, p)
		if failed != nil {
			return failed
		}
		x, failed := h.loginPortal(ctx, g, p, changed)
		if failed != nil {
			return failed
		}
		if !x.Up {
			err = errors.Join(err, fmt.Errorf("log in to %s at %s: %s", g.Volume, p.Address, x.Why))
		}
	}
	_, failed := h.waitForDevice(ctx, g)
	for _, p := range portals { // the disk of a new session may still be appearing
		if s := old[p.Address]; s != nil && !contains(pathsOf(mapOf(g.WWID)), s.disk(g.LUN)) {
			err = errors.Join(err, api.Errorf(api.CodeTimeout, advice.Run("disk check %s", g.Volume),
				"the iSCSI session to %s has not been added as a path to %s", p.Address, g.Volume))
		}
	}
	return errors.Join(err, failed)
}

// growMounted grows the device of a disk, and then its filesystem with the given command, which may
// be nil.
func (h *Host) growMounted(ctx context.Context, volume string, g *api.DiskGrant, was *runtimeRecord,
	command []string) error {
	if size := h.grow(ctx, g); size < g.Size {
		return api.Errorf(api.CodeConflict, advice.Run("disk check %s", volume),
			"grow the device of %s to %d bytes: its size is still %d bytes", volume, g.Size, size)
	}
	if command == nil {
		return nil
	}
	if h.BeforeGrow != nil {
		if err := h.BeforeGrow(ctx, volume); err != nil {
			return err
		}
	}
	if _, err := runTool(ctx, command[0], command[1:]...); err != nil {
		if exitCode(err) > 0 {
			return fmt.Errorf("grow %s: %w: %w", volume, ErrFilesystemNotGrown, err)
		}
		return fmt.Errorf("grow the filesystem of %s: %w", volume, err)
	}
	was.Grown = g.Size
	return writeRecord(runDir, volume, was)
}
