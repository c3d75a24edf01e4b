package disks

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/clvm/text"
)

// Search says where physical volumes are looked for.
type Search struct {
	// Named are the only ones, where there are any: block devices and files.
	Named []string
	// MayLack has Find leave out those of Named that are not there, like disks that are away; else it fails.
	MayLack bool
	// Conf is lvm.conf.
	Conf text.Section
	// File is LVM2's devices file; empty: there is none, and every disk is looked at.
	File string
	// Sys and Dev are /sys and /dev; tests have their own.
	Sys, Dev string
	// Medium gives what takes the writes to a device; nil: the device does.
	Medium func(path string) Medium
}

// Open opens a device that need not be one of those that Find lists.
func (s *Search) Open(path string, how How) (*Disk, error) {
	d, err := Open(path, how)
	if err == nil && s != nil && s.Medium != nil {
		d.medium = s.Medium(path)
	}
	return d, err
}

// Found is a device that may be a physical volume.
type Found struct {
	Path string
	// IDs limit it to these physical volumes (of the devices file); nil = any.
	IDs []string

	by *Search
}

// Open opens it.
func (f Found) Open(how How) (*Disk, error) { return f.by.Open(f.Path, how) }

// Find lists the devices to look at. What it leaves out is not opened: disks with
// partitions, paths and parts of others, and what lvm.conf's filters reject.
func (s *Search) Find() ([]Found, error) {
	if len(s.Named) > 0 {
		var out []Found
		for _, p := range s.Named {
			if _, err := os.Stat(p); err != nil {
				if s.MayLack {
					continue
				}
				return nil, fmt.Errorf("%w: leave it out of --devices or $BLOCKHOUSE_LVM_DEVICES", err)
			}
			if !slices.ContainsFunc(out, func(f Found) bool { return Same(f.Path, p) }) {
				out = append(out, Found{Path: p, by: s})
			}
		}
		return out, nil
	}
	accept, err := s.filters()
	if err != nil {
		return nil, err
	}
	ids, err := s.listed()
	if err != nil {
		return nil, err
	}
	names, err := os.ReadDir(filepath.Join(s.sys(), "class/block"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var out []Found
	for _, n := range names {
		path := filepath.Join(s.dev(), strings.ReplaceAll(n.Name(), "!", "/"))
		if unix.Access(path, unix.F_OK) != nil {
			continue // in a container: not a device of ours
		}
		if accept(path) && s.usable(n.Name(), names) {
			out = append(out, Found{path, ids, s})
		}
	}
	return out, nil
}

// Sees tells why a device would not be looked at as the physical volume with an ID, or nil.
func (s *Search) Sees(path, id string) error {
	found, err := s.Find()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(found, func(f Found) bool { return Same(f.Path, path) })
	switch {
	case i >= 0 && (found[i].IDs == nil || slices.Contains(found[i].IDs, id)):
		return nil
	case i >= 0:
		return fmt.Errorf("%w those in %s: after pvcreate, lvmdevices --adddev %s adds it; or name it with --devices",
			ErrUnseen, s.File, path)
	case len(s.Named) > 0:
		return fmt.Errorf("%w --devices or $BLOCKHOUSE_LVM_DEVICES: add it there", ErrUnseen)
	}
	return fmt.Errorf("%w the disks that lvm.conf's filters allow, or is in use: name it with --devices", ErrUnseen)
}

// ErrUnseen is a device that is not looked at.
var ErrUnseen = errors.New("it is not among")

// Same tells whether two paths lead to one device or file.
func Same(a, b string) bool {
	if a == b {
		return true
	}
	x, err := os.Stat(a)
	if err != nil {
		return false
	}
	y, err := os.Stat(b)
	return err == nil && os.SameFile(x, y)
}

func (s *Search) sys() string { return or(s.Sys, "/sys") }
func (s *Search) dev() string { return or(s.Dev, "/dev") }

func or(a, b string) string {
	if a == "" {
		return b
	}
	return a
}

// usable leaves out what is empty, has partitions, or belongs to another device. all are the
// names of the machine's devices.
func (s *Search) usable(name string, all []os.DirEntry) bool {
	dir := filepath.Join(s.sys(), "class/block", name)
	if size := sysfs(dir + "/size"); size == "" || size == "0" {
		return false
	}
	if slices.ContainsFunc(all, func(e os.DirEntry) bool { // sda1 is in the folder of sda
		part := e.Name()
		return len(part) > len(name) && part[:len(name)] == name &&
			unix.Access(dir+"/"+part+"/partition", unix.F_OK) == nil
	}) {
		return false
	}
	if s.mapped(name, "LVM-") {
		return false // a logical volume: what is in it is its user's
	}
	holders, _ := os.ReadDir(dir + "/holders")
	return !slices.ContainsFunc(holders, func(h fs.DirEntry) bool {
		return strings.HasPrefix(h.Name(), "md") || s.mapped(h.Name(), "mpath-")
	})
}

// mapped tells whether a device is device-mapper's, and of a kind.
func (s *Search) mapped(name, kind string) bool {
	return strings.HasPrefix(name, "dm-") &&
		strings.HasPrefix(sysfs(filepath.Join(s.sys(), "class/block", name, "dm/uuid")), kind)
}

// sysfs reads a short file. Machines have thousands of them: os.ReadFile takes three times the
// system calls.
func sysfs(path string) string {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	b := make([]byte, 256)
	n, err := unix.Read(fd, b)
	if errors.Join(err, unix.Close(fd)) != nil {
		return ""
	}
	return strings.TrimSpace(string(b[:n]))
}

// filters reads filter and global_filter. The first pattern that matches a name of the
// device decides; a device is left out if a name is rejected and none accepted.
func (s *Search) filters() (func(path string) bool, error) {
	type pattern struct {
		accept bool
		re     *regexp.Regexp
	}
	var all [][]pattern
	for _, key := range []string{"devices/global_filter", "devices/filter"} {
		v, _ := s.Conf.Get(key)
		if v.Kind == text.String {
			v.List = []text.Value{v}
		}
		var l []pattern
		for _, p := range v.List {
			if len(p.Str) < 3 || p.Str[0] != 'a' && p.Str[0] != 'r' {
				return nil, fmt.Errorf("lvm.conf: %s: %q is not a pattern such as \"a|^/dev/sd|\"", key, p.Str)
			}
			end := p.Str[1]
			if i := strings.IndexByte("([{", end); i >= 0 {
				end = ")]}"[i]
			}
			body, found := strings.CutSuffix(p.Str[2:], string(end))
			re, err := regexp.Compile(body)
			if !found || err != nil {
				return nil, fmt.Errorf("lvm.conf: %s: %q is not a pattern such as \"a|^/dev/sd|\"", key, p.Str)
			}
			l = append(l, pattern{p.Str[0] == 'a', re})
		}
		if len(l) > 0 {
			all = append(all, l)
		}
	}
	if len(all) == 0 {
		return func(string) bool { return true }, nil
	}
	links := s.links()
	return func(path string) bool {
		for _, l := range all {
			accepted, rejected := false, false
			for _, name := range append([]string{path}, links[path]...) {
				if i := slices.IndexFunc(l, func(p pattern) bool { return p.re.MatchString(name) }); i >= 0 {
					accepted, rejected = accepted || l[i].accept, rejected || !l[i].accept
				}
			}
			if rejected && !accepted {
				return false
			}
		}
		return true
	}, nil
}

// links are the other names of devices.
func (s *Search) links() map[string][]string {
	out := map[string][]string{}
	for _, pattern := range []string{"disk/*/*", "mapper/*"} {
		l, _ := filepath.Glob(filepath.Join(s.dev(), pattern))
		for _, link := range l {
			to, err := os.Readlink(link)
			if err != nil {
				continue
			}
			if !filepath.IsAbs(to) {
				to = filepath.Join(filepath.Dir(link), to)
			}
			out[to] = append(out[to], link)
		}
	}
	return out
}

// listed gives the physical volumes of the devices file, without dashes.
func (s *Search) listed() ([]string, error) {
	if s.File == "" {
		return nil, nil
	}
	b, err := os.ReadFile(s.File)
	if err != nil {
		return nil, err
	}
	ids := []string{} // an empty file allows none
	for l := range strings.Lines(string(b)) {
		for _, w := range strings.Fields(l) {
			if id, ok := strings.CutPrefix(w, "PVID="); ok && id != "" && id != "." && !strings.HasPrefix(l, "#") {
				ids = append(ids, strings.ReplaceAll(id, "-", ""))
			}
		}
	}
	return ids, nil
}
