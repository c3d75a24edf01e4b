package gfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/gfs/tool"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/diskclaim"
)

// evenMounted is the option with which an operator confirms that no node uses the disk.
const evenMounted = "even-if-mounted"

// claimTimeout limits each request to clusterd.
const claimTimeout = 15 * time.Second

// claim is this process's right to write to a disk (SAFETY §5.20). The zero value means that no
// cluster knows of the process.
type claim struct {
	socket   string
	holder   *diskclaim.Holder
	recorded bool // recorded is set if the claim is in the cluster state.
	sound    bool // sound is set once the whole filesystem has been checked or replaced.
}

// diskUse is what decides whether a disk needs a claim.
type diskUse struct {
	clustered bool // the superblock says that several nodes can mount the filesystem
	volume    bool // a Blockhouse cluster serves the disk
}

// describeDisk returns the request for a claim on d.
func (a *App) describeDisk(target string, d disk.Device, kind api.DiskClaimKind) (q api.DiskClaim, use diskUse) {
	q = api.DiskClaim{Kind: kind, Holder: fmt.Sprintf("%s (pid %d)", cmp.Or(a.name, "clusteradm"), os.Getpid()),
		Confirmed: a.confirmed}
	if lun, ok := d.(*identifiedLUN); ok && lun.wwid != "" {
		q.WWIDs, use.volume = []string{lun.wwid}, lun.vendor == diskclaim.Vendor
	} else if !strings.Contains(target, "://") {
		dev := diskclaim.Identify(target)
		q.Device, q.WWIDs, q.Part, q.Image, use.volume = dev.Number, dev.WWIDs, dev.Part, dev.Image, dev.Blockhouse
		q.Path, _ = filepath.Abs(target) // without a path, clusterd waits instead of flushing
		dropCache(q)
	}
	if sb, err := tool.ReadSuper(d); err == nil {
		q.Table = ondisk.CString(sb.LockTable[:])
		if id := uuid.UUID(sb.UUID); id != uuid.Nil {
			q.UUID = id.String()
		}
		use.clustered = !strings.HasSuffix(ondisk.CString(sb.LockProto[:]), "_nolock")
	}
	return q, use
}

// dropCache discards this host's cached pages of a block device, which may be older than what
// another host has written.
func dropCache(q api.DiskClaim) {
	if q.Device == "" {
		return
	}
	if f, err := os.Open(q.Path); err == nil { // the caller has the same device open
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) // this cannot fail for a block device
		_ = f.Close()
	}
}

// takeClaim claims a disk. If the cluster cannot decide, the operator's confirmation stands in for
// the claim of a clustered filesystem or a volume, and any other disk needs none.
func (a *App) takeClaim(ctx context.Context, q api.DiskClaim, use diskUse) (*claim, error) {
	c := &claim{socket: a.Socket}
	if !use.clustered && len(q.WWIDs) == 0 || !a.onNode() {
		return c, nil
	}
	// A user who may not register with clusterd can still read the status.
	if socket, err := filepath.EvalSymlinks(a.Socket); err == nil {
		c.holder, _ = diskclaim.Hold(filepath.Dir(socket))
	}
	needed := use.clustered || use.volume || slices.ContainsFunc(q.WWIDs, diskclaim.IsBlockhouse)
	err := a.requestClaim(ctx, c, &q, use.clustered)
	if err != nil && !errors.Is(err, ErrInUse) && ctx.Err() == nil && (a.confirmed || !needed) {
		err = nil
	}
	if err == nil && c.holder != nil {
		err = c.holder.Begin(q)
	}
	if err != nil {
		c.release(ctx)
		return nil, err
	}
	dropCache(q)
	return c, nil
}

// requestClaim returns an ErrInUse if the disk has another holder, and any other error if that is
// unknown.
func (a *App) requestClaim(ctx context.Context, c *claim, q *api.DiskClaim, clustered bool) error {
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	if c.holder != nil {
		q.ID = c.holder.ID
	}
	st, err := a.Status(ctx)
	if err == nil && c.holder != nil && !st.Stale && st.Format.InForce >= api.FormatWithDiskClaims {
		client := api.Dial(a.Socket)
		defer client.Close()
		_, err = api.Call(ctx, client, api.RouteClaimDisk, *q)
		if c.recorded = err == nil; c.recorded {
			return nil
		}
		switch e := api.AsError(err); e.Code {
		case api.CodeRefused:
			return &inUse{strings.TrimPrefix(e.Message, "claim the disk: "), e.Next}
		case api.CodeDenied: // this node is not an active member
			err = nil
		default:
		}
	}
	switch {
	case q.Kind == api.ClaimSharedMount, a.confirmed: // the locks worker claims every shared mount
		return nil
	case !clustered: // a mount with the same lock table is that of another disk
		return mountedBy(st, err, "")
	}
	return mountedBy(st, err, q.Table)
}

// release ends the claim. The process must have no writes left. If the request fails, clusterd
// releases the claim on its own.
func (c *claim) release(ctx context.Context) {
	if c.holder == nil {
		return
	}
	if c.recorded {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), claimTimeout)
		defer cancel()
		client := api.Dial(c.socket)
		defer client.Close()
		// The holder stays registered during the request, so that clusterd does not release the claim
		// first, without the result of the check.
		_, _ = api.Call(ctx, client, api.RouteReleaseDiskClaim, api.DiskClaimRelease{ID: c.holder.ID, Sound: c.sound})
	}
	_ = c.holder.Close() // clusterd removes the record of a holder that has exited
}

// leaveToMount unregisters this process. clusterd then keeps the claim while the disk is mounted.
func (c *claim) leaveToMount() {
	if c.holder != nil {
		_ = c.holder.Close() // clusterd removes the record of a holder that has exited
	}
}

// onNode reports whether this machine runs clusterd, or is a node whose clusterd is stopped.
func (a *App) onNode() bool {
	for _, path := range []string{a.Socket, a.NodeFile} {
		if _, err := os.Stat(path); path != "" && !errors.Is(err, fs.ErrNotExist) {
			return err == nil
		}
	}
	return false
}

// claimedDevice is a device that was opened for writing.
type claimedDevice struct {
	disk.Device
	*claim
	ctx context.Context
}

// Close closes the device, and releases the claim once no write is left.
func (d *claimedDevice) Close() error {
	if d.holder != nil && d.Flush() != nil { // the commands report the failures of their own flushes
		return errors.Join(d.Device.Close(), d.holder.Abandon())
	}
	err := d.Device.Close()
	d.release(d.ctx)
	return err
}

// markSound records that the filesystem on a device from App.open has been checked or replaced.
func markSound(d disk.Device) {
	if c, ok := d.(*claimedDevice); ok {
		c.sound = true
	}
}

// isRecorded reports whether the cluster keeps other nodes from mounting a device from App.open.
func isRecorded(d disk.Device) bool {
	c, ok := d.(*claimedDevice)
	return ok && c.recorded
}
