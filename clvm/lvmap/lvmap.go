// Package lvmap exposes a logical volume as a block device without device-mapper. It maps each
// volume offset to a physical volume and performs the I/O there.
//
// A volume can be open only once: it is opened under its exclusive lock, and only if it is not
// active in device-mapper. Linear and striped volumes can be opened, unless they are part of a
// snapshot or of another volume. Watch stops an open volume when one of these conditions no longer
// holds.
package lvmap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/placeholder"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// run is a range of the volume with a single stripe layout, that is, one segment. All values are in
// bytes.
type run struct {
	start, size int64
	chunk       int64 // stripe size; equal to size if there is only one stripe
	on          []place
}

type place struct {
	pv  ondisk.ID
	off int64
}

// Device is an open logical volume.
type Device struct {
	host          *groups.Host
	group, volume string
	id            string // expected UUID of a shared volume; empty accepts any volume with the name
	recorded      string // UUID of a local volume, which takes precedence over the name; may be empty
	lock          locks.Lock
	vg, lv        ondisk.ID    // UUIDs of the group and the volume at open time
	has           atomic.Int64 // see Has
	shared        bool         // whether the group was shared at open time
	autoactivates atomic.Bool  // whether lvm2 would activate the volume at boot
	usedBefore    atomic.Bool  // see stopIfUsed
	// active is whether the volume was active in device-mapper at the last check.
	active atomic.Bool
	// valid is whether the last check found the volume suspended but fit to be reopened.
	valid     atomic.Bool
	disabling atomic.Bool // set while DisableAutoactivation runs
	// newIDs maps the UUID under which a disk was opened to the UUID last read from its label.
	newIDs sync.Map
	// vgNow is the UUID that the volume's group had at the last check.
	vgNow  atomic.Pointer[ondisk.ID]
	reload func() (*groups.Host, error) // rereads lvm.conf; may be nil
	lost   atomic.Pointer[error]
	taken  atomic.Pointer[error]
	// near lists the paths of the disks on which the volume's group was last seen.
	near  atomic.Pointer[[]string]
	guard writeGuard

	mu struct {
		sync.RWMutex // read-locked while I/O is in flight
		info         block.Info
		runs         []run
		seqno        uint64 // sequence number of the metadata from which runs was built
		disks        map[ondisk.ID]*disks.Disk
		closed       bool
	}
	shown struct {
		sync.Mutex
		placeholder *placeholder.Placeholder // see keepPlaceholder
	}
	failed struct {
		sync.Mutex
		err error // error of the first failed flush
	}
}

var (
	_ block.Device  = (*Device)(nil)
	_ block.Resizer = (*Device)(nil)
	_ block.Failer  = (*Device)(nil)
)

// ErrActive is returned for a volume that is active in device-mapper.
var ErrActive = errors.New("the logical volume is active in device-mapper on this host")

// Open opens a logical volume. blockSize must be 512 or 4096, and no smaller than the sector size
// of the disks.
func Open(ctx context.Context, h *groups.Host, group, volume string, blockSize int) (*Device, error) {
	return open(ctx, h, group, volume, Here{}, blockSize)
}

func open(ctx context.Context, h *groups.Host, group, volume string, x Here, blockSize int) (_ *Device, err error) {
	if blockSize == 0 {
		blockSize = 512
	}
	d := &Device{host: h, group: group, volume: volume, id: x.ID, recorded: x.Recorded}
	d.mu.info = block.Info{BlockSize: blockSize, PhysBlock: max(blockSize, 4096), Caps: block.Caps{WriteCache: true}}
	d.mu.disks = map[ondisk.ID]*disks.Disk{}
	err = d.withMetadata(ctx, func(g *groups.Group, v *meta.LV) error {
		if dirs, _ := groups.Mapped(); dirs[groups.MapperID(g.ID, v.ID)] != "" {
			return fmt.Errorf("%w: deactivate it with %s", ErrActive, advice.Shell("lvchange -an %s/%s", group, v.Name))
		}
		l, err := h.Locker.Lock(ctx, locks.Resource{Group: group, Args: g.LockArgs, Volume: v.ID.String()},
			locks.Exclusive)
		if err != nil {
			return err
		}
		d.lock, d.vg, d.lv, d.shared = l, g.ID, v.ID, g.Shared()
		if !d.shared {
			d.recorded = v.ID.String()
		}
		d.vgNow.Store(&d.vg)
		d.autoactivates.Store(!d.shared && !v.Is(meta.NoAutoActivate))
		d.mu.info.Caps.ReadOnly = !v.Is(meta.Write) || !g.Is(meta.Write)
		if err := d.add(g, v, x.Size); err != nil {
			return err
		}
		d.mu.info.Size = sizeOf(d.mu.runs)
		return nil
	})
	if err != nil {
		if d.lock != nil {
			err = errors.Join(err, d.release())
		}
		return nil, fmt.Errorf("open logical volume %s/%s: %w", group, volume, err)
	}
	d.keepPlaceholder(ctx)
	return d, nil
}

// withMetadata calls f with the volume's metadata while holding the group's shared lock, so the
// metadata cannot change.
func (d *Device) withMetadata(ctx context.Context, f func(*groups.Group, *meta.LV) error) (err error) {
	l, err := d.host.Locker.Lock(ctx, locks.Resource{Group: d.group}, locks.Shared)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Unlock(0)) }()
	inv, err := scan(d)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, inv.Close()) }()
	g, err := inv.Group(d.group)
	if errors.Is(err, groups.ErrNotFound) {
		for _, p := range d.host.Search.Named {
			if _, lacks := os.Stat(p); lacks != nil {
				err = fmt.Errorf("%w (%s is missing)", err, p)
			}
		}
		if file := d.host.Search.File; file != "" && len(d.host.Search.Named) == 0 {
			return fmt.Errorf("%w on the disks listed in %s: add its disks with lvmdevices --adddev", err, file)
		}
		return fmt.Errorf("%w: clusterd scans regular files only if they are listed in %s in /etc/default/clusterd", err,
			groups.EnvDevices)
	}
	if err != nil {
		return err
	}
	v := d.findIn(g)
	// an outdated mapping would write into other volumes
	err = g.Newest(l)
	// For a mistyped volume name, report "not found" instead of the missing cluster locks.
	if may := d.host.MayUse(g); v != nil || !errors.Is(may, groups.ErrShared) {
		err = errors.Join(may, err)
	}
	if err != nil {
		return err
	}
	if v == nil {
		return fmt.Errorf("logical volume %s/%s %w", d.group, d.volume, groups.ErrNotFound)
	}
	if d.id != "" && !g.Shared() {
		return fmt.Errorf("volume group %s is no longer shared: other hosts could not detect that its logical "+
			"volume %s is in use", d.group, d.volume)
	}
	if d.id != "" && d.id != v.ID.String() {
		return fmt.Errorf("logical volume %s/%s has the UUID %s, expected %s: the original volume was renamed or removed",
			d.group, d.volume, v.ID, d.id)
	}
	if !v.Plain() {
		return fmt.Errorf("segment type %s is not supported: only linear and striped volumes can be served",
			v.Segments[0].Type)
	}
	if err := g.Mappable(v); err != nil {
		return fmt.Errorf("the logical volume cannot be served without device-mapper: %w", err)
	}
	return f(g, v)
}

// findIn returns the volume with the recorded UUID, or else the one with the name, or nil.
func (d *Device) findIn(g *groups.Group) *meta.LV {
	if i := slices.IndexFunc(g.LVs, func(v *meta.LV) bool { return v.ID.String() == d.recorded }); i >= 0 && d.recorded != "" {
		return g.LVs[i]
	}
	return g.LV(d.volume)
}

// layout returns the mapping of v to its physical volumes.
func layout(g *groups.Group, v *meta.LV) (runs []run, err error) {
	unit := int64(g.ExtentSize * meta.SectorSize)
	for _, s := range v.Segments {
		if len(s.Stripes) == 0 {
			return nil, fmt.Errorf("%w: the logical volume has segment type %s", meta.ErrForeign, s.Type)
		}
		r := run{start: int64(s.Start) * unit, size: int64(s.Extents) * unit,
			chunk: int64(s.StripeSize) * meta.SectorSize}
		if len(s.Stripes) == 1 {
			r.chunk = r.size
		}
		for _, a := range s.Stripes {
			m := g.PV(a.On)
			if m == nil {
				return nil, fmt.Errorf("%w: the logical volume is stacked on %s", meta.ErrForeign, a.On)
			}
			r.on = append(r.on, place{m.ID, int64(m.Start)*meta.SectorSize + int64(a.Extent)*unit})
		}
		runs = append(runs, r)
	}
	return runs, nil
}

// add builds the mapping of v and opens the disks that it uses. If needed is not 0, the mapping may
// end early at a disk whose sectors are too large, provided that it covers needed bytes.
func (d *Device) add(g *groups.Group, v *meta.LV, needed int64) error {
	runs, err := layout(g, v)
	if err != nil {
		return err
	}
	if part := runsWithinBlockSize(g, runs, d.mu.info.BlockSize); needed > 0 && sizeOf(part) >= needed {
		runs = part
	}
	for _, r := range runs {
		for _, p := range r.on {
			path, err := devicePathOf(g, p.pv)
			if err != nil {
				return err
			}
			if err := d.openDisk(p.pv, path); err != nil {
				return err
			}
			if i := slices.IndexFunc(g.PVs,
				func(v *groups.PV) bool { return v.Path == path }); p.off+r.size/int64(len(r.on)) > g.PVs[i].Size {
				return fmt.Errorf("%w: the logical volume extends past the end of %s", groups.ErrShrunk, path)
			}
		}
	}
	d.mu.runs, d.mu.seqno = runs, g.Seqno
	d.has.Store(sizeOf(runs))
	d.recordGroupDisks(g)
	return nil
}

// devicePathOf returns the device path of a physical volume.
func devicePathOf(g *groups.Group, id ondisk.ID) (path string, err error) {
	i := slices.IndexFunc(g.PVs, func(p *groups.PV) bool { return p.Label.ID == id })
	if i < 0 {
		return "", fmt.Errorf("%w: %s (%s)", groups.ErrMissing, g.PV(string(id)).Device, id)
	}
	if g.PVs[i].Twin != "" {
		return "", fmt.Errorf("%w: %s and %s", groups.ErrDuplicate, g.PVs[i].Path, g.PVs[i].Twin)
	}
	return g.PVs[i].Path, nil
}

func (d *Device) openDisk(id ondisk.ID, path string) error {
	if d.mu.disks[id] != nil {
		return nil
	}
	how := disks.Write
	if d.mu.info.Caps.ReadOnly {
		how = disks.Read
	}
	disk, err := disks.Open(path, how)
	if err != nil {
		return err
	}
	if disk.Sector() > int64(d.mu.info.BlockSize) {
		return errors.Join(fmt.Errorf("%s has %d-byte sectors: create the volume with --block-size %d", path,
			disk.Sector(), disk.Sector()), disk.Close())
	}
	d.mu.disks[id] = disk
	// The mark is only an extra guard, and some filesystems do not support locks.
	_ = disk.MarkServed()
	return nil
}

func sizeOf(runs []run) int64 {
	if len(runs) == 0 {
		return 0
	}
	last := runs[len(runs)-1]
	return last.start + last.size
}

// ID returns the UUID of the open volume, which does not change if the volume is renamed.
func (d *Device) ID() string { return d.lv.String() }

// Info implements block.Device.
func (d *Device) Info() block.Info {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return d.mu.info
}

// each splits [off, off+n) into pieces that are contiguous on one disk and calls f for each piece.
// at is relative to off, and where is the offset on the disk.
func (d *Device) each(off, n int64, f func(disk *disks.Disk, at, where, n int64) error) error {
	for at := int64(0); at < n; {
		pos := off + at
		r := runAt(d.mu.runs, pos)
		p := r.place(pos)
		piece := min(n-at, r.chunk-(pos-r.start)%r.chunk, r.start+r.size-pos)
		if err := f(d.mu.disks[p.pv], at, p.off, piece); err != nil {
			return err
		}
		at += piece
	}
	return nil
}

// begin validates an I/O request. On success d.mu is read-locked, and the caller must unlock it
// when the I/O has completed.
func (d *Device) begin(ctx context.Context, off, n int64, write bool) error {
	if write {
		d.checkBeforeWrite(ctx)
	}
	d.mu.RLock()
	err := ctx.Err()
	switch {
	case d.mu.closed:
		err = block.ErrClosed
	case err != nil:
	case write && d.mu.info.Caps.ReadOnly:
		err = block.ErrReadOnly
	default:
		err = cmp.Or(d.Taken(), d.mu.info.Check(off, n))
	}
	if err == nil && write {
		err = d.Failed()
	}
	if err != nil {
		d.mu.RUnlock()
	}
	return err
}

// ReadAt implements block.Device.
func (d *Device) ReadAt(ctx context.Context, p []byte, off int64) error {
	if err := d.begin(ctx, off, int64(len(p)), false); err != nil {
		return err
	}
	defer d.mu.RUnlock()
	return d.each(off, int64(len(p)), func(disk *disks.Disk, at, where, n int64) error {
		if _, err := disk.ReadAt(p[at:at+n], where); err != nil {
			return fmt.Errorf("%w: read %s: %w", block.ErrMedium, disk.Path, err)
		}
		return nil
	})
}

// WriteAt implements block.Device.
func (d *Device) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	if err := d.begin(ctx, off, int64(len(p)), true); err != nil {
		return err
	}
	defer d.mu.RUnlock()
	return d.write(off, int64(len(p)), fl, func(at, n int64) []byte { return p[at : at+n] })
}

// write writes the range piece by piece. data returns the bytes of each piece.
func (d *Device) write(off, n int64, fl block.Flags, data func(at, n int64) []byte) error {
	var touched []*disks.Disk
	err := d.each(off, n, func(disk *disks.Disk, at, where, n int64) error {
		if !slices.Contains(touched, disk) {
			touched = append(touched, disk)
		}
		if _, err := disk.WriteAt(data(at, n), where); err != nil {
			return fmt.Errorf("%w: write %s: %w", block.ErrMedium, disk.Path, err)
		}
		return nil
	})
	if err == nil && fl&block.FUA != 0 {
		err = d.flush(touched)
	}
	return err
}

// flush flushes the disks in l. After one flush has failed, every later flush fails too.
func (d *Device) flush(l []*disks.Disk) error {
	for _, disk := range l {
		if err := disk.Flush(); err != nil {
			d.failed.Lock()
			if d.failed.err == nil {
				d.failed.err = fmt.Errorf("%w: %s: %w", block.ErrFlushFailed, disk.Path, err)
			}
			d.failed.Unlock()
		}
	}
	return d.Failed()
}

// Failed implements block.Failer.
func (d *Device) Failed() error {
	if err := d.Taken(); err != nil {
		return err
	}
	d.failed.Lock()
	defer d.failed.Unlock()
	return d.failed.err
}

// Flush implements block.Device.
func (d *Device) Flush(ctx context.Context) error {
	if err := d.begin(ctx, 0, 0, false); err != nil {
		return err
	}
	defer d.mu.RUnlock()
	if d.mu.info.Caps.ReadOnly {
		return nil
	}
	return d.flush(d.all())
}

func (d *Device) all() (l []*disks.Disk) {
	for _, disk := range d.mu.disks {
		l = append(l, disk)
	}
	return l
}

// Unmap implements block.Device. It changes nothing: the volume keeps its extents, and the range
// keeps its data.
func (d *Device) Unmap(ctx context.Context, off, n int64) error {
	if err := d.begin(ctx, off, n, true); err != nil {
		return err
	}
	d.mu.RUnlock()
	return nil
}

// WriteZeroes implements block.Device.
func (d *Device) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	if err := d.begin(ctx, off, n, true); err != nil {
		return err
	}
	defer d.mu.RUnlock()
	zeroes := make([]byte, min(n, 1<<20))
	for n > 0 {
		part := min(n, int64(len(zeroes)))
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := d.write(off, part, fl&block.FUA, func(_, n int64) []byte { return zeroes[:n] }); err != nil {
			return err
		}
		off, n = off+part, n-part
	}
	return nil
}

// Extents implements block.Device. It reports the whole range as mapped.
func (d *Device) Extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	if err := d.begin(ctx, off, n, false); err != nil {
		return nil, err
	}
	d.mu.RUnlock()
	if n == 0 {
		return nil, nil
	}
	return []block.Extent{{Off: off, Len: n, Mapped: true}}, nil
}

// resizeTime is how long Resize waits for a command that is changing the group.
const resizeTime = 30 * time.Second

// Resize implements block.Resizer. It maps the extents that lvextend has added.
func (d *Device) Resize(size int64) error {
	ctx, cancel := context.WithTimeout(context.Background(), resizeTime)
	defer cancel()
	return d.withMetadata(ctx, func(g *groups.Group, v *meta.LV) error {
		d.mu.Lock()
		defer d.mu.Unlock()
		if has := int64(v.Extents() * g.ExtentSize * meta.SectorSize); size > has || size < d.mu.info.Size {
			return fmt.Errorf("logical volume %s/%s has %d bytes: cannot grow the backing store from %d to %d bytes",
				d.group, d.volume, has, d.mu.info.Size, size)
		}
		if runs, err := layout(g, v); err != nil || v.ID != d.lv || !d.covers(g, runs) {
			return fmt.Errorf("cannot grow the backing store: logical volume %s/%s was replaced or moved after "+
				"it was opened", d.group, d.volume)
		}
		old := d.mu.runs
		if err := d.add(g, v, size); err != nil {
			d.mu.runs = old
			return err
		}
		d.mu.info.Size = size
		return nil
	})
}

// release closes the disks and releases the volume's lock.
func (d *Device) release() error {
	var errs []error
	for _, disk := range d.mu.disks {
		errs = append(errs, disk.Close())
	}
	return errors.Join(append(errs, d.lock.Unlock(0))...)
}

// Close implements block.Device.
func (d *Device) Close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.closed {
		return nil
	}
	d.mu.closed = true
	var err error
	if !d.mu.info.Caps.ReadOnly {
		err = d.flush(d.all())
	}
	d.dropPlaceholder()
	return errors.Join(err, d.release())
}
