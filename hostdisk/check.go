package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountdir"
	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Fault describes a problem with a disk of this host and the suggested fix.
type Fault struct {
	What string `json:"what" yaml:"what"`
	Next string `json:"next" yaml:"next"`
}

// isNotAttached reports whether err is the cluster's response that the disk is not attached to this
// host.
func isNotAttached(err error) bool {
	return slices.Contains([]api.Code{api.CodeConflict, api.CodeNotFound}, api.AsError(err).Code)
}

// Check inspects a disk of this host, from the cluster's record down to each path. The faults of a
// single path are in Disk.Paths. Check changes nothing, with one exception. Its request can be the
// first one with a new token, which closes the disk's sessions. In that case Check logs in again,
// as Follow does.
func (h *Host) Check(ctx context.Context, c Cluster, volume string) (d Disk, faults []Fault, err error) {
	d.Volume = volume
	var w Wish
	var was runtimeRecord
	if err := errors.Join(readRecord(wishDir, volume, &w), readRecord(runDir, volume, &was)); err != nil {
		return d, nil, err
	}
	again := advice.Run("disk attach %s", volume)
	if was.WWID == "" && was.Target != "" {
		return d, []Fault{{"the disk is detached, but the iSCSI logout failed", advice.Run("disk detach %s", volume)}}, nil
	}
	if was.WWID == "" {
		what := "the disk is not attached to this host"
		if w.Volume != "" {
			what = "the disk has not been attached since this host booted"
		}
		return d, []Fault{{what, again}}, nil
	}
	g, err := c.Attach(ctx, api.DiskAttach{Volume: volume, Held: true})
	if err != nil && isNotAttached(err) {
		return d, []Fault{{err.Error(), again + "; only if that is refused, " + advice.Run("disk detach %s --force", volume) +
			", which discards the queued writes, then " + again}}, nil
	}
	if err != nil {
		return d, nil, err
	}
	if replaced(&g, &w, &was) {
		return d, []Fault{{"the device belongs to an earlier volume of this name",
			advice.Run("disk detach %s --force", volume) + ", then " + again}}, nil
	}
	if len(replacedPortals(&g)) > 0 {
		if err := h.Follow(ctx, c, volume); err != nil {
			faults = append(faults, Fault{err.Error(), again})
		}
	}
	d.Size, d.Service, d.ReadOnly = g.Size, g.Service, g.ReadOnly
	if g.Service != "" && w.Volume != "" {
		faults = append(faults, Fault{"the disk is set to attach at boot, but it belongs to service " + g.Service, again})
	}
	for _, at := range slices.Sorted(maps.Keys(sessions(g.Target))) {
		if s := sessions(g.Target)[at]; s != nil && s.failsTooSoon() {
			faults = append(faults, Fault{fmt.Sprintf("the path through %s times out in less than %d s, "+
				"which can reorder writes", at, minRecovery), fixRecovery + ", then " + again})
		}
	}

	for _, s := range []struct{ socket, unit string }{{iscsidSocket, "iscsid"}, {multipathdSocket, "multipathd"}} {
		if !listens(s.socket) {
			faults = append(faults, Fault{s.unit + " is not running, so failed paths will not recover",
				advice.Shell("systemctl start %s", s.unit)})
		}
	}
	dm := mapOf(g.WWID)
	for _, p := range g.Portals {
		d.Paths = append(d.Paths, checkPath(ctx, &g, p, pathsOf(dm), again))
	}
	for _, at := range formerPortals(&g) {
		faults = append(faults, Fault{"this host still uses portal " + at + ", which no longer serves the disk", again})
	}
	if dm == "" {
		return d, append(faults, Fault{"the disk has no multipath device", again}), nil
	}
	d.Device = byID(g.WWID)
	for _, sd := range pathsWithoutFlushes(&g) {
		faults = append(faults, Fault{"the kernel sends no flushes to " + sd + ", so a power failure can lose synced writes",
			again})
	}
	if has := sizeOf(dm); has < g.Size {
		faults = append(faults, Fault{fmt.Sprintf("the volume has grown, but its device still has %d bytes", has), again})
	}
	if how := queueing(ctx, g.WWID); how != "on" && how != "" && !expendable(&g) {
		faults = append(faults, Fault{"applications get I/O errors if all paths fail briefly, " +
			"because multipathd does not queue I/O indefinitely (queueing: " + how + ")", again})
	}
	up := slices.ContainsFunc(d.Paths, func(p Path) bool { return p.Up })
	if !exists(d.Device) {
		faults = append(faults, Fault{"udev has not created the /dev/disk/by-id link for /dev/" + dm,
			"systemctl status systemd-udevd"})
	} else if !up { // without a path, a read would block
		d.Filesystem = ""
	} else if d.Filesystem, err = filesystemOf(ctx, d.Device); err != nil {
		faults = append(faults, Fault{err.Error(), again})
	}
	if dir := was.Mount; dir != "" {
		if mountdir.DeviceOn(dir) == deviceNumber(dm) {
			d.Mount = dir
			if up && lacksPanic(d.Device, mountOn(dm, dir), was.Options) {
				faults = append(faults, Fault{"the GFS2 filesystem is mounted without errors=panic", again})
			}
		} else {
			faults = append(faults, Fault{"the disk is not mounted on " + dir, again})
		}
	}
	return d, faults, nil
}

// checkPath returns the state of one path, with the reason and a suggested fix if the path is down.
// in lists the block devices of the multipath map, and again is the command that repeats the
// attach.
func checkPath(ctx context.Context, g *api.DiskGrant, p api.DiskPortal, in []string, again string) Path {
	x := Path{Node: p.Node, Address: p.Address}
	bad := func(why, next string) Path {
		x.Why, x.Next = why, next
		return x
	}
	s := sessions(g.Target)[p.Address]
	if s != nil && s.state == "LOGGED_IN" {
		switch sd := s.disk(g.LUN); {
		case sd == "":
			return bad("the iSCSI session has no SCSI disk for this LUN", again)
		case unusable(sd):
			return bad("the kernel or udev failed to read the size or the identifier of "+sd, again)
		case !contains(in, sd):
			return bad("multipathd ignores "+sd+": check find_multipaths and the blacklist on this host",
				advice.Shell("multipath -v3 /dev/%s", sd)+" | "+advice.Shell("grep %s", sd))
		}
		x.Up = true
		return x
	}
	if why := probePortal(ctx, p.Address); why != "" {
		return bad(why, advice.Run("portal list %s", p.Node))
	}
	host, port, _ := net.SplitHostPort(p.Address)
	b, err := os.ReadFile(records(g.Target)[host+","+port])
	switch {
	case err != nil:
		return bad("open-iscsi has no node record for this portal", again)
	case openiscsi.Value(b, "node.session.auth.password") != g.Secret ||
		openiscsi.Value(b, "node.session.auth.username") != g.User:
		return bad("open-iscsi has outdated CHAP credentials", again)
	case s == nil:
		return bad("this host is not logged in", again)
	}
	return bad("the iSCSI session failed, and the target is not accepting the reconnection", again)
}
