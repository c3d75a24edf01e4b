package lvmap

import (
	"context"
	"errors"
	"os"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// Here gives access to the logical volumes of this host, as configured by lvm.conf. The zero value
// can access the volumes of local (not shared) volume groups.
type Here struct {
	// DLM is the socket of the node's lock manager, and Cluster is the cluster's name. Both are
	// required for shared volume groups.
	DLM, Cluster string
	// ID is the UUID of a shared volume, if it is already known. It is checked because another
	// volume may have taken over the name.
	ID string
	// Recorded is the UUID that a volume of a local group had when it was served before, or "". The
	// volume with this UUID in the same group is used even if it has been renamed. Other groups are
	// not searched, because a group that was imported from a copy of the disks has the same UUIDs.
	Recorded string
	// Owner and Note are set on the volume's lock (see lockd.Direct).
	Owner, Note string
	// Size is the number of bytes that must be served, or 0 for the whole volume. The remainder may
	// be omitted if it is on a disk whose sectors are too large.
	Size int64
}

// thisHost returns this host as configured for a daemon. A listed device that does not exist is
// treated as a missing disk, not as a mistyped name.
func thisHost() (*groups.Host, error) {
	h, _, err := groups.FromEnv(os.Getenv).Host()
	if err != nil {
		return nil, err
	}
	h.Search.MayLack, h.Search.Lenient = true, true
	return h, nil
}

// OpenVolume opens a logical volume as a block device.
func (x Here) OpenVolume(ctx context.Context, group, volume string, blockSize int) (block.Device, error) {
	h, err := thisHost()
	if err != nil {
		return nil, err
	}
	if x.DLM != "" {
		h.Locker = &lockd.Direct{Machine: h.Locker, DLM: x.DLM, Name: x.Cluster, Owner: x.Owner, Note: x.Note,
			Shared: func() (map[string]lockd.SharedGroup, error) { return SharedGroups(h) }}
	}
	d, err := open(ctx, h, group, volume, x, blockSize)
	if err != nil {
		return nil, err // avoid a nil *Device in a non-nil interface
	}
	d.reload = thisHost
	return d, nil
}

// Free releases any lock that this node still holds on the volume x.ID (see lockd.Direct.Free).
func (x Here) Free(ctx context.Context, group string) error {
	d := &lockd.Direct{DLM: x.DLM, Name: x.Cluster, Owner: x.Owner, Note: x.Note}
	return d.Free(ctx, locks.Resource{Group: group, Volume: x.ID})
}

// SharedGroups returns the shared volume groups that a host can see, by name.
func SharedGroups(h *groups.Host) (map[string]lockd.SharedGroup, error) {
	found, err := h.Search.Find()
	if err != nil {
		return nil, err
	}
	inv := groups.Scan(found, false)
	out := map[string]lockd.SharedGroup{}
	for _, g := range inv.Groups {
		if g.Shared() {
			out[g.Name] = lockd.SharedGroup{UUID: g.ID.String(), Type: g.LockType, Args: g.LockArgs}
		}
	}
	return out, inv.Close()
}

// Seen describes a logical volume according to the current on-disk metadata.
type Seen struct {
	Size int64 // bytes
	// SmallSectors is the number of bytes before the first extent on a disk with sectors of more
	// than 512 bytes.
	SmallSectors int64
	// Shared is the volume's UUID if its volume group is shared between hosts, and empty otherwise.
	Shared string
	// Lacks is the reason why the volume could not be opened on this host, such as a missing disk.
	Lacks error
}

// Look describes a logical volume. The volume may be open on this host or on another one.
func (x Here) Look(ctx context.Context, group, volume string) (Seen, error) {
	h, err := thisHost()
	if err != nil {
		return Seen{}, err
	}
	s, err := look(ctx, h, group, volume, x.Recorded)
	if err != nil && !errors.Is(err, groups.ErrNotFound) && ctx.Err() == nil {
		s, err = look(ctx, h, group, volume, x.Recorded) // another host may have been writing the metadata
	}
	return s, err
}

// reader is a Locker that allows shared groups to be read without cluster locks. This is safe
// because a change replaces the metadata atomically.
type reader struct{ locks.Locker }

func (reader) Cluster() bool { return true }

// Look describes a logical volume, even if it is open.
func Look(ctx context.Context, h *groups.Host, group, volume string) (Seen, error) {
	return look(ctx, h, group, volume, "")
}

func look(ctx context.Context, h *groups.Host, group, volume, recorded string) (s Seen, err error) {
	r := *h
	r.Locker = reader{h.Locker}
	d := &Device{host: &r, group: group, volume: volume, recorded: recorded}
	err = d.withMetadata(ctx, func(g *groups.Group, v *meta.LV) error {
		s.Size = int64(v.Extents() * g.ExtentSize * meta.SectorSize)
		if g.Shared() {
			s.Shared = v.ID.String()
		}
		runs, err := layout(g, v)
		s.Lacks, s.SmallSectors = err, sizeOf(runsWithinBlockSize(g, runs, 512))
		for _, r := range runs {
			for _, p := range r.on {
				if _, err := devicePathOf(g, p.pv); err != nil {
					s.Lacks = err
				}
			}
		}
		return nil
	})
	return s, err
}
