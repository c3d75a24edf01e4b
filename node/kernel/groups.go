package kernel

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
)

// GroupsFile remembers in data_dir which shared volume groups are started on this machine.
const GroupsFile = "lvm.json"

// volumes finds those of started groups that device-mapper has active, and commands that change such a group: whoever has
// their locks by now writes to the same disks, whoever's they are.
func volumes(root, dataDir string) (out []string, err error) {
	started, err := lockd.ReadStarted(filepath.Join(dataDir, GroupsFile))
	if err != nil || len(started) == 0 {
		return nil, err
	}
	dirs := lockDirs(root)
	for _, g := range started {
		var names []string
		what := "the set of physical volumes and volume groups" // the entry without a name is the global lock
		if g.Name != "" {
			what = "shared group " + g.Name
			if names, err = activeIn(root, g); err != nil {
				return nil, err
			}
		}
		for _, name := range names {
			out = append(out, fmt.Sprintf("volume %s of shared group %s is active: vgchange -an %s", name, g.Name, g.Name))
		}
		for _, dir := range dirs {
			who, err := locks.Files{Dir: filepath.Join(root, dir)}.Changes(g.Name)
			if err != nil {
				return nil, err
			}
			if who != "" {
				out = append(out, who+" changes "+what+": wait until it has ended")
				break
			}
		}
	}
	return out, nil
}

// lockDirs are where commands have their lock files: where lvm.conf says, or did before somebody changed it. With one that
// cannot be read no command begins.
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

// ActiveIn names the volumes of a shared group that device-mapper has active on this machine.
func ActiveIn(g lockd.Started) ([]string, error) { return activeIn("/", g) }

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
		if g.UUID == "" { // device-mapper doubles the hyphens of a group's name
			ours = ours && strings.HasPrefix(name, strings.ReplaceAll(g.Name, "-", "--")+"-")
		}
		if ours {
			out = append(out, name)
		}
	}
	return out, nil
}
