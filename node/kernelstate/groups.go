package kernelstate

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/lvmconf"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// GroupsFile is the file in data_dir that records which shared volume groups are started on this
// node.
const GroupsFile = "lvm.json"

// sharedVolumeUses lists the logical volumes of started shared groups that are active in
// device-mapper, and the running commands that modify such a group. Both are unsafe regardless of
// who serves the disks, because the node that now holds their locks writes to the same disks.
func sharedVolumeUses(root, dataDir string) (out []string, err error) {
	started, err := lockd.ReadStarted(filepath.Join(dataDir, GroupsFile))
	if err != nil || len(started) == 0 {
		return nil, err
	}
	dirs := lockDirs(root)
	for _, g := range started {
		var names []string
		what := "the set of physical volumes and volume groups" // the entry without a name is the global lock
		if g.Name != "" {
			what = "shared volume group " + g.Name
			if names, err = activeIn(root, g); err != nil {
				return nil, err
			}
		}
		for _, name := range names {
			out = append(out, fmt.Sprintf("logical volume %s of shared volume group %s is active: run %s",
				name, g.Name, advice.Shell("vgchange -an %s", g.Name)))
		}
		for _, dir := range dirs {
			who, err := locks.Files{Dir: filepath.Join(root, dir)}.Changes(g.Name)
			if err != nil {
				return nil, err
			}
			if who != "" {
				out = append(out, who+" is changing "+what+": wait until it has finished")
				break
			}
		}
	}
	return out, nil
}

// lockDirs returns the directories in which LVM commands may have lock files. These are the
// directory in lvm.conf and the default, which commands may have used before lvm.conf was changed.
// If lvm.conf is unreadable, no command can start, so only the default is returned.
func lockDirs(root string) []string {
	l := groups.FromEnv(os.Getenv)
	l.SystemDir = filepath.Join(root, cmp.Or(l.SystemDir, groups.DefaultSystemDir))
	if h, _, err := l.Host(); err == nil {
		if f, ok := h.Locker.(locks.Files); ok && f.Dir != "" {
			return []string{f.Dir, locks.DefaultDir}
		}
	}
	return []string{locks.DefaultDir}
}

// ActiveIn returns the logical volumes of a shared group that are active in device-mapper on this
// node.
func ActiveIn(g lockd.Started) ([]string, error) { return activeIn("/", g) }

// StartedGroups returns the shared volume groups whose lockspaces clusterd starts on this host.
func StartedGroups(dataDir string) ([]lockd.Started, error) {
	all, err := lockd.ReadStarted(filepath.Join(dataDir, GroupsFile))
	return slices.DeleteFunc(all, func(g lockd.Started) bool { return g.Name == "" }), err
}

func activeIn(root string, g lockd.Started) (out []string, err error) {
	maps, err := filepath.Glob(filepath.Join(root, "sys/block/dm-*"))
	if err != nil {
		return nil, err
	}
	read := func(dir, name string) (string, error) {
		b, err := os.ReadFile(filepath.Join(dir, "dm", name))
		if errors.Is(err, fs.ErrNotExist) {
			return "", nil // deactivated meanwhile
		}
		return strings.TrimSpace(string(b)), err
	}
	for _, dir := range maps {
		uuid, err := read(dir, "uuid")
		if err != nil {
			return nil, err
		}
		name, err := read(dir, "name")
		if err != nil {
			return nil, err
		}
		ours := strings.HasPrefix(uuid, "LVM-"+strings.ReplaceAll(g.UUID, "-", ""))
		if g.UUID == "" { // device-mapper doubles the hyphens in a group's name
			ours = ours && strings.HasPrefix(name, strings.ReplaceAll(g.Name, "-", "--")+"-")
		}
		if ours {
			out = append(out, name)
		}
	}
	return out, nil
}

// LVMLocksEnabled reports whether lvm.conf enables clusterd's locks. It returns false if the file cannot be read.
func LVMLocksEnabled() bool {
	b, err := textfile.ReadFile(filepath.Join(lockd.Dir(os.Getenv), lockd.ConfName), lvmconf.MaxFile)
	return err == nil && lockd.On(string(b))
}
