package lvm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/backup"
	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
)

// layout reads the options and settings for creating physical volumes.
func (r *run) layout() (n groups.NewPV, err error) {
	n.Force, n.KeepHead = len(r.opts["force"]) > 1, !r.flag("zero", true)
	n.Ignored = r.flag("metadataignore", r.conf.Bool("metadata/pvmetadataignore", false))
	// checkValues has already validated this option and the next.
	areas, _ := r.number("pvmetadatacopies", uint64(r.conf.Int("metadata/pvmetadatacopies", 1)))
	sector, _ := r.number("labelsector", 1)
	n.Areas, n.LabelSector = int(areas), &sector
	if n.Ignored && r.opt("pvmetadatacopies") == "0" {
		return n, usagef("--metadataignore requires at least one metadata area")
	}
	for _, o := range []struct {
		name string
		unit byte
		to   *uint64
	}{
		{"metadatasize", 'm', &n.AreaSize}, {"bootloaderareasize", 'm', &n.BootSize},
		{"setphysicalvolumesize", 'm', &n.Size},
		{"dataalignment", 'k', &n.Align}, {"dataalignmentoffset", 'k', &n.AlignOffset},
	} {
		if *o.to, err = r.bytes(o.name, o.unit, 0); err != nil {
			return n, err
		}
		if *o.to > 1<<60 {
			return n, usagef("--%s %s is too large", o.name, r.opt(o.name))
		}
	}
	n.AreaSize = cmp.Or(n.AreaSize, uint64(r.conf.Int("metadata/pvmetadatasize", 0))*meta.SectorSize)
	return n, nil
}

// confirmForcedRemoval prompts before a physical volume is forcibly taken from its group.
func (r *run) confirmForcedRemoval(what, device string, force bool) error {
	if !force {
		return nil
	}
	found, err := r.host.Search.Find()
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(found, func(f disks.Found) bool { return disks.Same(f.Path, device) }) {
		found = append(found, r.host.Search.Candidate(device))
	}
	inv := groups.Scan(found, false)
	defer inv.Close()
	p := inv.PV(device)
	if p == nil {
		return nil
	}
	if err := r.checkDiskNotBackingStore(inv, p); err != nil || r.has("yes") || p.Group == nil && !p.Label.InUse {
		return err
	}
	of := "a volume group that is currently not visible"
	if p.Group != nil {
		of = fmt.Sprintf("volume group %q", p.Group.Name)
	}
	if !r.prompt("Really %s physical volume %q of %s", what, device, of) {
		return fmt.Errorf("physical volume %q was not changed", device)
	}
	return nil
}

// wipeSignatures plans to erase the signatures on a device, after prompting for each type. It
// erases only their magic bytes. A signature inside the extents of a physical volume that is being
// repaired belongs to a logical volume and is kept. A disk with partitions is always refused.
func (r *run) wipeSignatures(d *disks.Disk) error {
	// A disk with a damaged label looks unused, but another node may serve a LUN from it.
	if g := groups.Remnant(d); g != nil && !r.has("uuid") && len(r.opts["force"]) < 2 {
		for _, v := range g.LVs {
			if err := r.checkNotBackingStore(&groups.Group{Group: g}, v); err != nil {
				return fmt.Errorf("%s contains metadata of volume group %s, "+
					"so it may be a physical volume with a damaged label (-ff overrides this check): %w",
					d.Path, g.Name, err)
			}
		}
	}
	found, err := disk.Signatures(d, d.Size)
	if err != nil {
		return fmt.Errorf("check %s for a filesystem: %w", d.Path, err)
	}
	found = slices.DeleteFunc(found, func(s disk.Signature) bool {
		return s.Type == "LVM2_member" || d.Protected(s.Offset, s.Length)
	})
	// A backup GPT without a primary GPT is a remnant, which the kernel ignores.
	if len(found) > 0 && found[0].Table &&
		slices.ContainsFunc(found, func(s disk.Signature) bool { return s.Table && s.Offset <= 4096 }) {
		return fmt.Errorf("cannot use %s: it has partitions (%s)", d.Path, found[0].Type)
	}
	confirmed := map[string]bool{}
	for _, s := range found {
		if !confirmed[s.Type] && !r.confirm("WARNING: %s signature detected on %s. Wipe it", s.Type, d.Path) {
			return fmt.Errorf("%s was not changed: it contains an existing %s signature", d.Path, s.Type)
		}
		confirmed[s.Type] = true
		if err := d.Zero(s.Offset, s.Length); err != nil {
			return err
		}
	}
	return nil
}

func pvcreate(r *run) error {
	if len(r.args) == 0 {
		return usagef("specify a device or a file")
	}
	n, err := r.layout()
	if err := cmp.Or(err, r.requires("restorefile", "uuid"),
		r.exclusive("restorefile", "norestorefile bootloaderareasize")); err != nil {
		return err
	}
	if r.has("uuid") {
		if n.ID, err = ondisk.ParseID(r.opt("uuid")); err != nil {
			return err
		}
		if !r.any("restorefile norestorefile") && r.conf.Bool("devices/require_restorefile_with_uuid", true) {
			return usagef("--uuid requires --restorefile FILE or --norestorefile")
		}
		if len(r.args) > 1 {
			return usagef("--uuid can be used with only one device")
		}
		n.KeepHead = !r.flag("zero", false)
	}
	if r.has("restorefile") {
		if n.Backup, err = backup.Read(r.opt("restorefile")); err != nil {
			return err
		}
	}
	r.removes = !r.has("uuid") // with --uuid it is a repair
	return r.each(r.args, func(device string) error {
		if !r.has("uuid") {
			n.ID = groups.NewID()
		}
		if err := r.confirmForcedRemoval("INITIALIZE", device, n.Force); err != nil {
			return err
		}
		if err := r.host.Label(r.ctx, device, n, r.wipeSignatures); err != nil {
			return err
		}
		r.notef("Physical volume %q successfully created.", device)
		if err := r.host.Search.Sees(device, string(n.ID)); err != nil && !r.host.Test {
			r.warn("other commands will not find %s: %v", device, err)
		}
		return nil
	})
}

func pvremove(r *run) error {
	if len(r.args) == 0 {
		return usagef("specify a physical volume")
	}
	r.removes = true
	force := len(r.opts["force"]) > 1
	return r.each(r.args, func(device string) error {
		if err := r.confirmForcedRemoval("WIPE LABELS from", device, force); err != nil {
			return err
		}
		if err := r.host.Unlabel(r.ctx, device, force); err != nil {
			return err
		}
		r.notef("Labels on physical volume %q successfully wiped.", device)
		return nil
	})
}

func pvresize(r *run) error {
	if len(r.args) == 0 {
		return usagef("specify a physical volume")
	}
	size, err := r.bytes("setphysicalvolumesize", 'm', 0)
	if err != nil {
		return err
	}
	if size > 0 && !r.confirm("The device will not be used beyond the requested size. Resize the physical volume") {
		return errors.New("no physical volume was resized")
	}
	done := 0
	err = r.each(r.args, func(device string) error {
		if err := r.host.Resize(r.ctx, device, int64(size)); err != nil {
			return err
		}
		done++
		r.notef("Physical volume %q changed", device)
		return nil
	})
	r.notef("%d physical volume(s) resized or updated / %d physical volume(s) not resized", done, len(r.args)-done)
	return err
}
