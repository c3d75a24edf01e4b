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

// Here are the volumes of this machine, as lvm.conf has them. The zero value has those of its own groups.
type Here struct {
	// DLM is the socket of the node's lock manager, and Cluster what the cluster is called: they are needed for groups
	// that hosts share.
	DLM, Cluster string
	// ID is the UUID of a volume that hosts share, where it is known already: another one may have its name by now.
	ID string
	// Owner and Note are of its lock (lockd.Direct).
	Owner, Note string
	// Size is the number of bytes that must be served, or 0 for the whole volume. The rest may be left out if it lies
	// on a disk whose sectors are too large.
	Size int64
}

// thisHost is this machine for a daemon: a listed device that is not there is a missing disk, not a mistyped name.
func thisHost() (*groups.Host, error) {
	h, _, err := groups.FromEnv(os.Getenv).Host()
	if err != nil {
		return nil, err
	}
	h.Search.MayLack, h.Search.Lenient = true, true
	return h, nil
}

// OpenVolume opens one.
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
		return nil, err // not a nil *Device in an interface
	}
	d.reload = thisHost
	return d, nil
}

// Free gives back what is left on this node of the lock of volume ID (lockd.Direct.Free).
func (x Here) Free(ctx context.Context, group string) error {
	d := &lockd.Direct{DLM: x.DLM, Name: x.Cluster, Owner: x.Owner, Note: x.Note}
	return d.Free(ctx, locks.Resource{Group: group, Volume: x.ID})
}

// SharedGroups are those in sight of a host, by name.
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

// Seen is a volume as the disks have it now.
type Seen struct {
	Size int64 // bytes
	// SmallSectors is the number of bytes before the first extent on a disk with sectors of more than 512 bytes.
	SmallSectors int64
	// Shared is the UUID of a volume that several hosts can have, since they share its group.
	Shared string
	// Lacks is why it could not be opened here: a disk is not there.
	Lacks error
}

// Look sees one that may be open, also on another host.
func (Here) Look(ctx context.Context, group, volume string) (Seen, error) {
	h, err := thisHost()
	if err != nil {
		return Seen{}, err
	}
	s, err := Look(ctx, h, group, volume)
	if err != nil && !errors.Is(err, groups.ErrNotFound) && ctx.Err() == nil {
		s, err = Look(ctx, h, group, volume) // another host may have written just then
	}
	return s, err
}

// reader looks at shared groups without the locks of the cluster: a change replaces the metadata at once.
type reader struct{ locks.Locker }

func (reader) Cluster() bool { return true }

// Look sees a volume, also one that is open.
func Look(ctx context.Context, h *groups.Host, group, volume string) (s Seen, err error) {
	r := *h
	r.Locker = reader{h.Locker}
	d := &Device{host: &r, group: group, volume: volume}
	err = d.look(ctx, func(g *groups.Group, v *meta.LV) error {
		s.Size = int64(v.Extents() * g.ExtentSize * meta.SectorSize)
		if g.Shared() {
			s.Shared = v.ID.String()
		}
		runs, err := layout(g, v)
		s.Lacks, s.SmallSectors = err, sizeOf(fitting(g, runs, 512))
		for _, r := range runs {
			for _, p := range r.on {
				if _, err := under(g, p.pv); err != nil {
					s.Lacks = err
				}
			}
		}
		return nil
	})
	return s, err
}
