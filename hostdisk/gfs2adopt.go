package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
	gfsfs "github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/grow"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/gfs2extend"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// GFS2Wish describes what an existing GFS2 filesystem needs before a set of hosts can mount it.
type GFS2Wish struct {
	// Table is the lock table.
	Table string
	// UUID replaces the filesystem's UUID if its lock table changes, or if NewUUID is set.
	UUID    uuid.UUID
	NewUUID bool
	// Journals is the lowest number of journals.
	Journals int
}

// GFS2Size is the size and the number of journals that were read from a GFS2 filesystem.
type GFS2Size struct {
	// Bytes is the part of the device that the filesystem covers. It includes a remainder that is too
	// small for a resource group.
	Bytes    int64
	Journals int
}

// gfs2Facts is what AdoptGFS2 reads from an unmounted filesystem.
type gfs2Facts struct {
	GFS2Size
	super     ondisk.Superblock
	canGrow   bool
	journalMB int
}

// fsckCorrected is the exit status of an fsck that has replayed journals or repaired all problems.
const fsckCorrected = 1

// AdoptGFS2 prepares the unmounted GFS2 filesystem of a disk for the hosts of this cluster. It never
// formats, and leaves out what has been done already. All writes go through the GFS2 tools, which
// refuse a disk that another host uses. Dirty journals are left to the first host that mounts the
// filesystem, unless journals have to be added.
func (h *Host) AdoptGFS2(ctx context.Context, d *Disk, w GFS2Wish) (GFS2Size, error) {
	if d.Filesystem != "gfs2" {
		has := "contains " + d.Filesystem + ", not GFS2"
		if d.Filesystem == "" {
			has = "has no filesystem"
		}
		return GFS2Size{}, api.Errorf(api.CodeRefused, advice.Run("volume show %s", d.Volume), "volume %s %s", d.Volume, has).
			WithReason(api.ReasonMismatch)
	}
	has, err := readGFS2(d.Device)
	if err != nil {
		return GFS2Size{}, err
	}
	if args := has.tuning(w); args != nil {
		if err := h.gfs2Tool(ctx, d.Device, "tunegfs2", args...); err != nil {
			return GFS2Size{}, err
		}
	}
	if has.Journals < w.Journals {
		if err := h.addJournalsOffline(ctx, d.Device, w.Journals); err != nil {
			return GFS2Size{}, err
		}
		has, err = readGFS2(d.Device)
	}
	return has.GFS2Size, err
}

// tuning returns the options of tunegfs2 that give the filesystem its identity, or nil.
func (has *gfs2Facts) tuning(w GFS2Wish) (args []string) {
	foreign := ondisk.CString(has.super.LockTable[:]) != w.Table
	if foreign || ondisk.CString(has.super.LockProto[:]) == "lock_nolock" {
		args = []string{"-o", "lockproto=lock_dlm,locktable=" + w.Table}
	}
	if (foreign || w.NewUUID) && has.super.UUID != w.UUID {
		args = append(args, "-U", w.UUID.String())
	}
	return args
}

// addJournalsOffline adds journals until the filesystem has the given number. The tools need clean
// journals, and the new journals may need the unused part of the device.
func (h *Host) addJournalsOffline(ctx context.Context, device string, journals int) error {
	dirty, err := DirtyGFS2(device)
	if dirty && err == nil {
		err = h.gfs2Tool(ctx, device, "fsck-gfs", "-y", "-q")
	}
	if err != nil {
		return err
	}
	has, err := readGFS2(device)
	if err != nil || has.Journals >= journals {
		return err
	}
	if has.canGrow {
		if err := h.gfs2Tool(ctx, device, "gfs2_grow", "-q"); err != nil {
			return err
		}
	}
	return h.gfs2Tool(ctx, device, "gfs2_jadd", "-q", "-j", strconv.Itoa(journals-has.Journals), "-J", strconv.Itoa(has.journalMB))
}

// compat returns a process that runs a compatibility command of clusteradm with this host's clusterd.
func (h *Host) compat(args ...string) (run.Program, error) {
	program, err := clusteradm()
	if err != nil {
		return run.Program{}, err
	}
	c := run.Program{Args: append([]string{program, "compat"}, args...)}
	if h.Socket != "" {
		c.Env = append(os.Environ(), "BLOCKHOUSE_SOCKET="+h.Socket)
	}
	return c, nil
}

func (h *Host) gfs2Tool(ctx context.Context, device, tool string, options ...string) error {
	h.log("running %s on %s", tool, device)
	c, err := h.compat(slices.Concat([]string{tool}, options, []string{device})...)
	if err == nil {
		_, err = runProgram(ctx, c)
	}
	failure, failed := errors.AsType[*commandError](err)
	switch {
	case !failed:
		return err
	case tool == "fsck-gfs" && failure.code == fsckCorrected:
		return nil
	}
	why, next, _ := strings.Cut(strings.TrimPrefix(strings.TrimSpace(failure.output), tool+": "), "\nnext: ")
	return api.Errorf(api.CodeRefused, next, "%s: %s", tool, strings.Join(strings.Fields(why), " "))
}

// withGFS2 calls read with the unmounted filesystem on a device.
func withGFS2(device string, read func(*gfsfs.FS) error) error {
	d, err := disk.Open(device, false)
	if err != nil {
		return fmt.Errorf("read the GFS2 filesystem on %s: %w", device, err)
	}
	f, err := gfsfs.Open(d)
	if err == nil {
		err = read(f)
	}
	if err := errors.Join(err, d.Close()); err != nil {
		return api.Errorf(api.CodeRefused, advice.Shell("fsck-gfs -n %s", device), "read the GFS2 filesystem on %s: %v",
			device, err)
	}
	return nil
}

func readGFS2(device string) (has gfs2Facts, err error) {
	err = withGFS2(device, func(f *gfsfs.FS) error {
		room, err := grow.Plan(f, mkfs.Align{})
		switch has.super, has.canGrow = f.Super, err == nil; {
		case has.canGrow:
			has.Bytes = int64(room.FSBlocks) * int64(room.BlockSize)
		case !errors.Is(err, grow.ErrNoRoom):
			return err
		case room.FSBlocks > room.DevBlocks:
			return errors.New("the device is smaller than the filesystem")
		default:
			has.Bytes = f.Device().Size()
		}
		if has.Journals, err = f.Journals(); err == nil {
			has.journalMB, err = gfs2extend.JournalMB(f)
		}
		return err
	})
	return has, err
}

// DirtyGFS2 reports whether the GFS2 filesystem on a device has a journal that must be replayed.
func DirtyGFS2(device string) (dirty bool, err error) {
	err = withGFS2(device, func(f *gfsfs.FS) error {
		n, err := f.Journals()
		for i := 0; i < n && !dirty; i++ {
			j, err := journal.Open(f, i)
			if err != nil {
				return err
			}
			head, err := j.Head()
			if err != nil {
				return err
			}
			dirty = !head.Clean()
		}
		return err
	})
	return dirty, err
}
