// Package backup saves volume group metadata to files, with the same directories and file names as
// LVM2. It keeps the latest version of each group, and an archive of the version that preceded each
// change. The disks are authoritative. The files exist so that an administrator can recover lost
// metadata.
package backup

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/lvmconf"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/text"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
)

// Files configures where backups are stored and how long they are kept.
type Files struct {
	// Dir holds the latest backup of each group. If it is empty, no backups are written.
	Dir string
	// Archive holds one file per change. If it is empty, nothing is archived.
	Archive string
	// Keep is the minimum number of archive files retained per group. All files younger than Age
	// are retained too.
	Keep int
	Age  time.Duration
}

// FromConf returns the backup settings of lvm.conf. systemDir is the directory that contains
// lvm.conf.
func FromConf(conf text.Section, systemDir string) *Files {
	f := &Files{Keep: 10, Age: 30 * 24 * time.Hour}
	folder := func(key string) string {
		if !conf.Bool("backup/"+key, true) {
			return ""
		}
		if v, _ := conf.Get("backup/" + key + "_dir"); v.Str != "" {
			return v.Str
		}
		return filepath.Join(systemDir, key)
	}
	f.Dir, f.Archive = folder("backup"), folder("archive")
	if v, set := conf.Get("backup/retain_min"); set {
		f.Keep = int(v.Int)
	}
	if v, set := conf.Get("backup/retain_days"); set {
		f.Age = time.Duration(v.Int) * 24 * time.Hour
	}
	return f
}

// Path returns the path of a group's latest backup.
func (f *Files) Path(group string) string { return filepath.Join(f.Dir, group) }

// After saves the version that a change has committed.
func (f *Files) After(g *meta.Group, o meta.Origin) error {
	if f.Dir == "" {
		return nil
	}
	if err := put(f.Dir, g.Name, f.Path(g.Name), g.Backup(o), true); err != nil {
		return err
	}
	return durable.SyncDir(f.Dir)
}

// put writes a temporary file in dir and renames it to path when it is complete. The temporary name
// is not a valid group name. It is the same on every call, so the next call replaces a file left by
// a killed process. The caller holds the group's lock.
func put(dir, group, path string, b []byte, sync bool) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return durable.ReplaceVia(filepath.Join(dir, group+"~"), path, b, sync)
}

// Forget removes the latest backup of a group whose name is no longer in use.
func (f *Files) Forget(group string) error {
	if f.Dir == "" {
		return nil
	}
	if err := os.Remove(f.Path(group)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// archived matches the names of archive files: GROUP_NUMBER-RANDOM.vg.
var archived = regexp.MustCompile(`^(.+)_(\d+)-\d+\.vg$`)

type old struct {
	number int
	path   string
}

// archive returns the archive files of a group, oldest first.
func (f *Files) archive(group string) (out []old, err error) {
	l, err := os.ReadDir(f.Archive)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, e := range l {
		m := archived.FindStringSubmatch(e.Name())
		if m == nil || m[1] != group {
			continue
		}
		if n, err := strconv.Atoi(m[2]); err == nil {
			out = append(out, old{n, filepath.Join(f.Archive, e.Name())})
		}
	}
	slices.SortFunc(out, func(a, b old) int { return cmp.Compare(a.number, b.number) })
	return out, nil
}

// Before archives the version that a change is about to replace, and removes expired archive files.
func (f *Files) Before(g *meta.Group, o meta.Origin) error {
	if f.Archive == "" {
		return nil
	}
	l, err := f.archive(g.Name)
	if err != nil {
		return err
	}
	next := 0
	if len(l) > 0 {
		next = l[len(l)-1].number + 1
	}
	name := filepath.Join(f.Archive, fmt.Sprintf("%s_%05d-%d.vg", g.Name, next, rand.Uint32()))
	// The file is not flushed, because after a power failure the disks hold either this version or
	// the next one.
	if err := put(f.Archive, g.Name, name, g.Backup(o), false); err != nil {
		return err
	}
	return f.prune(l, o.Time)
}

func (f *Files) prune(l []old, now time.Time) error {
	var errs []error
	// The file that was just written is not in l. It counts toward Keep, and always stays.
	for i := range len(l) + 1 - max(f.Keep, 1) {
		st, err := os.Stat(l[i].path)
		if err == nil && now.Sub(st.ModTime()) > f.Age {
			err = os.Remove(l[i].path)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// Saved describes a backup file, with the description and time recorded in it.
type Saved struct {
	Path, Description string
	Time              time.Time
}

// List returns the files of a group: its archive files, oldest first, followed by its latest
// backup.
func (f *Files) List(group string) ([]Saved, error) {
	var paths []string
	if f.Archive != "" {
		l, err := f.archive(group)
		if err != nil {
			return nil, err
		}
		for _, o := range l {
			paths = append(paths, o.path)
		}
	}
	if f.Dir != "" {
		paths = append(paths, f.Path(group))
	}
	var out []Saved
	for _, p := range paths {
		s, err := Describe(p)
		switch {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return nil, err
		default:
			out = append(out, s)
		}
	}
	return out, nil
}

// MaxFile is the size limit of a backup in bytes. It is enough for about 100,000 volumes.
const MaxFile = 64 << 20

func parse(path string) (text.Section, error) {
	content, err := textfile.ReadFile(path, MaxFile)
	if err != nil {
		return nil, err
	}
	return lvmconf.Parse(path, content)
}

// Read returns the group in a backup that Blockhouse or lvm2 has written.
func Read(path string) (*meta.Group, error) {
	tree, err := parse(path)
	if err != nil {
		return nil, err
	}
	g, err := meta.Decode(tree)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return g, nil
}

// Describe returns the description and creation time recorded in a backup file.
func Describe(path string) (Saved, error) {
	conf, err := parse(path)
	if err != nil {
		return Saved{}, err
	}
	what, _ := conf.Get("description")
	when, _ := conf.Get("creation_time")
	return Saved{path, strings.TrimSpace(what.Str), time.Unix(when.Int, 0)}, nil
}
