package reset

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumekey"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// replica is the set of files that a volume has in the volume directory, or a set-aside replica.
type replica struct {
	id       string // id is the UUID of the volume, or the ID of a set-aside replica.
	volume   string // volume is the UUID with which the names of the files begin.
	dir      string
	files    []string
	label    storage.Label // label is empty if its file cannot be read.
	setAside bool
}

// String returns the name of the replica's volume, or else the replica's ID.
func (r *replica) String() string { return cmp.Or(printable.Text(r.label.Name), r.id) }

// erase removes the replica's files. The key follows the data, as in the storage worker, and the label
// goes last, so that the name still works after an interruption.
func (r *replica) erase() error {
	key, label := volumekey.File{Dir: r.dir, Volume: r.volume}, filepath.Join(r.dir, r.volume+storage.LabelSuffix)
	for _, name := range r.files {
		if path := filepath.Join(r.dir, name); path != label && !slices.Contains(key.Paths(), path) {
			if err := os.RemoveAll(path); err != nil {
				return err
			}
		}
	}
	if err := durable.SyncDir(r.dir); err != nil {
		return err
	}
	if err := key.Destroy(); err != nil {
		return err
	}
	last := label
	if r.setAside {
		last = r.dir
	}
	if err := os.RemoveAll(last); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(last))
}

type replicaList []*replica

// String returns the sorted names of the replicas. A name that several replicas share gets the ID.
func (l replicaList) String() string {
	count := map[string]int{}
	for _, r := range l {
		count[r.String()]++
	}
	var names []string
	for _, r := range l {
		if count[r.String()] > 1 {
			names = append(names, fmt.Sprintf("%s (%s)", r, r.id))
		} else {
			names = append(names, r.String())
		}
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}

// inventory is the content of a volume directory.
type inventory struct {
	path     string
	replicas replicaList
	others   []string // others lists the entries that belong to no replica.
	// hidden is the reason why the node may have replicas that the directory does not show, or nil.
	hidden error
}

type volumeDir struct{ volumedir.Dir }

func volumeDirOf(cfg *config.Config) volumeDir {
	return volumeDir{volumedir.Dir{Path: cfg.VolumeDir(), DataDir: cfg.DataDir}}
}

func (d volumeDir) list() (found inventory, err error) {
	found.path = d.Path
	if found.replicas, found.others, err = replicasIn(d.Path); err != nil {
		return found, err
	}
	found.others = slices.DeleteFunc(found.others, func(name string) bool {
		return name == ipc.SetAsideDir || name == "lost+found" || volumedir.IsOwnFile(name)
	})
	parent := filepath.Join(d.Path, ipc.SetAsideDir)
	entries, err := readDir(parent)
	if err != nil {
		return found, err
	}
	for _, e := range entries {
		if !e.IsDir() || uuid.Validate(e.Name()) != nil {
			found.others = append(found.others, filepath.Join(ipc.SetAsideDir, e.Name()))
			continue
		}
		r := &replica{volume: e.Name(), dir: filepath.Join(parent, e.Name())}
		inside, _, err := replicasIn(r.dir)
		if err != nil {
			return found, err
		}
		if len(inside) > 0 {
			r = inside[0]
		}
		r.id, r.setAside = e.Name(), true
		found.replicas = append(found.replicas, r)
	}
	if found.hidden = d.Check(); found.hidden == nil && d.Previous() != "" {
		found.hidden = fmt.Errorf("storage.dir was %s before", d.Previous())
	}
	return found, nil
}

// readDir is like os.ReadDir, but a missing directory is empty.
func readDir(dir string) ([]fs.DirEntry, error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("reset: %w", err)
	}
	return entries, nil
}

// replicasIn groups the entries of a directory by the UUID before their first dot.
func replicasIn(dir string) (all replicaList, others []string, err error) {
	entries, err := readDir(dir)
	for _, e := range entries { // sorted, so the files of a replica are adjacent
		id, _, dotted := strings.Cut(e.Name(), ".")
		if parsed, err := uuid.Parse(id); !dotted || err != nil || parsed.String() != id {
			others = append(others, e.Name())
			continue
		}
		if len(all) == 0 || all[len(all)-1].id != id {
			r := &replica{id: id, volume: id, dir: dir}
			if b, err := os.ReadFile(filepath.Join(dir, id+storage.LabelSuffix)); err == nil && json.Unmarshal(b, &r.label) != nil {
				r.label = storage.Label{}
			}
			all = append(all, r)
		}
		r := all[len(all)-1]
		r.files = append(r.files, e.Name())
	}
	return all, others, err
}

// selectNamed returns the replicas that have the given names or IDs, and the names that match none. Such
// names are no error, so that one command line serves all machines of a cluster.
func (found *inventory) selectNamed(names []string) (named replicaList, unknown []string, err error) {
	index := map[string]replicaList{}
	for _, r := range found.replicas {
		index[r.id] = append(index[r.id], r)
		if r.label.Name != "" && r.label.Name != r.id {
			index[r.label.Name] = append(index[r.label.Name], r)
		}
	}
	chosen := map[string]*replica{}
	for _, name := range names {
		switch matches := index[strings.TrimSpace(name)]; len(matches) {
		case 0:
			unknown = append(unknown, name)
		case 1:
			chosen[matches[0].id] = matches[0]
		default:
			return nil, nil, refusal("name the replicas that you want to erase by their UUIDs",
				"reset: this machine has several replicas named %q: %s", name, matches)
		}
	}
	for _, r := range found.replicas {
		switch source := r.label.Source; {
		case chosen[r.id] != nil:
			named = append(named, r)
		case source != nil && chosen[source.Volume] != nil:
			return nil, nil, refusal("erase both replicas, or keep both",
				"reset: cannot erase %s, because its clone %s may still read from it", chosen[source.Volume], r)
		}
	}
	return named, unknown, nil
}

// whyStateStays returns a line about the data that may still need the cluster's keys, or "".
func (found *inventory) whyStateStays() string {
	switch {
	case len(found.replicas) > 0:
		return fmt.Sprintf("kept the replicas of %s in %s", found.replicas, found.path)
	case found.hidden != nil:
		return fmt.Sprintf("this machine may have replicas that are not visible now: %v", found.hidden)
	case len(found.others) > 0:
		return fmt.Sprintf("kept these files in %s, which may be copies of replicas: %s", found.path,
			printable.Text(strings.Join(found.others, ", ")))
	}
	return ""
}
