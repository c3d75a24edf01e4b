package migration

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

const (
	// StoppedFile is the file in data_dir that lists the members which were named as stopped.
	// It lets the next start complete an interrupted migration.
	StoppedFile = "migration.stopped"
	// CopyDir is the directory in data_dir with a copy of the node's state from before the migration.
	CopyDir = "before-migration"
)

// copied lists the entries of data_dir that the migration changes. The keys are not among them, and a
// copy of them would outlast a rotation.
var copied = []string{"raft", "standing.json"}

// stoppedRecord is the content of StoppedFile.
type stoppedRecord struct {
	Nodes []string `json:"nodes"`
	// Control is the incarnation of the last control process that knew this file. If a later one has run, the
	// node has returned to its old release, and the names are outdated.
	Control uint64 `json:"control"`
}

// SaveStopped records the members that an operator has confirmed to be stopped. control is the incarnation
// of this control process.
func SaveStopped(dataDir string, nodes []string, control uint64) error {
	b, err := json.Marshal(stoppedRecord{Nodes: nodes, Control: control})
	if err == nil {
		err = durable.WriteFile(filepath.Join(dataDir, StoppedFile), append(b, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("record the stopped members: %w", err)
	}
	return nil
}

// loadStopped returns the names that still hold after the control process with the incarnation last.
func loadStopped(dataDir string, last uint64) ([]string, error) {
	path := filepath.Join(dataDir, StoppedFile)
	var r stoppedRecord
	b, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(b, &r)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the stopped members: %w\nnext: delete %s, and name them again", err, path)
	}
	if r.Control < last {
		return nil, nil
	}
	return r.Nodes, nil
}

// keepCopy copies the state in dataDir to CopyDir, which appears only when it is complete and durable.
// The state is not migrated yet, so it may replace the copy of an earlier attempt.
func keepCopy(dataDir string) (err error) {
	dir := filepath.Join(dataDir, CopyDir)
	partial := dir + ".partial"
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("copy the node's state to %s: %w", dir, err), os.RemoveAll(partial))
		}
	}()
	if err := errors.Join(os.RemoveAll(partial), os.Mkdir(partial, 0o700)); err != nil {
		return err
	}
	for _, name := range copied {
		from := filepath.Join(dataDir, name)
		if _, err := os.Stat(from); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := copyTree(from, filepath.Join(partial, name)); err != nil {
			return err
		}
	}
	// The earlier copy is renamed first, so that a crash never leaves a part of it under its name.
	earlier := dir + ".earlier"
	if err := errors.Join(durable.SyncDir(partial), os.RemoveAll(earlier)); err != nil {
		return err
	}
	if err := durable.Move(dir, earlier); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := durable.Move(partial, dir); err != nil {
		return err
	}
	return os.RemoveAll(earlier)
}

// copyTree copies a file or a directory and syncs the copy. It follows symbolic links.
func copyTree(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	info, err := in.Stat()
	if err != nil {
		return err
	}
	if !info.IsDir() {
		out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		_, err = io.Copy(out, in)
		return errors.Join(err, out.Sync(), out.Close())
	}
	names, err := in.Readdirnames(0)
	if err := errors.Join(err, os.Mkdir(to, 0o700)); err != nil {
		return err
	}
	for _, name := range names {
		if err := copyTree(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
	}
	return durable.SyncDir(to)
}
