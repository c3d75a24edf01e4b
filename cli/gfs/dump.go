package gfs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/edit"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// Open opens a file, a block device or iscsi://HOST[:PORT]/IQN/LUN. For reading, the target may
// also be a mount point. The error message is suitable for showing to users.
func Open(ctx context.Context, target string, write bool) (disk.Device, error) {
	return newApp().openTarget(ctx, target, write)
}

// OpenToOverwrite is like Open for writing. With confirmed, the caller asserts that no node uses the
// disk, which counts if the cluster cannot tell.
func OpenToOverwrite(ctx context.Context, target string, confirmed bool) (disk.Device, error) {
	a := newApp()
	a.confirmed = confirmed
	return a.openTarget(ctx, target, true)
}

func (a *App) openTarget(ctx context.Context, target string, write bool) (disk.Device, error) {
	if m, ok := mounted(target); ok && !write {
		return disk.OpenMounted(m.Source, m.Point, false)
	}
	d, err := a.open(ctx, target, write)
	if err != nil {
		return nil, &openError{pathText(target, err), err}
	}
	return d, nil
}

// openError wraps an error with the message that the C tools print.
type openError struct {
	text string
	err  error
}

func (e *openError) Error() string { return e.text }
func (e *openError) Unwrap() error { return e.err }

// OpenToEdit opens a filesystem for manual editing. It returns ErrInUse if the disk is in
// use, where confirmed has the same meaning as for OpenToOverwrite. It also returns ErrInUse if a
// journal is dirty or unreadable, unless the caller sets force to assert that no node has the
// filesystem mounted.
//
// With force, the returned filesystem is nil if the superblock is unusable (see BadSuper). In that
// case only the superblock can be edited.
func OpenToEdit(ctx context.Context, target string, force, confirmed bool) (disk.Device, *fs.FS, error) {
	a := newApp()
	a.confirmed = confirmed || force
	if !force {
		return a.offline(ctx, target)
	}
	if err := RefuseMounted(target); err != nil {
		return nil, nil, err
	}
	d, err := a.openTarget(ctx, target, true)
	if err != nil {
		return nil, nil, err
	}
	f, err := fs.Open(d)
	if err != nil && !BadSuper(err) {
		return nil, nil, errors.Join(fmt.Errorf("%s: %w", target, err), d.Close())
	}
	return d, f, nil
}

// BadSuper reports whether err means that the device was readable but has no valid, supported
// superblock.
func BadSuper(err error) bool {
	for _, e := range []error{ondisk.ErrSB, ondisk.ErrMagic, ondisk.ErrType, ondisk.ErrNewFormat, ondisk.ErrGFS1} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

var structTitles = map[ondisk.MetaType]string{
	ondisk.TypeSB: "Superblock", ondisk.TypeRG: "Resource Group Header", ondisk.TypeRB: "Resource Group Bitmap",
	ondisk.TypeDI: "Dinode", ondisk.TypeIN: "Indirect Block", ondisk.TypeLF: "Leaf", ondisk.TypeJD: "Journaled data",
	ondisk.TypeLH: "Log Header", ondisk.TypeLD: "Log descriptor", ondisk.TypeEA: "Ext. attrib",
	ondisk.TypeED: "Eattr Data", ondisk.TypeLB: "Log Buffer", ondisk.TypeQC: "Quota Change",
}

var blockTitles = map[ondisk.MetaType]string{
	ondisk.TypeSB: "superblock", ondisk.TypeRG: "resource group", ondisk.TypeRB: "allocation bitmap", ondisk.TypeDI: "inode",
	ondisk.TypeIN: "indirect", ondisk.TypeLF: "leaf", ondisk.TypeJD: "journal data", ondisk.TypeLH: "log header",
	ondisk.TypeLD: "log descriptor", ondisk.TypeEA: "extended attribute", ondisk.TypeED: "extended attribute data",
	ondisk.TypeLB: "log buffer", ondisk.TypeQC: "quota change",
}

var direntTypes = map[uint16]string{
	ondisk.DTFIFO: "Fifo", ondisk.DTChar: "ChrDev", ondisk.DTDir: "Dir", ondisk.DTBlock: "BlkDev",
	ondisk.DTRegular: "File", ondisk.DTSymlink: "Symlink", ondisk.DTSocket: "Socket",
}

// quoted quotes s if necessary, so that control characters in names do not reach the terminal.
func quoted(s string) string {
	if printable.Line(s) != s || strings.ContainsRune(s, utf8.RuneError) {
		return fmt.Sprintf("%q", s)
	}
	return s
}

func printEditFields(w io.Writer, l edit.Fields) {
	for _, f := range l {
		text := ""
		switch v := f.Value.(type) {
		case string:
			text = quoted(v)
		case int64:
			text = fmt.Sprintf("%-20d0x%x", v, uint64(v))
		case uint64:
			switch f.Info.Kind {
			case ondisk.KindHex:
				text = fmt.Sprintf("0x%0*x(hex)", 2*f.Info.Size, v)
			case ondisk.KindOct:
				text = fmt.Sprintf("0%o(octal)", v)
			default:
				text = fmt.Sprintf("%-20d0x%x", v, v)
			}
		}
		fmt.Fprintf(w, "  %-22s%s\n", f.Info.Name, text)
	}
}

// PrintDump prints a view as gfs2_edit -p does. TestLikeGfs2Edit lists the differences.
func PrintDump(w io.Writer, d edit.Dump) {
	p := func(format string, x ...any) { fmt.Fprintf(w, format, x...) }
	if d.View == "size" {
		p("Device size: %d blocks\n", d.Device)
		return
	}
	if d.Block > 0 || d.Type != "" {
		p("Block #%d    (0x%x) of %d (0x%x) (%s)\n\n", d.Block, d.Block, d.Device, d.Device, titleOf(d))
	}
	if d.Fields != nil {
		p("%s:\n", structTitles[d.Meta])
		printEditFields(w, d.Fields)
	}
	if d.Meta == ondisk.TypeSB {
		p("\nThe superblock has %d directories\n", len(d.Entries))
	}
	printRecords(w, d)
	printEntries(w, d)
	printPointers(w, d)
	if len(d.Attributes) > 0 {
		p("\nEattr Entries:\n")
	}
	for _, a := range d.Attributes {
		p("\n")
		printEditFields(w, a.Fields)
		p("  %-22s%s\n", "name", quoted(a.Name))
	}
	for _, j := range d.Journals {
		p("%s: 0x%-5x %dMB %s.\n", j.Name, j.Block, j.Size>>20, j.State)
	}
	printLog(w, d)
}

func titleOf(d edit.Dump) string {
	if t := blockTitles[d.Meta]; t != "" {
		return t
	}
	return "not metadata: file data or unused"
}

func printRecords(w io.Writer, d edit.Dump) {
	for i, r := range d.Records {
		switch {
		case r.Name == "inum":
			n := r.Fields.Uint("next_inum")
			fmt.Fprintf(w, "Next inode num = %d (0x%x)\n", n, n)
			continue
		case r.Name == "statfs":
			fmt.Fprintln(w, "statfs file contents:")
		case r.Name == "quota":
			if i == 0 {
				fmt.Fprintf(w, "quota file contents:\nquota entries found: %d.\n", len(d.Records))
			}
			fmt.Fprintf(w, "Entry #%d\n", r.Index+1)
		default:
			if i == 0 {
				fmt.Fprintf(w, "RG index entries found: %d.\n", len(d.Records))
			}
			fmt.Fprintf(w, "RG #%d", r.Index)
			if r.Block > 0 {
				fmt.Fprintf(w, " located at: %d (0x%x)", r.Block, r.Block)
			}
			fmt.Fprintln(w)
		}
		printEditFields(w, r.Fields)
	}
}

func printEntries(w io.Writer, d edit.Dump) {
	leaf, n := uint64(0), 0
	for i, e := range d.Entries {
		if i == 0 || e.Leaf != leaf {
			leaf, n = e.Leaf, 0
			k := i
			for k < len(d.Entries) && d.Entries[k].Leaf == leaf {
				k++
			}
			switch {
			case d.Meta == ondisk.TypeSB:
			case leaf != 0 && leaf != d.Block:
				fmt.Fprintf(w, "\nLeaf at %d (0x%x) (%d dirents).\n", leaf, leaf, k-i)
			default:
				fmt.Fprintf(w, "\nDirectory block (%d dirents).\n", k-i)
			}
		}
		n++
		fmt.Fprintf(w, "   %d/%d [%08X] %d/%d (0x%x/0x%x) +%d: %-7s %s\n", n, n, e.Hash, e.Formal, e.Addr, e.Formal,
			e.Addr, e.Rahead, direntTypes[e.Type], quoted(e.Name))
	}
}

func printPointers(w io.Writer, d edit.Dump) {
	if len(d.Pointers) == 0 {
		return
	}
	top := 0
	for _, q := range d.Pointers {
		if q.Level == 0 {
			top++
		}
	}
	if d.Meta == ondisk.TypeDI {
		fmt.Fprintf(w, "This inode contains %d indirect blocks  (at height 0 of %d)\n", top, d.Height)
	}
	fmt.Fprintln(w, "Indirect blocks:")
	for _, q := range d.Pointers {
		size, unit := float64(q.Offset)/1024, "K"
		for _, u := range []string{"M", "G", "T", "P"} {
			if size > 1024 {
				size, unit = size/1024, u
			}
		}
		at := fmt.Sprintf("(data offset 0x%x / %d / %6.2f%s)", q.Offset, q.Offset, size, unit)
		if d.Meta != ondisk.TypeDI {
			at = "" // the offset depends on the block's position in the tree
		}
		fmt.Fprintln(w, strings.TrimRight(fmt.Sprintf("%s%d: 0x%x => 0x%x / %d     %s", strings.Repeat("   ", q.Level),
			q.Index, q.Index, q.Block, q.Block, at), " "))
	}
}

// logFlags names the bits of lh_flags, which record how and why the log was flushed
// (GFS2_LOG_HEAD_* and GFS2_LFC_* in include/uapi/linux/gfs2_ondisk.h).
var logFlags = []struct {
	bit  uint64
	name string
}{
	{1, "UNMOUNT"}, {2, "NORMAL"}, {4, "SYNC"}, {8, "SHUTDOWN"}, {0x10, "FREEZE"}, {0x20, "RECOVERY"}, {0x80000000, "USERSPACE"},
	{0x100, "SHUTDOWN"}, {0x200, "JDATA_WPAGES"}, {0x400, "SET_FLAGS"}, {0x800, "AIL_EMPTY_GL"}, {0x1000, "AIL_FLUSH"},
	{0x2000, "RGRP_GO_SYNC"}, {0x4000, "INODE_GO_SYNC"}, {0x8000, "INODE_GO_INVAL"}, {0x10000, "FREEZE_GO_SYNC"},
	{0x20000, "KILL_SB"}, {0x40000, "DO_SYNC"}, {0x80000, "INPLACE_RESERVE"}, {0x100000, "WRITE_INODE"},
	{0x200000, "MAKE_FS_RO"}, {0x400000, "SYNC_FS"}, {0x800000, "EVICT_INODE"}, {0x1000000, "TRANS_END"},
	{0x2000000, "LOGD_JFLUSH_REQD"}, {0x4000000, "LOGD_AIL_FLUSH_REQD"},
}

func printLog(w io.Writer, d edit.Dump) {
	if n, ok := strings.CutPrefix(d.View, "journal"); ok && d.Log != nil {
		fmt.Fprintf(w, "Dumping journal #%s.\n", n)
	}
	kinds := map[uint64]string{uint64(ondisk.LDMetadata): "Metadata", uint64(ondisk.LDRevoke): "Revoke",
		uint64(ondisk.LDJdata): "Jdata"}
	for _, r := range d.Log {
		at := fmt.Sprintf("0x%x (j+%4x)", r.Block, r.Position)
		if r.Fields.Get("lh_sequence") != nil {
			var fl []string
			for _, f := range logFlags {
				if r.Fields.Uint("lh_flags")&f.bit != 0 {
					fl = append(fl, f.name)
				}
			}
			fmt.Fprintf(w, "%s: Log header: Seq: 0x%x, tail: 0x%x, blk: 0x%x [%s]\n", at, r.Fields.Uint("lh_sequence"),
				r.Fields.Uint("lh_tail"), r.Fields.Uint("lh_blkno"), strings.Join(fl, "/"))
			continue
		}
		t := r.Fields.Uint("ld_type")
		fmt.Fprintf(w, "%s: Log descriptor, type %d (%s) len:%d, data1: %d\n", at, t, kinds[t],
			r.Fields.Uint("ld_length"), r.Fields.Uint("ld_data1"))
		for i, b := range r.Blocks {
			if i%4 == 0 {
				fmt.Fprint(w, strings.Repeat(" ", 20))
			}
			kind := ""
			if i < len(r.Types) {
				kind = r.Types[i]
			}
			fmt.Fprintf(w, "0x%x %-12s", b, kind)
			if i%4 == 3 || i == len(r.Blocks)-1 {
				fmt.Fprintln(w)
			}
		}
	}
}

// gfs2Edit implements the subset of gfs2_edit that scripts use.
func (a *App) gfs2Edit(ctx context.Context, name string, args []string) int {
	err := a.runEdit(ctx, args)
	switch {
	case errors.Is(err, errUsage):
		fmt.Fprintf(a.Err, "Usage: %s -p VIEW... DEVICE\n"+
			"       %s -p BLOCK blocktype|blockrg|blockalloc|field NAME [VALUE] DEVICE\n"+
			"       %s rgcount DEVICE\n"+
			"Views: %s\n"+
			"There is no interactive mode. To change a field: clusteradm fs edit DEVICE BLOCK FIELD=VALUE;\n"+
			"to save and restore metadata: clusteradm fs savemeta, clusteradm fs restoremeta.\n", name, name, name, edit.Views)
		return 1
	case err != nil:
		fmt.Fprintf(a.Err, "%s: %v\n", name, err)
		return 1
	}
	return 0
}

func (a *App) runEdit(ctx context.Context, args []string) error {
	if len(args) < 2 {
		return errUsage
	}
	target, args := args[len(args)-1], args[:len(args)-1]
	if args[0] == "-p" && len(args) == 5 && args[2] == "field" {
		return a.setField(ctx, target, args[1], args[3], args[4])
	}
	d, err := Open(ctx, target, false)
	if err != nil {
		return err
	}
	defer d.Close()
	f, err := fs.Open(d)
	if err != nil {
		return fmt.Errorf("%s: %w", target, err)
	}
	if args[0] == "rgcount" && len(args) == 1 {
		rgs, err := f.RGs()
		if err == nil {
			fmt.Fprintf(a.Out, "%d RGs in this file system.\n", len(rgs))
		}
		return err
	}
	if args[0] != "-p" {
		return errUsage
	}
	if args = args[1:]; len(args) == 0 {
		args = []string{"sb"}
	}
	if len(args) > 1 {
		switch args[1] {
		case "blocktype", "blockrg", "blockalloc", "field":
			return a.queryBlock(f, args)
		}
	}
	for i := 0; i < len(args); i++ {
		v := args[i]
		if v == "rg" && i+1 < len(args) {
			i++
			v += " " + args[i]
		}
		s, err := edit.Show(f, v)
		if errors.Is(err, edit.ErrView) {
			return err
		}
		PrintDump(a.Out, s)
		if err != nil {
			return err
		}
	}
	return nil
}

// queryBlock prints one property of a block in a format for scripts.
func (a *App) queryBlock(f *fs.FS, args []string) error {
	addr, err := edit.Find(f, args[0])
	if err != nil {
		return err
	}
	switch {
	case args[1] == "blocktype" && len(args) == 2:
		b, err := f.Block(addr)
		if err != nil {
			return err
		}
		t := ondisk.TypeOf(b)
		fmt.Fprintf(a.Out, "%d (Block %d is type %d: %s)\n", t, addr, t, titleOf(edit.Dump{Meta: t}))
	case args[1] == "blockalloc" && len(args) == 2:
		s, err := f.State(addr)
		if err != nil {
			return err
		}
		fmt.Fprintf(a.Out, "%d (%-5s)\n", s, s)
	case args[1] == "blockrg" && len(args) == 2:
		rgs, err := f.RGs()
		if err != nil {
			return err
		}
		i, _ := fs.FindRG(rgs, addr)
		if i < 0 {
			return fmt.Errorf("block %d: it is not in any resource group", addr)
		}
		fmt.Fprintln(a.Out, rgs[i].Addr)
	case args[1] == "field" && len(args) == 3:
		d, err := edit.Show(f, fmt.Sprint(addr))
		if v := d.Fields.Get(args[2]); v != nil {
			if name, ok := v.(string); ok {
				v = quoted(name)
			}
			fmt.Fprintln(a.Out, v)
			return nil
		}
		return errors.Join(err, fmt.Errorf("no field %q in block %d (%s)", args[2], addr, titleOf(d)))
	default:
		return errUsage
	}
	return nil
}

func (a *App) setField(ctx context.Context, target, block, field, value string) error {
	d, f, err := a.offline(ctx, target)
	if err != nil {
		return err
	}
	addr, err := edit.Find(f, block)
	if err == nil {
		_, err = edit.Change(d, f, addr, []edit.Set{{Field: field, Value: value}})
	}
	return errors.Join(err, d.Close())
}
