package storage

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/google/uuid"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// This file moves a replica into a directory of its own, and permits a new replica in its place
// (SAFETY §1.49). The description is written first and moved last, so a crash never separates the files.

const (
	setAsideDir    = ipc.SetAsideDir
	setAsideSuffix = ".aside"
)

// setAsideFiles returns the names of the files in the directory of a set-aside replica.
func (f volumeFiles) setAsideFiles(id string) volumeFiles {
	return volumeFiles{dir: filepath.Join(f.dir, setAsideDir, id), runDir: f.runDir}
}

// descriptionPath returns the path of the ipc.SetAside in the directory of a set-aside replica.
func (f volumeFiles) descriptionPath() string { return filepath.Join(f.dir, "set-aside.json") }

// rebuildMarkPath returns the path of the file that allows the worker to create a replica that the
// record lists as existing.
func (f volumeFiles) rebuildMarkPath(uuid string) string { return f.path(uuid, ".rebuild") }

// setAside moves the closed replica on node out of its volume.
func (sa *setAsideStore) setAside(rec *fsmstorage.Volume, node, reason string) error {
	id, files := rec.Config.UUID, sa.files()
	s := ipc.SetAside{ID: uuid.NewString(), Volume: id, Name: rec.Name, BlockSize: rec.Config.BlockSize,
		Time: sa.clock.Wall().UTC(), Reason: reason, Rebuild: slices.Contains(rec.Config.Members(), node)}
	var st unix.Stat_t
	if err := unix.Stat(files.storePath(id), &st); err != nil {
		return fmt.Errorf("set aside %s: %w", files.storePath(id), err)
	}
	s.Size, s.Used = st.Size-st.Size%int64(s.BlockSize), st.Blocks*512 // the volume may have another size by now
	if known, err := meta.Peek(files.replicaPath(id), id); err == nil && known.UUID != "" {
		s.Size, s.Partial = known.Size, known.Other(node) != nil
	}
	if _, err := files.readLabel(id); err != nil {
		sa.writeLabel(node, rec)
	}
	b, err := json.Marshal(s)
	if err == nil {
		err = durable.WriteFile(files.path(id, setAsideSuffix), b, 0o600)
	}
	if err != nil {
		return fmt.Errorf("set aside the replica, which may have writes that no other replica has: %w", err)
	}
	return sa.finishSetAside(id)
}

// finishSetAside completes the move of a volume's replica, if one was started.
func (sa *setAsideStore) finishSetAside(id string) error {
	files := sa.files()
	pending := files.path(id, setAsideSuffix)
	s, err := readDescription(pending)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = sa.moveAside(s, pending)
	}
	if err != nil {
		return fmt.Errorf("set aside the replica, which may have writes that no other replica has: %w", err)
	}
	sa.update(func(all map[string]ipc.SetAside) { all[s.ID] = s })
	sa.log.Warn("replica set aside", zap.String("volume", s.Name), zap.String("id", s.ID), zap.String("reason", s.Reason))
	sa.event("replica.set-aside", fmt.Sprintf("the replica of volume %s on %s was set aside as %s after %s", s.Name, sa.cfg.Name,
		s.ID, s.Reason), map[string]any{"volume": s.Name, "node": sa.cfg.Name, "uuid": s.ID})
	return nil
}

func (sa *setAsideStore) moveAside(s ipc.SetAside, pending string) error {
	from := sa.files()
	to := from.setAsideFiles(s.ID)
	if err := os.MkdirAll(to.dir, 0o700); err != nil {
		return err
	}
	if err := errors.Join(durable.SyncDir(filepath.Dir(to.dir)), durable.SyncDir(from.dir)); err != nil {
		return err
	}
	sa.keys.files.Lock()
	err := moveFiles(from.replicaFiles(s.Volume), to.replicaFiles(s.Volume))
	sa.keys.files.Unlock()
	if err == nil && s.Rebuild {
		err = durable.WriteFile(from.rebuildMarkPath(s.Volume), nil, 0o600)
	}
	if err != nil {
		return err
	}
	if err := os.Remove(from.markerPath(s.Volume)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return moveFiles([]string{pending}, []string{to.descriptionPath()})
}

// moveFiles durably renames each path in from that exists to the path with the same index in to. The
// paths of each list are in one directory. It never replaces a file.
func moveFiles(from, to []string) error {
	for i := range from {
		if !isMissing(to[i]) {
			continue
		}
		//nolint:forbidigo // one sync below covers all files, including those that an interrupted call has moved
		if err := os.Rename(from[i], to[i]); err != nil && !isMissing(from[i]) {
			return err
		}
	}
	return errors.Join(durable.SyncDir(filepath.Dir(to[0])), durable.SyncDir(filepath.Dir(from[0])))
}

func readDescription(path string) (s ipc.SetAside, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return s, err
	}
	if err := errors.Join(json.Unmarshal(b, &s), uuid.Validate(s.ID), uuid.Validate(s.Volume)); err != nil {
		return s, fmt.Errorf("read %s: %w", path, err)
	}
	return s, nil
}

// recordForLayers returns the record with which the layers of the replica on node are opened. If the
// previous replica was set aside, it is a copy in which the node has not created its replica yet.
func (sa *setAsideStore) recordForLayers(rec *fsmstorage.Volume, node string) (*fsmstorage.Volume, error) {
	if _, err := os.Lstat(sa.files().rebuildMarkPath(rec.Config.UUID)); err != nil {
		return rec, nil //nolint:nilerr // only the mark allows the creation
	}
	for _, s := range sa.list() {
		if s.Volume != rec.Config.UUID {
			continue
		}
		if min(s.Used, rec.Config.Size) > sa.freeSpace() {
			return nil, fmt.Errorf("the rebuild is waiting for %d MiB of free space in %s, because the previous replica was set aside; "+
				"free some space, or erase that replica: %s", (s.Used+1<<20-1)>>20, sa.files().dir,
				advice.Run("volume discard %s", s.ID))
		}
	}
	fresh := rec.Clone()
	fresh.Copies = slices.DeleteFunc(fresh.Copies, func(n string) bool { return n == node })
	return &fresh, nil
}
