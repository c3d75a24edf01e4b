package hostdisk

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/mountinfo"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// A new mount namespace gets a copy of every mount, and a filesystem stays mounted until its last
// copy is gone. An unmount propagates to a copy if the copy's parent mount is a peer or a slave of
// the original's parent (mount_namespaces(7)), as in a systemd service with PrivateTmp.

// procfs is the directory on which the proc filesystem is mounted.
type procfs string

// mountView is the mount table that one process sees.
type mountView struct {
	pid    string
	mounts []*mountinfo.Info
}

// checkOtherNamespaces returns an error if another mount namespace would keep the device dev mounted
// after this process has unmounted dir.
func (p procfs) checkOtherNamespaces(dev, dir string) error {
	own, pids := p.view("self"), p.processes()
	i := slices.IndexFunc(own.mounts, func(m *mountinfo.Info) bool { return m.Mountpoint == dir && mountedNumber(m) == dev })
	if i < 0 {
		return nil
	}
	views := p.otherViews(pids)
	origin, place := own.attachment(own.mounts[i])
	receivers := receivingGroups(origin, append(views, own))
	copies := map[int]bool{}
	for _, v := range views {
		for _, m := range v.mounts {
			if mountedNumber(m) != dev {
				continue
			}
			copies[m.ID] = true
			parent, at := v.attachment(m)
			if origin == nil || parent == nil {
				continue // a chroot hides the parent, so only the unmount can show whether it propagates
			}
			if at != place || !receives(parent, receivers) || v.hasSubmount(m) {
				return api.Errorf(api.CodeConflict, "stop that process, or run nsenter -m -t "+v.pid+" "+
					advice.Shell("umount -R %s", m.Mountpoint),
					"the filesystem is also mounted on %s in the mount namespace of %s", m.Mountpoint, p.describe(v.pid))
			}
		}
	}
	if len(copies) == 0 {
		return nil
	}
	for _, pid := range pids {
		if mounttable.Uses(p.path(pid, ""), dev, func(id int) bool { return copies[id] }) {
			return api.Errorf(api.CodeConflict, "stop that process", "%s is in use by %s", dir, p.describe(pid))
		}
	}
	return nil
}

// mountedInOtherNamespace reports whether a process in another mount namespace has a mount of the device dev.
func (p procfs) mountedInOtherNamespace(dev string) bool {
	return slices.ContainsFunc(p.otherViews(p.processes()), func(v mountView) bool {
		return slices.ContainsFunc(v.mounts, func(m *mountinfo.Info) bool { return mountedNumber(m) == dev })
	})
}

func (p procfs) path(pid, name string) string { return filepath.Join(string(p), pid, name) }

func (p procfs) describe(pid string) string {
	return fmt.Sprintf("%s (pid %s)", readTrimmed(p.path(pid, "comm")), pid)
}

func (p procfs) processes() (pids []string) {
	entries, _ := os.ReadDir(string(p)) // the unmount still fails if a user is overlooked
	for _, e := range entries {
		if _, err := strconv.Atoi(e.Name()); err == nil {
			pids = append(pids, e.Name())
		}
	}
	return pids
}

func (p procfs) view(pid string) mountView {
	return mountView{pid, mounttable.Parse(readTrimmed(p.path(pid, "mountinfo")), nil)}
}

// otherViews returns one view for each root directory in each mount namespace other than the caller's.
func (p procfs) otherViews(pids []string) (views []mountView) {
	own, _ := os.Readlink(p.path("self", "ns/mnt"))
	seen := map[[2]string]bool{}
	for _, pid := range pids {
		namespace, err := os.Readlink(p.path(pid, "ns/mnt"))
		if err != nil || namespace == own {
			continue
		}
		root, _ := os.Readlink(p.path(pid, "root")) // the view of a process that has exited is empty
		if key := [2]string{namespace, root}; !seen[key] {
			v := p.view(pid)
			views, seen[key] = append(views, v), len(v.mounts) > 0
		}
	}
	return views
}

// attachment returns the parent of m, and the path of m's mount point within the parent's filesystem.
// It returns nil if the view does not include the parent.
func (v mountView) attachment(m *mountinfo.Info) (*mountinfo.Info, string) {
	for _, parent := range v.mounts {
		if parent.ID == m.Parent {
			return parent, filepath.Join(parent.Root, strings.TrimPrefix(m.Mountpoint, parent.Mountpoint))
		}
	}
	return nil, ""
}

func (v mountView) hasSubmount(m *mountinfo.Info) bool {
	return slices.ContainsFunc(v.mounts, func(child *mountinfo.Info) bool { return child.Parent == m.ID })
}

// peerGroup returns the peer group of a shared mount, or "".
func peerGroup(m *mountinfo.Info) string {
	for field := range strings.FieldsSeq(m.Optional) {
		if group, ok := strings.CutPrefix(field, "shared:"); ok {
			return group
		}
	}
	return ""
}

// receives reports whether m is a member or a slave of one of the peer groups.
func receives(m *mountinfo.Info, groups map[string]bool) bool {
	return slices.ContainsFunc(strings.Fields(m.Optional), func(field string) bool {
		_, group, _ := strings.Cut(field, ":") // shared, master or propagate_from
		return groups[group]
	})
}

// receivingGroups returns the peer groups to which an unmount below origin propagates.
func receivingGroups(origin *mountinfo.Info, views []mountView) map[string]bool {
	if origin == nil || peerGroup(origin) == "" {
		return nil
	}
	groups := map[string]bool{peerGroup(origin): true}
	for known := 0; known < len(groups); {
		known = len(groups)
		for _, v := range views {
			for _, m := range v.mounts {
				if group := peerGroup(m); group != "" && receives(m, groups) {
					groups[group] = true
				}
			}
		}
	}
	return groups
}
