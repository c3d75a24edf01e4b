package gfs

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/grow"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/gfs/tool"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

// offline opens an unmounted filesystem for modification. It refuses a filesystem that is mounted
// here. It also refuses one with a dirty journal, whose replay would overwrite the change.
func (a *App) offline(ctx context.Context, target string) (disk.Device, *fs.FS, error) {
	if err := RefuseMounted(target); err != nil {
		return nil, nil, err
	}
	d, err := a.open(ctx, target, true)
	if err != nil {
		return nil, nil, &openError{pathText(target, err), err}
	}
	f, err := func() (*fs.FS, error) {
		f, err := fs.Open(d)
		if errors.Is(err, ondisk.ErrMagic) || errors.Is(err, ondisk.ErrType) {
			return nil, fmt.Errorf("%s: not a gfs2 file system", target)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", target, err)
		}
		n, err := f.Journals()
		if err != nil {
			return nil, err
		}
		for i := range n {
			j, err := journal.Open(f, i)
			if err != nil {
				return nil, err
			}
			h, err := j.Head()
			if err != nil {
				return nil, inUsef("%v: run fsck-gfs first", err)
			}
			if !h.Clean() {
				return nil, inUsef("journal %d is dirty: a node has %s mounted, or crashed while it was mounted; "+
					"first unmount it on every node or run fsck-gfs", i, target)
			}
		}
		return f, nil
	}()
	if err != nil {
		return nil, nil, errors.Join(err, d.Close())
	}
	return d, f, nil
}

// online opens a filesystem that this host has mounted, for modification through the kernel. It
// also returns the path to the system files, which is valid until the returned cleanup function is
// called.
func online(m tool.Mount) (disk.Device, *fs.FS, string, func() error, error) {
	meta, umount, err := grow.OpenMeta(m.Point)
	if err != nil {
		return nil, nil, "", nil, err
	}
	d, err := disk.OpenMounted(m.Source, m.Point, true)
	if err != nil {
		return nil, nil, "", nil, errors.Join(err, umount())
	}
	f, err := fs.Open(d)
	if err != nil {
		return nil, nil, "", nil, errors.Join(fmt.Errorf("%s: %w", m.Source, err), d.Close(), umount())
	}
	return d, f, meta, func() error { return errors.Join(d.Close(), umount()) }, nil
}

// mounted reports whether target is a GFS2 mount point or a mounted GFS2 device.
func mounted(target string) (tool.Mount, bool) {
	if strings.Contains(target, "://") {
		return tool.Mount{}, false
	}
	m, err := findMount(target)
	return m, err == nil
}

const growUsage = `Usage:

gfs2_grow [options] /path/to/filesystem

Options:
  -h               Usage information
  -q               Quiet, reduce verbosity
  -T               Test, do everything except update FS
  -V               Version information
  -v               Verbose, increase verbosity
  --even-if-mounted  Confirm that no node uses the device, if the cluster cannot tell
The filesystem is a mount point, or a device or file that no node has mounted.
`

func (a *App) gfs2Grow(ctx context.Context, name string, args []string) int {
	opts, err := parseOptions(name, "hqTVvDK", args)
	if err != nil {
		fmt.Fprintf(a.Err, "%v\nPlease use '-h' for help.\n", err)
		return 1
	}
	quiet, test := false, false
	var targets []string
	for _, o := range opts {
		switch o.Short {
		case 'h':
			fmt.Fprint(a.Out, growUsage)
			return 0
		case 'V':
			fmt.Fprintf(a.Out, "%s %s\n", name, version.String())
			return 0
		case 'q':
			quiet = true
		case 'T':
			test = true
		case 0:
			targets = append(targets, o.Arg)
		}
	}
	if len(targets) == 0 {
		fmt.Fprintf(a.Err, "%s: no filesystem specified\n", name)
		return 1
	}
	for _, t := range targets {
		if err := a.growOne(ctx, name, t, quiet, test); err != nil {
			fmt.Fprintf(a.Err, "%s: %v\n", name, err)
			return 1
		}
	}
	return 0
}

func (a *App) growOne(ctx context.Context, name, target string, quiet, test bool) (err error) {
	say := func(format string, x ...any) {
		if !quiet {
			fmt.Fprintf(a.Out, format, x...)
		}
	}
	var d disk.Device
	var f *fs.FS
	point, dev, meta := "(not mounted)", target, ""
	m, isMounted := mounted(target)
	done := func() error { return d.Close() }
	if isMounted {
		point, dev = m.Point, m.Source
		d, f, meta, done, err = online(m)
	} else {
		d, f, err = a.offline(ctx, target)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, done()) }()
	if isMounted && !test {
		unlock, err := grow.Lock(meta)
		if err != nil {
			return fmt.Errorf("%s: %w", target, err)
		}
		defer unlock()
	}
	t := d.Topology()
	align := mkfs.Align{}
	if bs := f.Geometry().BlockSize; t.MinIO > t.Physical && t.OptIO > t.Physical && t.OptIO%t.MinIO == 0 && t.MinIO%bs == 0 {
		align = mkfs.Align{Base: uint64(t.OptIO / bs), Off: uint64(t.MinIO / bs)}
	}
	var p grow.Room
	if isMounted {
		p, err = grow.PlanOnline(meta, f, align)
	} else {
		p, err = grow.Plan(f, align)
	}
	say("FS: Mount point:             %s\n", point)
	say("FS: Device:                  %s\n", dev)
	say("FS: Size:                    %d (0x%x)\n", p.FSBlocks, p.FSBlocks)
	say("DEV: Length:                 %d (0x%x)\n", p.DevBlocks, p.DevBlocks)
	if errors.Is(err, grow.ErrNoRoom) {
		return fmt.Errorf("%s: %w: grow the device by at least %d MB first", target, err, ondisk.MinRGMB)
	}
	if err != nil {
		return err
	}
	say("The file system will grow by %dMB.\n", p.Added*uint64(p.BlockSize)>>20)
	if test {
		say("(Test mode--File system was not changed)\n")
		return nil
	}
	if isMounted {
		if err = a.awaitDeviceSize(ctx, filepath.Base(m.Sysfs), d.Size(), sizeWait); err == nil {
			err = grow.Online(meta, d, f, p)
		}
	} else {
		err = grow.Grow(d, f, p)
	}
	if err != nil {
		return err
	}
	say("gfs2_grow complete.\n")
	return nil
}

const jaddUsage = `Usage:

gfs2_jadd [options] <device>

Options:
  -c <size>         Size of quota change file, in megabytes
  -D                Enable debugging code
  -h                Display this help, then exit
  -J <size>         Size of journals, in megabytes
  -j <number>       Number of journals
  -q                Don't print anything
  -V                Display version information, then exit
  --even-if-mounted Confirm that no node uses the device, if the cluster cannot tell
<device> is a mount point, or a device or file that no node has mounted.
`

// defaultJaddMB is the default journal size that gfs2_jadd really uses. Its manual page states 32.
const defaultJaddMB = 128

func (a *App) gfs2Jadd(ctx context.Context, name string, args []string) int {
	fail := func(format string, x ...any) int {
		fmt.Fprintf(a.Err, name+": "+format+"\n", x...)
		return 1
	}
	opts, err := parseOptions(name, "c:DhJ:j:qV", args)
	if err != nil {
		fmt.Fprintf(a.Err, "%v\nPlease use '-h' for help.\n", err)
		return 1
	}
	n, mb, quota, quiet, target := 1, defaultJaddMB, 1, false, ""
	for _, o := range opts {
		switch o.Short {
		case 'h':
			fmt.Fprint(a.Out, jaddUsage)
			return 0
		case 'V':
			fmt.Fprintf(a.Out, "%s %s\n", name, version.String())
			return 0
		case 'q':
			quiet = true
		case 'j':
			if n, err = strconv.Atoi(o.Arg); err != nil || n < 1 || n > 1<<16 {
				return fail("no journals specified: -j takes a positive number, not %q", o.Arg)
			}
		case 'J':
			if mb, err = megabytes(o.Arg); err != nil || mb < ondisk.MinJournalMB || mb > ondisk.MaxJournalMB {
				return fail("bad journal size: -J takes 8 to 1024 megabytes, not %q", o.Arg)
			}
		case 'c':
			if quota, err = megabytes(o.Arg); err != nil || quota < 1 || quota > 64 {
				return fail("bad quota change size: -c takes 1 to 64 megabytes, not %q", o.Arg)
			}
		case 0:
			if target != "" {
				return fail("More than one device specified (try -h for help)")
			}
			target = o.Arg
		}
	}
	if target == "" {
		return fail("no path specified (try -h for help)")
	}
	p, err := a.addJournals(ctx, target, n, mb, quota)
	if errors.Is(err, grow.ErrSpace) {
		return fail("Insufficient space on the device to add %d %dMB journals (%dMB QC size)\n\n"+
			"Required space  : %*d blocks\nAvailable space : %*d blocks",
			n, mb, quota, 10, p.Need, 10, p.Free)
	}
	if err != nil {
		return fail("%v", err)
	}
	if !quiet {
		fmt.Fprintf(a.Out, "Filesystem: %s\nOld journals: %d\nNew journals: %d\n", target, p.Old, p.New)
	}
	return 0
}

func (a *App) addJournals(ctx context.Context, target string, n, mb, quota int) (p grow.JournalPlan, err error) {
	if m, ok := mounted(target); ok {
		_, f, meta, done, err := online(m)
		if err != nil {
			return p, err
		}
		p, err = grow.AddJournalsOnline(meta, f, n, mb, quota, nil)
		return p, errors.Join(err, done())
	}
	d, f, err := a.offline(ctx, target)
	if err != nil {
		return p, err
	}
	if p, err = grow.PlanJournals(f, n, mb, quota); err == nil {
		err = grow.AddJournals(d, f, p, a.Now().Unix(), nil)
	}
	return p, errors.Join(err, d.Close())
}
