package lvm

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
)

func newID() ondisk.ID {
	var b [32]byte
	_, _ = rand.Read(b[:]) // it never fails: crypto/rand
	return ondisk.NewID(b)
}

// layout reads the options with which physical volumes are made.
func (r *run) layout() (groups.NewPV, error) {
	n := groups.NewPV{Areas: 1, Force: len(r.opts["force"]) > 1}
	for _, o := range []string{"metadatacopies", "pvmetadatacopies"} {
		v, err := r.number(o, uint64(n.Areas))
		if err != nil || v > 2 {
			return n, usagef("--%s: 0, 1 or 2", o)
		}
		n.Areas = int(v)
	}
	for o, to := range map[string]*uint64{"metadatasize": &n.AreaSize, "bootloaderareasize": &n.BootSize,
		"dataalignment": &n.Align} {
		if !r.has(o) {
			continue
		}
		v, err := parseSize(r.opt(o), 'm')
		if err != nil {
			return n, err
		}
		*to = v
	}
	if n.Align%4096 != 0 {
		return n, usagef("--dataalignment %s: a multiple of 4k", r.opt("dataalignment"))
	}
	return n, nil
}

// label makes a device a physical volume, and asks before it loses anything.
func (r *run) label(device string, n groups.NewPV) error {
	if n.ID == "" {
		n.ID = newID()
	}
	// The device is looked at also where it would not be found by itself.
	h := *r.host
	if _, err := os.Stat(device); err != nil {
		return err
	}
	found, err := h.Search.Find()
	if err != nil {
		return err
	}
	all := []string{device}
	for _, f := range found {
		all = append(all, f.Path)
	}
	h.Search = &disks.Search{Named: all}
	if err := r.spareDisk(h.Search, device, n.Force); err != nil {
		return err
	}
	if err := r.really("INITIALIZE", device, n.Force); err != nil {
		return err
	}
	if err := h.Label(r.ctx, device, n, func(d *disks.Disk) error { return r.clear(device, d) }); err != nil {
		return err
	}
	r.printf("Physical volume %q successfully created.", device)
	if err := r.host.Search.Sees(device, string(n.ID)); err != nil {
		r.warn("%s is not listed: %v", device, err)
	}
	return nil
}

// really asks before a physical volume is taken from its group by force.
func (r *run) really(what, device string, force bool) error {
	if !force || r.has("yes") {
		return nil
	}
	inv, err := r.scan(false)
	if err != nil {
		return err
	}
	p := inv.PV(device)
	if err := inv.Close(); err != nil || p == nil || p.Group == nil && !p.Label.InUse {
		return err
	}
	of := "a volume group that cannot be seen now"
	if p.Group != nil {
		of = fmt.Sprintf("volume group %q", p.Group.Name)
	}
	if !r.ask("Really %s physical volume %q of %s", what, device, of) {
		return fmt.Errorf("physical volume %q is left as it is", device)
	}
	return nil
}

// mayLose looks for what is on a device already, and asks once whether that may go. A disk with
// partitions is never taken.
func (r *run) mayLose(device string, d *disks.Disk) error {
	c, err := disk.Probe(probed{d})
	switch {
	case err != nil:
		return fmt.Errorf("%s: look for a filesystem: %w", device, err)
	case c.Table:
		return fmt.Errorf("cannot use %s: it has partitions (%s)", device, c.Type)
	case c.Type == "" || c.Type == "LVM2_member" || r.given[device] == c.Type:
		return nil
	}
	if !r.confirm("WARNING: %s signature detected on %s. Wipe it", c.Type, device) {
		return fmt.Errorf("%s is left as it is: it holds %s", device, c.Type)
	}
	if r.given == nil {
		r.given = map[string]string{}
	}
	r.given[device] = c.Type
	return nil
}

// clear wipes what the user gives up.
func (r *run) clear(device string, d *disks.Disk) error {
	if err := r.mayLose(device, d); err != nil || r.given[device] == "" {
		return err
	}
	return wipe(d, 0, min(d.Size, 2<<20))
}

// probed is a disk as gfs/disk wants one for looking.
type probed struct{ *disks.Disk }

func (p probed) Size() int64                { return p.Disk.Size }
func (p probed) Topology() disk.Topology    { return disk.Topology{} }
func (p probed) Discard(int64, int64) error { return disk.ErrNoDiscard }

// wipe writes zeroes, and makes them durable.
func wipe(d *disks.Disk, off, n int64) error {
	zeroes := make([]byte, 64<<10)
	for n > 0 {
		part := min(n, int64(len(zeroes)))
		if _, err := d.WriteAt(zeroes[:part/512*512], off); err != nil {
			return fmt.Errorf("%s: write zeroes: %w", d.Path, err)
		}
		off, n = off+part, n-part
	}
	return d.Flush()
}

func pvcreate(r *run) error {
	if len(r.args) == 0 {
		return usagef("name a device or a file")
	}
	n, err := r.layout()
	if err != nil {
		return err
	}
	if r.has("uuid") {
		if n.ID, err = ondisk.ParseID(r.opt("uuid")); err != nil {
			return err
		}
		if !r.has("restorefile") && !r.has("norestorefile") {
			return usagef("--uuid goes with --restorefile FILE, or with --norestorefile")
		}
		if len(r.args) > 1 {
			return usagef("--uuid is for one device")
		}
	}
	if r.has("restorefile") {
		if err := r.likeBackup(&n); err != nil {
			return err
		}
	}
	r.removes = !r.has("uuid") // else it is a repair
	return r.each(func(device string) error { return r.label(device, n) })
}

// likeBackup gives a physical volume the place of the data that it had.
func (r *run) likeBackup(n *groups.NewPV) error {
	g, err := readBackup(r.opt("restorefile"))
	if err != nil {
		return err
	}
	p := g.PV(string(n.ID))
	if p == nil {
		return fmt.Errorf("%s has no physical volume with the UUID %s", r.opt("restorefile"), n.ID)
	}
	if n.Align = p.Start * meta.SectorSize; n.Align%4096 != 0 {
		return fmt.Errorf("%s: its data began at sector %d: lvm2 can restore it", p.Device, p.Start)
	}
	return nil
}

// each does f for every argument, and goes on after a failure; not if the options are wrong.
func (r *run) each(f func(arg string) error) error {
	for _, a := range r.args {
		var u *usageError
		if err := f(a); errors.As(err, &u) {
			return err
		} else if err != nil {
			r.complain(err)
			r.failed = true
		}
	}
	return nil
}

func pvremove(r *run) error {
	if len(r.args) == 0 {
		return usagef("name a physical volume")
	}
	r.removes = true
	return r.each(func(device string) error {
		force := len(r.opts["force"]) > 1
		if err := r.spareDisk(r.host.Search, device, force); err != nil {
			return err
		}
		if err := r.really("WIPE LABELS from", device, force); err != nil {
			return err
		}
		if err := r.host.Unlabel(r.ctx, device, force); err != nil {
			return err
		}
		r.printf("Labels on physical volume %q successfully wiped.", device)
		return nil
	})
}

func pvresize(r *run) error {
	if len(r.args) == 0 {
		return usagef("name a physical volume")
	}
	size := uint64(0)
	if r.has("setphysicalvolumesize") {
		var err error
		if size, err = parseSize(r.opt("setphysicalvolumesize"), 'm'); err != nil {
			return err
		}
		if !r.confirm("The end of the device is no longer used. Resize") {
			return errors.New("nothing is resized")
		}
	}
	done := 0
	err := r.each(func(device string) error {
		if err := r.host.Resize(r.ctx, device, int64(size)); err != nil {
			return err
		}
		done++
		r.printf("Physical volume %q changed", device)
		return nil
	})
	r.printf("%d physical volume(s) resized or updated / %d physical volume(s) not resized", done, len(r.args)-done)
	return err
}

// readBackup reads what vgcfgbackup wrote, ours or LVM2's.
func readBackup(path string) (*meta.Group, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	g, err := meta.Parse(string(b))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return g, nil
}
