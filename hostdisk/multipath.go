package hostdisk

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/moby/sys/mountinfo"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// mapOf returns the kernel name (dm-N) of a LUN's multipath device, or "" if there is none.
func mapOf(wwid string) string { return deviceWithUUID("mpath-" + wwid) }

// deviceWithUUID returns the kernel name of a device-mapper device, or "" if there is none.
func deviceWithUUID(uuid string) string {
	found, err := filepath.Glob("/sys/block/dm-*/dm/uuid")
	if err != nil {
		return ""
	}
	for _, f := range found {
		if readTrimmed(f) == uuid {
			return filepath.Base(filepath.Dir(filepath.Dir(f)))
		}
	}
	return ""
}

// mapName returns the name of a LUN's map, which the commands of multipath-tools expect. It differs
// from the WWID if the host uses user_friendly_names or an alias.
func mapName(wwid string) string {
	if dm := mapOf(wwid); dm != "" {
		return cmp.Or(readTrimmed("/sys/block", dm, "dm/name"), wwid)
	}
	return wwid
}

// pathsOf returns the block devices of a multipath map, such as sda and sdb.
func pathsOf(dm string) []string {
	found, err := os.ReadDir(filepath.Join("/sys/block", dm, "slaves"))
	if err != nil {
		return nil
	}
	var out []string
	for _, f := range found {
		out = append(out, f.Name())
	}
	return out
}

// byID returns the persistent device path of a LUN.
func byID(wwid string) string { return "/dev/disk/by-id/dm-uuid-mpath-" + wwid }

// inUse reports whether the multipath device is open. It returns true if the open count cannot be
// determined.
func inUse(ctx context.Context, wwid string) bool {
	if mapOf(wwid) == "" {
		return false
	}
	out, err := runTool(ctx, "dmsetup", "info", "-c", "--noheadings", "-o", "open", "-u", "mpath-"+wwid)
	return err != nil || strings.TrimSpace(out) != "0"
}

// waitForDevice waits for the paths of a disk, its multipath map and its udev link, and returns the
// link.
func (h *Host) waitForDevice(ctx context.Context, g *api.DiskGrant) (string, error) {
	h.log("waiting for the device of %s", g.Volume)
	ctx, cancel := context.WithTimeout(ctx, deviceTime)
	defer cancel()
	why := "the kernel has no SCSI disk for the iSCSI session"
	var there time.Time            // when the device first became usable
	next := map[string]time.Time{} // when each path may be added to multipathd again
	probed := map[string]time.Time{}
	for {
		dm := mapOf(g.WWID)
		var missing []string // block devices of sessions that are not in the map yet
		incomplete := false  // a session has a disk that must be probed again
		for at, s := range sessions(g.Target) {
			sd := s.disk(g.LUN)
			if s.needsProbe(g.LUN, dm) {
				if sd == "" && probed[at].IsZero() {
					probed[at] = time.Now() // the first scan may still be running
				}
				if time.Since(probed[at]) > probeInterval {
					h.probeAgain(ctx, g, s)
					probed[at] = time.Now()
				}
				if sd != "" {
					why, incomplete = "the kernel or udev failed to read the size or the identifier of "+sd, true
				}
			} else if sd != "" && !contains(pathsOf(dm), sd) {
				missing = append(missing, sd)
			}
		}

		if to, err := filepath.EvalSymlinks(byID(g.WWID)); dm != "" && err == nil && filepath.Base(to) == dm &&
			len(pathsOf(dm)) > 0 {
			if there.IsZero() {
				there = time.Now()
			}
			if len(missing) == 0 && !incomplete || time.Since(there) > 5*time.Second {
				return byID(g.WWID), h.restoreFlushes(ctx, g)
			}
		} else if dm != "" {
			why = "udev has not created the /dev/disk/by-id link for " + dm
		}
		again := slices.DeleteFunc(missing, func(sd string) bool { return time.Now().Before(next[sd]) })
		if len(again) > 0 {
			pause := 5 * time.Second // multipathd adds a path once udev has processed the map
			if said := h.addMultipathPaths(ctx, again); said != "" {
				why, pause = said, time.Second
			}
			for _, sd := range again {
				next[sd] = time.Now().Add(pause)
			}
		}
		if sleep(ctx, 100*time.Millisecond) != nil {
			next := advice.Run("disk check %s", g.Volume)
			if strings.Contains(why, "blacklisted") {
				next = "remove the devnode, property or protocol entry that matches it from the blacklist in " +
					"/etc/multipath.conf"
			}
			return "", api.Errorf(api.CodeTimeout, next,
				"timed out waiting for the device of %s: %s", g.Volume, why)
		}
	}
}

// sizeOf returns the size of a block device in bytes, or 0 if the device does not exist.
func sizeOf(dm string) int64 {
	n, err := strconv.ParseInt(readTrimmed("/sys/block", dm, "size"), 10, 64)
	if err != nil {
		return 0
	}
	return n * 512
}

// grow rescans the paths and resizes the map if the volume has grown. It returns the resulting size
// of the device.
func (h *Host) grow(ctx context.Context, g *api.DiskGrant) int64 {
	dm := mapOf(g.WWID)
	if sizeOf(dm) >= g.Size {
		return sizeOf(dm)
	}
	h.log("rescanning %s to detect its new size", g.Volume)
	for _, sd := range pathsOf(dm) {
		// a failure shows in the returned size
		_ = os.WriteFile(filepath.Join("/sys/block", sd, "device/rescan"), []byte("1"), 0)
	}
	h.dropShortPaths(ctx, g, pathsOf(dm))
	_, _ = runTool(ctx, "multipathd", "resize", "map", mapName(g.WWID))
	return sizeOf(dm)
}

// dropShortPaths deletes the paths that are down and still have the old size, if another path has the
// new size. The kernel refuses a map that is larger than any of its paths. The sessions stay, so Follow
// adds the paths again when their nodes return.
func (h *Host) dropShortPaths(ctx context.Context, g *api.DiskGrant, paths []string) {
	grown := func(sd string) bool { return sizeOf(sd) >= g.Size }
	if !slices.ContainsFunc(paths, grown) {
		return
	}
	for _, sd := range paths {
		// This state begins after the replacement timeout, so no write is resent too early (SAFETY §4).
		if grown(sd) || readTrimmed("/sys/block", sd, "device/state") != "transport-offline" {
			continue
		}
		h.log("removing the failed path %s, so that %s can grow", sd, g.Volume)
		// A failure shows in the size of the map.
		_, _ = runTool(ctx, "multipathd", "del", "path", sd)
		_ = os.WriteFile(filepath.Join("/sys/block", sd, "device/delete"), []byte("1"), 0)
	}
}

// queueing returns multipathd's description of how long I/O is queued while no path is available.
// "on" means indefinitely. It returns "" if the setting is unknown.
func queueing(ctx context.Context, wwid string) string {
	out, err := runTool(ctx, "multipathd", "show", "maps", "raw", "format", "%w %Q")
	if err != nil {
		return ""
	}
	for l := range strings.Lines(out) {
		if f := strings.Fields(l); len(f) > 1 && f[0] == wwid {
			return strings.Join(f[1:], " ")
		}
	}
	return ""
}

// restoreQueueing restores I/O queueing if it is off, as it is after a forced detach.
func (h *Host) restoreQueueing(ctx context.Context, wwid string) {
	if queueing(ctx, wwid) == "off" {
		_, _ = runTool(ctx, "multipathd", "restorequeueing", "map", mapName(wwid)) // Check reports a failure
	}
}

// deviceTime limits the wait for a device to appear. A busy host can take a long time to process
// the events of a new disk.
const deviceTime = 4 * time.Minute

// reserveForMultipath adds a WWID to the wwids file before the disk's paths appear. udev would otherwise activate
// a volume group or an array on the first path, and multipathd could not open that path.
func reserveForMultipath(ctx context.Context, wwid string) {
	if mapOf(wwid) == "" {
		_, _ = runTool(ctx, "multipath", "-a", wwid) // addMultipathPaths repeats this, and reports a failure
	}
}

// addMultipathPaths adds block devices to multipathd as paths, and returns the reason if that
// fails. By default multipathd accepts only WWIDs that were added explicitly (find_multipaths), and
// it identifies a device by its udev properties.
func (h *Host) addMultipathPaths(ctx context.Context, disks []string) (why string) {
	awaitUdev(ctx, disks)
	if _, err := runTool(ctx, "multipath", "-a", "/dev/"+disks[0]); err != nil {
		return err.Error()
	}
	for _, sd := range disks {
		if out, err := runTool(ctx, "multipathd", "add", "path", sd); err != nil || !strings.Contains(out, "ok") {
			why = fmt.Sprintf("multipathd did not add path %s: %s", sd, strings.TrimSpace(out))
		}
	}
	return why
}

// awaitUdev waits up to 30 s until udev has processed the given disks. "udevadm settle" would also
// wait for the events of all other disks, which can hang while such a disk has no path.
func awaitUdev(ctx context.Context, disks []string) {
	unknown := func(sd string) bool { return deviceNumber(sd) != "" && !exists("/run/udev/data/b"+deviceNumber(sd)) }
	for end := time.Now().Add(30 * time.Second); slices.ContainsFunc(disks, unknown) && time.Now().Before(end); {
		if sleep(ctx, 50*time.Millisecond) != nil {
			return
		}
	}
}

func contains(s []string, v string) bool {
	for _, x := range s {
		if x == v {
			return true
		}
	}
	return false
}

// failWithoutPath disables queueing, so that I/O fails if no path is available. It works even if
// multipathd is not running. It ignores errors, because the caller's next operation on the disk
// shows the outcome.
func failWithoutPath(ctx context.Context, wwid string) {
	name := mapName(wwid)
	_, _ = runTool(ctx, "multipathd", "disablequeueing", "map", name)
	_, _ = runTool(ctx, "dmsetup", "message", name, "0", "fail_if_no_path")
}

// dropMap removes the multipath device. With force, it first fails any I/O that is waiting for a
// path.
func (h *Host) dropMap(ctx context.Context, wwid string, force bool) error {
	if mapOf(wwid) == "" {
		return nil
	}
	if force {
		failWithoutPath(ctx, wwid)
	}
	if err := dropOverlay(ctx, wwid); err != nil {
		return err
	}
	// Remove the WWID from the wwids file, or multipathd would recreate the map. It is harmless if
	// the WWID is not listed.
	_, _ = runTool(ctx, "multipath", "-w", wwid)
	var err error
	for end := time.Now().Add(5 * time.Second); mapOf(wwid) != ""; {
		if _, err = runTool(ctx, "multipath", "-f", mapName(wwid)); err == nil {
			continue
		}
		if time.Now().After(end) || sleep(ctx, 100*time.Millisecond) != nil {
			dev := "/dev/" + mapOf(wwid)
			if !force {
				_, _ = runTool(ctx, "multipath", "-a", dev) // the map stays, so restore its WWID
			}
			if holders := holdersOf("/sys/block", filepath.Base(dev)); len(holders) > 0 {
				return api.Errorf(api.CodeConflict, "deactivate or remove those devices", "%s is in use by %s: %v", dev,
					strings.Join(holders, ", "), err)
			}
			return api.Errorf(api.CodeConflict, advice.Shell("fuser -v %s", dev), "%s is in use: %v", dev, err)
		}
		if force { // Attaching another disk may have reconfigured multipathd, which restores queueing.
			failWithoutPath(ctx, wwid)
		}
	}
	return nil
}

// holdersOf returns the paths of the devices that are stacked on the device dm, such as logical volumes,
// RAID arrays and loop devices. fuser does not show them. sys is the directory of block devices in sysfs.
func holdersOf(sys, dm string) (out []string) {
	for _, dir := range glob(sys, dm, "holders/*") {
		if name := readTrimmed(sys, filepath.Base(dir), "dm/name"); name != "" {
			out = append(out, "/dev/mapper/"+name)
		} else {
			out = append(out, "/dev/"+filepath.Base(dir))
		}
	}
	mounts := sync.OnceValue(allMounts)
	for _, dir := range glob(sys, "loop*") {
		// The kubelet's loop devices use a bind mount of the device file.
		file := readTrimmed(dir, "loop/backing_file")
		if filepath.Base(file) == dm || slices.ContainsFunc(mounts(), func(m *mountinfo.Info) bool {
			return m.Mountpoint == file && m.Root == "/"+dm
		}) {
			out = append(out, "/dev/"+filepath.Base(dir))
		}
	}
	return out
}
