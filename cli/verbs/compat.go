package verbs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func (a *app) compatCmd() *cobra.Command {
	install := a.verb("install DIR", "Create links for the compatibility commands in a directory",
		func(_ context.Context, args []string) error {
			return a.installLinks(args[0])
		})
	install.Long = `Create a symbolic link in DIR for each compatibility command, such as
fence_ack_manual and gfs_mkfs. Add DIR to your PATH to use the links. Existing
files are never overwritten, so choose a dedicated directory such as
/usr/lib/clusterd/compat.

The commands of open-iscsi and lvm2 are linked only if they are not installed on
this host. If you install those packages later, the links run their commands.
"clusteradm compat NAME" always runs the Blockhouse version.`
	install.ValidArgsFunction = nil
	list := a.verb("list", "List the compatibility commands", func(context.Context, []string) error {
		return printList(a, api.List[CompatCommand]{Items: a.CompatCommands}, view[CompatCommand]{
			kind: "Face",
			name: func(f CompatCommand) string { return f.Name },
			cols: []col[CompatCommand]{
				{head: "NAME", cell: func(f CompatCommand) string { return f.Name }},
				{head: "BINARY", cell: func(f CompatCommand) string { return f.Binary }},
				{head: "DESCRIPTION", cell: func(f CompatCommand) string { return f.Short }},
			},
		})
	})
	c := a.group(&cobra.Command{Use: "compat",
		Short: "Run or install the commands that are compatible with tgt, cman, lvm2 and others"}, list, install)
	for _, f := range a.CompatCommands {
		if f.Main == nil {
			continue
		}
		c.AddCommand(&cobra.Command{
			Use: f.Name, Short: f.Short, DisableFlagParsing: true,
			// A compatibility command has its own flags, exit codes and messages.
			PersistentPreRunE: func(*cobra.Command, []string) error { return nil },
			RunE: func(_ *cobra.Command, args []string) error {
				if st := f.Main(f.Name, args, a.In, a.Out, a.Err); st != 0 {
					return exitStatus(st)
				}
				return nil
			},
		})
	}
	return c
}

// installLinks creates one symbolic link per compatibility command, and keeps names that
// already lead to the right binary. If any other file has one of the names, it fails before it
// creates the first link.
func (a *app) installLinks(dir string) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("compat install: locate the clusteradm binary: %w", err)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("compat install: %w", err)
	}
	type link struct{ name, to string }
	var missing []link
	var left []string
	there := 0
	for _, f := range a.CompatCommands {
		if f.PreferInstalled && Installed(f.Name) != "" {
			left = append(left, f.Name)
			continue
		}
		to := filepath.Join(filepath.Dir(self), f.Binary)
		if _, err := os.Stat(to); err != nil {
			to = self // each of our binaries provides every compatibility command
		}
		path := filepath.Join(dir, f.Name)
		_, err := os.Lstat(path)
		switch {
		case sameFile(path, to): // with a merged /usr, /sbin/mkfs-gfs is our own /usr/sbin/mkfs-gfs
			there++
		case errors.Is(err, fs.ErrNotExist):
			missing = append(missing, link{path, to})
		default:
			return api.Errorf(api.CodeExists, "clusteradm compat install /usr/lib/clusterd/compat",
				"compat install: %s already exists and is not a link to %s", path, to)
		}
	}
	for _, l := range missing {
		if err := os.Symlink(l.to, l.name); err != nil {
			return fmt.Errorf("compat install: %w", err)
		}
	}
	if len(left) > 0 {
		fmt.Fprintf(a.Err, "skipped these commands because other packages provide them: "+
			"%s\nto run the Blockhouse version: %s\n",
			strings.Join(left, ", "), advice.Run("compat %s", left[0]))
	}
	a.adviseMountHelpers(dir, "/sbin")
	fmt.Fprintf(a.Err, "created %d links in %s (%d already existed); to use them, set PATH=%s:$PATH\n", len(missing),
		dir, there, dir)
	return nil
}

// adviseMountHelpers prints how to link the mount helpers in dir that are missing in sbin, because
// mount(8) ignores PATH.
func (a *app) adviseMountHelpers(dir, sbin string) {
	var missing []string
	for _, f := range a.CompatCommands {
		path, err := filepath.Abs(filepath.Join(dir, f.Name))
		if _, absent := os.Stat(filepath.Join(sbin, f.Name)); strings.HasPrefix(f.Name, "mount.") && absent != nil && err == nil {
			missing = append(missing, path)
		}
	}
	if len(missing) > 0 {
		fmt.Fprintf(a.Err, "mount(8) looks for helpers only in %s; to mount GFS2 with the cluster's checks, run: ln -s %s %[1]s/\n",
			sbin, strings.Join(missing, " "))
	}
}

// Installed returns the path of a command with the given name that another package has installed,
// or "" if there is none.
func Installed(name string) string {
	self, err := os.Executable()
	if err != nil {
		return ""
	}
	for _, d := range []string{"/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/bin", "/bin"} {
		path, err := filepath.EvalSymlinks(filepath.Join(d, name))
		if err != nil || filepath.Dir(path) == filepath.Dir(self) &&
			slices.Contains([]string{"clusteradm", "clusterd", "mkfs-gfs"}, filepath.Base(path)) {
			continue
		}
		if st, err := os.Stat(path); err == nil && st.Mode().IsRegular() && st.Mode()&0o111 != 0 {
			return path
		}
	}
	return ""
}
