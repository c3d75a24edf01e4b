package verbs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/gfs"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/edit"
	gfsfs "github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/savemeta"
)

// fsCmd returns the fs commands. They work directly on a device, and only status and mount need the
// daemon. fsmanage.go adds the commands for managed filesystems.
func (a *app) fsCmd() *cobra.Command {
	return a.group(&cobra.Command{Use: "fs", Short: "Manage and inspect GFS2 filesystems"},
		a.fsStatusCmd(), a.fsMountCmd(), a.fsUmountCmd(), a.fsDfCmd(), a.fsJournalsCmd(), a.fsDumpCmd(), a.fsEditCmd(),
		a.fsSaveCmd(), a.fsRestoreCmd(), a.fsResumeCmd())
}

// fsError adds an exit status and a suggested command to an error from the gfs packages.
func fsError(cmd string, err error) error {
	code, next := api.CodeInternal, ""
	switch {
	case err == nil:
		return nil
	case errors.Is(err, syscall.EACCES):
		return fmt.Errorf("%s: %w", cmd, err)
	case errors.Is(err, gfs.ErrInUse), errors.Is(err, gfs.ErrUndecided):
		why, next, _ := strings.Cut(err.Error(), "\nnext: ")
		return api.Errorf(api.CodeRefused, cmp.Or(next, "findmnt -t gfs2"), "%s: %s", cmd, why)
	case errors.Is(err, edit.ErrView), errors.Is(err, edit.ErrField), errors.Is(err, edit.ErrValue):
		code = api.CodeUsage
	case errors.Is(err, gfsfs.ErrNotExist), errors.Is(err, gfsfs.ErrRange), errors.Is(err, syscall.ENOENT):
		code = api.CodeNotFound
	case errors.Is(err, syscall.EEXIST):
		code = api.CodeExists
	case errors.Is(err, gfsfs.ErrCorrupt):
		next = "fsck-gfs -n DEVICE"
	}
	return api.Errorf(code, next, "%s: %v", cmd, err)
}

func (a *app) fsDumpCmd() *cobra.Command {
	c := a.verb("dump DEVICE [VIEW]", "Show an on-disk structure, such as the superblock, an inode or a journal",
		func(ctx context.Context, args []string) error {
			view := "sb"
			if len(args) > 1 {
				view = args[1]
			}
			d, err := gfs.Open(ctx, args[0], false)
			if err != nil {
				return fsError("fs dump", err)
			}
			defer d.Close()
			var s edit.Dump
			f, err := gfsfs.Open(d)
			switch {
			case err == nil:
				s, err = edit.Show(f, view)
			case view == "sb" && gfs.BadSuper(err):
				why := err
				if s, err = edit.Super(d); err == nil {
					err = why
				}
			default:
				return fsError("fs dump", fmt.Errorf("%s: %w", args[0], err))
			}
			if errors.Is(err, edit.ErrView) || errors.Is(err, gfsfs.ErrNotExist) || errors.Is(err, gfsfs.ErrRange) &&
				s.Type == "" {
				return fsError("fs dump", err)
			}
			if a.format == "json" || a.format == "yaml" {
				if werr := a.writeObject(a.Out, "GFS2Dump", s); werr != nil {
					return werr
				}
			} else {
				gfs.PrintDump(a.Out, s)
			}
			return fsError("fs dump", err)
		})
	c.Long = `Show an on-disk structure of a GFS2 filesystem. DEVICE is a block device, a file
or iscsi://HOST/IQN/LUN. If the filesystem is mounted, the newest changes may
still be in a node's memory and are not shown.

VIEW is one of ` + edit.Views + `.
The output matches that of gfs2_edit -p. -o json prints every field by name.

  clusteradm fs dump /dev/vg/lv rindex
  clusteradm fs dump /dev/vg/lv /home/file -o json`
	c.ValidArgsFunction = nil
	return c
}

func (a *app) fsEditCmd() *cobra.Command {
	var force, confirmed bool
	c := a.verb("edit DEVICE BLOCK FIELD=VALUE...", "Change fields of an on-disk structure", nil)
	c.Args = func(c *cobra.Command, args []string) error {
		return argsOf("edit DEVICE BLOCK FIELD=VALUE")(c, args[:min(len(args), 3)])
	}
	c.Long = `Change fields of the structure in a block, and print their old values. Either
all fields are changed or none. The checksums of resource groups and log headers
are updated, unless you set them yourself.

BLOCK is a block number or a view of "fs dump". FIELD is a name that "fs dump
DEVICE BLOCK -o json" shows. The command does not update other structures that
depend on the field. Use fsck-gfs to repair those.`
	c.RunE = func(c *cobra.Command, args []string) error {
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		var sets []edit.Set
		for _, s := range args[2:] {
			k, v, ok := strings.Cut(s, "=")
			if !ok || k == "" {
				return usagef(c.CommandPath()+" --help", "fs edit: invalid argument %q: must be FIELD=VALUE", s)
			}
			sets = append(sets, edit.Set{Field: k, Value: v})
		}
		d, f, err := gfs.OpenToEdit(ctx, args[0], force, confirmed)
		if err != nil {
			return fsError("fs edit", err)
		}
		done, err := editBlock(d, f, args[1], sets)
		if err := errors.Join(err, d.Close()); err != nil {
			return fsError("fs edit", err)
		}
		if a.format == "json" || a.format == "yaml" {
			return a.writeObject(a.Out, "GFS2Edit", struct {
				Changes []edit.Changed `json:"changes"`
			}{done})
		}
		for _, ch := range done {
			note := ""
			if ch.Checksum {
				note = " (checksum)"
			}
			fmt.Fprintf(a.Out, "block %d %s: %v -> %v%s\n", ch.Block, ch.Field, ch.Old, ch.New, note)
		}
		return nil
	}
	c.Flags().BoolVar(&force, "force", false,
		"edit even if a journal is dirty or damaged; make sure that no node has the filesystem mounted")
	addEvenIfMounted(c, &confirmed)
	c.ValidArgsFunction = nil
	return c
}

// addEvenIfMounted adds the flag with which an operator stands in for the claim of a disk.
func addEvenIfMounted(c *cobra.Command, confirmed *bool) {
	c.Flags().BoolVar(confirmed, "even-if-mounted", false, "confirm that no node uses the device, if the cluster cannot tell")
}

func editBlock(d disk.Device, f *gfsfs.FS, block string, sets []edit.Set) ([]edit.Changed, error) {
	if f == nil {
		if block != "sb" {
			return nil, fmt.Errorf("the superblock is %w: edit sb first", gfsfs.ErrCorrupt)
		}
		return edit.ChangeSuper(d, sets)
	}
	addr, err := edit.Find(f, block)
	if err != nil {
		return nil, err
	}
	return edit.Change(d, f, addr, sets)
}

func (a *app) fsSaveCmd() *cobra.Command {
	var o savemeta.Options
	c := a.verb("savemeta DEVICE FILE", "Save the metadata of a filesystem without the file contents", nil)
	c.Long = `Save the metadata of a GFS2 filesystem to the new file FILE, so that you can
analyze damage on another machine or send it to support. "fs restoremeta"
recreates a filesystem from FILE, in which fsck-gfs finds the same errors.

FILE does not include the contents of files, symbolic links or extended
attributes, even those stored in dinodes or journals. It does include their
names, unless you use --no-names.`
	c.RunE = func(c *cobra.Command, args []string) error { // no deadline, because reading can take a long time
		d, err := gfs.Open(c.Context(), args[0], false)
		if err != nil {
			return fsError("fs savemeta", err)
		}
		defer d.Close()
		f, err := gfsfs.Open(d)
		if err != nil {
			return fsError("fs savemeta", fmt.Errorf("%s: %w", args[0], err))
		}
		st, err := saveTo(args[1], f, o)
		if err != nil {
			return fsError("fs savemeta", err)
		}
		text := fmt.Sprintf("%d blocks of %d inodes saved in %s", st.Blocks, st.Inodes, args[1])
		if st.Damaged > 0 {
			text += fmt.Sprintf("; skipped %d damaged structures", st.Damaged)
		}
		return a.printMeta(st, text)
	}
	c.Flags().BoolVar(&o.NoNames, "no-names", false, "obfuscate the names of files and extended attributes")
	c.ValidArgsFunction = nil
	return c
}

// saveTo writes the metadata to a new file that only its owner can read. It removes the file if
// writing fails.
func saveTo(path string, f *gfsfs.FS, o savemeta.Options) (savemeta.Stats, error) {
	w, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return savemeta.Stats{}, err
	}
	st, err := savemeta.Save(w, f, o)
	if err == nil {
		err = w.Sync()
	}
	if err = errors.Join(err, w.Close()); err != nil {
		return st, errors.Join(err, os.Remove(path))
	}
	return st, nil
}

func (a *app) printMeta(st savemeta.Stats, text string) error {
	if a.format == "json" || a.format == "yaml" {
		return a.writeObject(a.Out, "GFS2Metadata", st)
	}
	fmt.Fprintln(a.Err, text)
	return nil
}

func (a *app) fsRestoreCmd() *cobra.Command {
	c := a.verb("restoremeta FILE DEVICE", "Recreate a filesystem from saved metadata, without the file contents", nil)
	c.Long = `Recreate a filesystem from the metadata that "fs savemeta" saved in FILE, so
that you can run fsck-gfs on it or inspect it with "fs dump". Its files have
their original sizes but no contents.

If DEVICE is a new or empty file, it becomes a sparse image as large as the
original filesystem. If DEVICE is a block device, all data on it is lost.

The command verifies all of FILE before it writes, and reads back what it wrote.`
	var confirmed bool
	addEvenIfMounted(c, &confirmed)
	c.RunE = func(c *cobra.Command, args []string) error {
		st, err := a.restoreMeta(c.Context(), args[0], args[1], confirmed)
		if err != nil {
			var exit exitStatus
			if errors.As(err, &exit) || errors.Is(err, context.Canceled) {
				return err
			}
			var e *api.Error
			if errors.As(err, &e) && !errors.Is(err, gfs.ErrUndecided) {
				return err
			}
			return fsError("fs restoremeta", err)
		}
		return a.printMeta(st, fmt.Sprintf("%d blocks restored on %s; its files have no content", st.Blocks, args[1]))
	}
	c.ValidArgsFunction = nil
	return c
}

func (a *app) restoreMeta(ctx context.Context, file, target string, confirmed bool) (savemeta.Stats, error) {
	in, err := os.Open(file)
	if err != nil {
		return savemeta.Stats{}, err
	}
	defer in.Close()
	// Validate the input before creating a file or overwriting any data.
	h, st, err := savemeta.Check(in)
	if err != nil {
		return st, fmt.Errorf("%s: %w", file, err)
	}
	fi, err := os.Stat(target)
	isFile := errors.Is(err, os.ErrNotExist) && !strings.Contains(target, "://") || err == nil && fi.Mode().IsRegular()
	if isFile && fi == nil || isFile && fi.Size() == 0 {
		err = makeSparse(target, h.Size)
	} else if err = gfs.RefuseMounted(target); err == nil {
		if err = a.confirm(ctx, fmt.Sprintf("overwrite all data on %s", target)); err == nil && isFile {
			err = makeSparse(target, h.Size)
		}
	}
	if err != nil {
		return st, err
	}
	d, err := gfs.OpenToOverwrite(ctx, target, confirmed)
	if err != nil {
		return st, err
	}
	st, err = savemeta.Restore(d, in)
	return st, errors.Join(err, d.Close())
}

// makeSparse creates an empty sparse file of size bytes.
func makeSparse(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(size), f.Close())
}
