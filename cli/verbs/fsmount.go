package verbs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/gfs"
	"github.com/blockhouse-san/blockhouse/cli/size"
	gfsfs "github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/gfs/tool"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func (a *app) fsStatusCmd() *cobra.Command {
	v := view[api.Filesystem]{
		kind: "Filesystem",
		name: func(f api.Filesystem) string { return f.Table },
		cols: []col[api.Filesystem]{
			{head: "FILESYSTEM", cell: func(f api.Filesystem) string { return f.Table }},
			{head: "STATE", cell: func(f api.Filesystem) string {
				return either(f.State == api.LockspaceRunning && len(f.Waits) > 0, "blocked", f.State)
			}},
			{head: "HOSTS", cell: func(f api.Filesystem) string { return dash(join(f.Hosts)) }},
			{head: "WAITING FOR", cell: func(f api.Filesystem) string { return dash(join(f.Waits)) }},
			{head: "LAST REPLAY", cell: func(f api.Filesystem) string {
				if len(f.Replays) == 0 {
					return "-"
				}
				r := f.Replays[0]
				how := "by " + r.Node
				if !r.Done {
					how = "FAILED on " + r.Node + ": fsck-gfs"
				}
				return fmt.Sprintf("journal %d %s, %s", r.Journal, r.At.UTC().Format(time.RFC3339), how)
			}},
		},
	}
	c := a.listVerb("status", "List the shared GFS2 filesystems that are mounted", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListFilesystems)
		if err != nil {
			return err
		}
		return printList(a, l, v)
	})
	c.Long = `List the GFS2 filesystems that are mounted in the cluster. For each filesystem,
the command shows which hosts have it mounted, whether locks are being granted
and, if not, what locking is waiting for.

After a host fails, another host replays its journal. The table shows the last
replay, and -o json shows all replays.`
	return c
}

func (a *app) fsMountCmd() *cobra.Command {
	var opts string
	c := a.verb("mount DEVICE DIRECTORY", "Mount a GFS2 filesystem on this host", func(_ context.Context, args []string) error {
		face := []string{args[0], args[1]}
		if opts != "" {
			face = append(face, "-o", opts)
		}
		if code := gfs.Main("mount.gfs2", face, a.In, a.Err, a.Err); code != 0 {
			return exitStatus(api.CodeInternal.Exit())
		}
		return a.printDone(api.Done{}, fmt.Sprintf("%s is mounted on %s", args[0], args[1]))
	})
	c.Long = `Mount a GFS2 filesystem, like "mount -t gfs2" with the Blockhouse mount helper
installed. The command refuses to mount, and prints the reason, unless this host
is an active member of the filesystem's cluster.`
	c.Flags().StringVar(&opts, "options", "", "mount options, as for mount -o")
	c.ValidArgsFunction = nil
	return c
}

func (a *app) fsResumeCmd() *cobra.Command {
	c := a.verb("resume NAME", "Put a filesystem back into service without a check", func(ctx context.Context, args []string) error {
		if err := a.confirm(ctx, "let the hosts mount "+args[0]+" again, which crashes them if the error is still there"); err != nil {
			return err
		}
		done, err := call(ctx, a, api.RouteResumeFilesystem, api.FilesystemResume{Name: args[0]})
		if err != nil {
			return err
		}
		return a.printDone(done, "filesystem "+args[0]+" is in service again")
	})
	c.Long = `Put a GFS2 filesystem back into service after an error in it has crashed a host.
NAME is the filesystem's lock table, with or without the name of the cluster.

A successful "fsck-gfs -y" on a node does this automatically. Use this command if
you have removed the cause in another way, for example with fsck.gfs2, with a
rollback, or by freeing space for the volume.`
	c.ValidArgsFunction = nil
	return c
}

func (a *app) fsUmountCmd() *cobra.Command {
	c := a.verb("umount DIRECTORY", "Unmount a GFS2 filesystem on this host", func(_ context.Context, args []string) error {
		switch err := unix.Unmount(args[0], 0); {
		case errors.Is(err, unix.EBUSY):
			return api.Errorf(api.CodeConflict, advice.Shell("fuser -vm %s", args[0]), "%s is in use", args[0])
		case errors.Is(err, unix.EINVAL):
			return api.Errorf(api.CodeNotFound, "findmnt -t gfs2", "nothing is mounted on %s", args[0])
		case errors.Is(err, os.ErrNotExist):
			return api.Errorf(api.CodeNotFound, "", "%s does not exist", args[0])
		case errors.Is(err, os.ErrPermission):
			return api.Errorf(api.CodeDenied, "sudo "+advice.Run("fs umount %s", args[0]), "only root may unmount %s", args[0])
		case err != nil:
			return api.Errorf(api.CodeInternal, "", "unmount %s: %v", args[0], err)
		}
		return a.printDone(api.Done{}, args[0]+" is unmounted")
	})
	c.ValidArgsFunction = nil
	return c
}

// withFilesystem opens the filesystem on a device or at a mount point read-only, and calls f with
// it.
func withFilesystem(ctx context.Context, target string, f func(*gfsfs.FS) error) error {
	d, err := gfs.Open(ctx, target, false)
	if err != nil {
		return err
	}
	v, err := gfsfs.Open(d)
	if err == nil {
		err = f(v)
	} else {
		err = fmt.Errorf("%s: %w", target, err)
	}
	return errors.Join(err, d.Close())
}

// FSUsage is the document of fs df.
type FSUsage struct {
	Table     string `json:"table" yaml:"table"`
	BlockSize int    `json:"block_size" yaml:"block_size"` // bytes
	Size      uint64 `json:"size" yaml:"size"`             // bytes, excluding journals and filesystem overhead
	Free      uint64 `json:"free" yaml:"free"`             // bytes
	Inodes    uint64 `json:"inodes" yaml:"inodes"`         // in use
	Journals  int    `json:"journals" yaml:"journals"`
}

func (a *app) fsDfCmd() *cobra.Command {
	c := a.verb("df TARGET", "Show the size and free space of a GFS2 filesystem",
		func(ctx context.Context, args []string) error {
			var u tool.Usage
			err := withFilesystem(ctx, args[0], func(f *gfsfs.FS) (err error) {
				u, err = tool.ReadUsage(f)
				return err
			})
			if err != nil {
				return fsError("fs df", err)
			}
			b := uint64(u.BlockSize)
			return printOne(a, FSUsage{ondisk.CString(u.Super.LockTable[:]), u.BlockSize, u.Total * b, u.Free * b,
				u.Dinodes, u.Journals}, view[FSUsage]{
				kind: "FilesystemUsage",
				name: func(u FSUsage) string { return u.Table },
				cols: []col[FSUsage]{
					{head: "TABLE", cell: func(u FSUsage) string { return dash(u.Table) }},
					{head: "SIZE", cell: func(u FSUsage) string { return size.Format(int64(u.Size)) }},
					{head: "FREE", cell: func(u FSUsage) string { return size.Format(int64(u.Free)) }},
					{head: "INODES", cell: func(u FSUsage) string { return strconv.FormatUint(u.Inodes, 10) }},
					{head: "JOURNALS", cell: func(u FSUsage) string { return strconv.Itoa(u.Journals) }},
					{head: "BLOCK-SIZE", cell: func(u FSUsage) string { return strconv.Itoa(u.BlockSize) }},
				},
			})
		})
	c.Long = `Show the size and free space of a GFS2 filesystem, calculated from its resource
groups. TARGET is a mount point or a device. For a mounted filesystem, the
numbers include only changes that have been written to disk.`
	c.ValidArgsFunction = nil
	return c
}

// FSJournal is a line of fs journals.
type FSJournal struct {
	Journal int    `json:"journal" yaml:"journal"`
	Size    uint64 `json:"size" yaml:"size"` // bytes
	State   string `json:"state" yaml:"state"`
}

func journalState(f *gfsfs.FS, n int) string {
	j, err := journal.Open(f, n)
	var h journal.Head
	if err == nil {
		h, err = j.Head()
	}
	switch {
	case err != nil:
		return err.Error()
	case h.Clean():
		return "clean"
	}
	return "in use, or to be replayed"
}

func (a *app) fsJournalsCmd() *cobra.Command {
	c := a.verb("journals TARGET", "List the journals of a GFS2 filesystem and show which need to be replayed",
		func(ctx context.Context, args []string) error {
			l := api.List[FSJournal]{}
			err := withFilesystem(ctx, args[0], func(f *gfsfs.FS) error {
				n, err := f.Journals()
				for i := 0; i < n && err == nil; i++ {
					var ip *gfsfs.Inode
					if ip, err = f.Journal(i); err != nil {
						break
					}
					l.Items = append(l.Items, FSJournal{i, ip.Size, journalState(f, i)})
				}
				return err
			})
			if err != nil {
				return fsError("fs journals", err)
			}
			return printList(a, l, view[FSJournal]{
				kind: "FilesystemJournal",
				name: func(j FSJournal) string { return strconv.Itoa(j.Journal) },
				cols: []col[FSJournal]{
					{head: "JOURNAL", right: true, cell: func(j FSJournal) string { return strconv.Itoa(j.Journal) }},
					{head: "SIZE", right: true, cell: func(j FSJournal) string { return size.Format(int64(j.Size)) }},
					{head: "STATE", cell: func(j FSJournal) string { return j.State }},
				},
			})
		})
	c.Long = `List the journals of a GFS2 filesystem. TARGET is a mount point or a device.
Each host that mounts the filesystem needs its own journal. To add a journal,
run "gfs2_jadd -j 1 DIRECTORY".`
	c.ValidArgsFunction = nil
	return c
}
