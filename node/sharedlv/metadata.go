package sharedlv

import (
	"os"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// WithGroup reads a volume group from the disks that lvm.conf allows, and calls use while they are open. It
// takes no lock, because a change replaces the metadata atomically.
func WithGroup(name string, use func(*groups.Group) error) error {
	h, _, err := groups.FromEnv(os.Getenv).Host()
	if err != nil {
		return err
	}
	h.Search.MayLack = true // a missing listed device does not affect groups on other devices
	found, err := h.Search.Find()
	if err != nil {
		return err
	}
	inv := groups.Scan(found, false)
	defer inv.Close()
	g, err := inv.Group(name)
	if err != nil {
		return err
	}
	return use(g)
}

// Facts is what the disks of its group say about a logical volume. Sizes are in bytes.
type Facts struct {
	Shared bool  // Shared is set if the group uses cluster locks.
	Free   int64 // Free is the unallocated space of the group.
	Size   int64 // Size is 0 if the group has no such volume.
	Tags   []string
	Moving bool // Moving is set from the start of a pvmove to its end, even if it was interrupted.
	// GFS2 is the superblock on the volume. It is nil if there is none, or if Unread says why it is unknown.
	GFS2   *ondisk.Superblock
	Unread error
}

// Superblock returns the GFS2 superblock on a volume of g, or nil. It needs no activation, which could change
// this host's lock on the volume, but it can read only a linear or striped volume that is not being moved.
func Superblock(g *groups.Group, v *meta.LV) (*ondisk.Superblock, error) {
	sector := make([]byte, meta.SectorSize)
	if _, err := (&groups.Change{Group: g}).Data(v).ReadAt(sector, ondisk.SBOffset); err != nil {
		return nil, err
	}
	if sb, _, err := ondisk.ReadSuperblock(sector); err == nil {
		return &sb, nil
	}
	return nil, nil //nolint:nilnil // the volume contains something else
}

// Read returns the facts about the volume. It returns an error only if the group cannot be read.
func (n Name) Read() (f Facts, err error) {
	err = WithGroup(n.Group, func(g *groups.Group) error {
		extent := int64(g.ExtentSize * meta.SectorSize)
		f.Shared = g.Shared()
		free, err := g.Free()
		for _, r := range free {
			f.Free += int64(r.Extents) * extent
		}
		if i := slices.IndexFunc(g.LVs, func(v *meta.LV) bool { return v.Name == n.Volume }); i >= 0 {
			v := g.LVs[i]
			f.Size, f.Tags, f.Moving = int64(v.Extents())*extent, v.Tags, v.Is("LOCKED")
			f.GFS2, f.Unread = Superblock(g, v)
		}
		return err
	})
	return f, err
}

// IsSource reports whether the source of an fstab line refers to the volume, by its name or by the UUID or the
// label in its superblock. sb may be nil.
func (n Name) IsSource(source string, sb *ondisk.Superblock) bool {
	source = strings.NewReplacer("/dev/disk/by-uuid/", "UUID=", "/dev/disk/by-label/", "LABEL=",
		"/dev/disk/by-id/dm-name-", "/dev/mapper/", `"`, "").Replace(source)
	if named, err := Parse(source); err == nil {
		return named == n
	}
	return sb != nil && (source == "UUID="+uuid.UUID(sb.UUID).String() || source == "LABEL="+ondisk.CString(sb.LockTable[:]))
}
