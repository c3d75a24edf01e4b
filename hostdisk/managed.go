package hostdisk

import (
	"context"
	"errors"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// This file serves managed hosts, such as Kubernetes nodes. Their tenant decides when a filesystem
// grows, and may take a disk away while it is in use.

// State is what this host knows about a disk without asking the cluster or reading the disk.
type State struct {
	// Grant is the grant under which the disk was attached, or 0 if it is not attached.
	Grant uint64
	// Map is the kernel's name of the multipath device, such as dm-3, or "" if there is no device.
	Map string
	// Number is the device number, as MAJOR:MINOR.
	Number string
	// Size is the size of the device in bytes.
	Size int64
	// ReadOnly is set if the disk is write-protected for this host.
	ReadOnly bool
	// Connected is set if the kernel has a working path to the disk.
	Connected bool
	// Mount is the directory on which Attach was asked to mount the filesystem, or "".
	Mount string
	// Overlay is the number of the device from which the filesystem is mounted because of
	// Wish.PrivateReplay, or "".
	Overlay string
}

// State returns the state of a disk. It never blocks on the disk.
func (h *Host) State(volume string) (State, error) {
	if err := checkName(volume); err != nil {
		return State{}, err
	}
	var was runtimeRecord
	if err := readRecord(runDir, volume, &was); err != nil || was.WWID == "" {
		return State{}, err
	}
	s := State{Grant: was.Grant, Map: mapOf(was.WWID), ReadOnly: was.ReadOnly, Mount: was.Mount}
	if dm := overlayOf(was.WWID); dm != "" {
		s.Overlay = deviceNumber(dm)
	}
	if s.Map != "" {
		s.Number, s.Size = deviceNumber(s.Map), sizeOf(s.Map)
		s.Connected = slices.ContainsFunc(pathsOf(s.Map), func(sd string) bool {
			return readTrimmed("/sys/block", sd, "device/state") == "running"
		})
	}
	return s, nil
}

// ErrFilesystemNotGrown means that the device has its full size, but resize2fs or xfs_growfs has
// exited with an error.
var ErrFilesystemNotGrown = errors.New("the filesystem cannot grow")

// Grow grows the device of an attached disk to the size of its volume, and then the ext4 or XFS
// filesystem that Attach has mounted read-write. It returns the size in bytes.
func (h *Host) Grow(ctx context.Context, c Cluster, volume string) (size int64, err error) {
	err = withDisk(ctx, volume, func(ctx context.Context, _ *Wish, was *runtimeRecord) error {
		g, err := c.Attach(ctx, api.DiskAttach{Volume: volume, Held: true, InUse: true, Grant: was.Grant})
		size = g.Size
		if err != nil || was.Grown >= g.Size {
			return err
		}
		if !loggedIn(g.Target) { // a resize would hang
			return api.Errorf(api.CodeUnreachable, advice.Run("disk check %s", volume), "no path to %s is up", g.Volume)
		}
		return h.growMounted(ctx, volume, &g, was, growCommand(byID(g.WWID), mountOn(mapOf(g.WWID), was.Mount)))
	})
	return size, err
}

// Abandon makes the queued and all future I/O of a disk fail, so that its applications can exit.
// Call it only after the cluster has confirmed that grant has ended. It does nothing if the disk is
// attached under another grant. The mounts and the device stay until Detach, because applications
// would otherwise write to the directory underneath, or to a disk that reuses the device number.
func (h *Host) Abandon(ctx context.Context, volume string, grant uint64) error {
	var before runtimeRecord
	if err := readRecord(runDir, volume, &before); err != nil || before.WWID == "" || before.Grant != grant {
		return err
	}
	failWithoutPath(ctx, before.WWID) // the holder of the disk's lock may be blocked on queued I/O
	return withDisk(ctx, volume, func(ctx context.Context, _ *Wish, was *runtimeRecord) error {
		if was.Grant != grant {
			h.restoreQueueing(ctx, was.WWID)
			return nil
		}
		// multipathd removes a device that is not open together with its last path.
		if len(records(was.Target)) == 0 || !inUse(ctx, was.WWID) {
			return nil
		}
		defer failWithoutPath(ctx, was.WWID) // multipathd reloads the map when its paths disappear
		return h.logout(ctx, was.Target)
	})
}
