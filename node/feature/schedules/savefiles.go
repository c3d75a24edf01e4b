package schedules

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// saveFiles manages the files that one schedule has written on this node. It lists them with their
// checksums, and deletes a file only if the file is listed and still has that checksum.
type saveFiles struct {
	list    string // path of the list, a JSON array of savedFile with the oldest first
	dir     string
	cluster string // UUID
}

// savedFile is an entry of the list.
type savedFile struct {
	Cluster string `json:"cluster"`
	Run     string `json:"run"`
	Path    string `json:"path"`
	Size    int64  `json:"size"`
	SHA256  string `json:"sha256"`
}

func checksum(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:])
}

// intact reports whether the file still has the content that was written.
func (f savedFile) intact() bool {
	if info, err := os.Lstat(f.Path); err != nil || !info.Mode().IsRegular() || info.Size() != f.Size {
		return false
	}
	b, err := os.ReadFile(f.Path)
	return err == nil && checksum(b) == f.SHA256
}

// add writes the file of a run unless it exists already, and returns its path. It then deletes all
// but the newest keep files. encode returns the name and the content of a new file.
func (s saveFiles) add(run string, keep int, encode func() (name string, content []byte, err error)) (string, error) {
	files, err := s.load()
	if err != nil {
		return "", err
	}
	if n := len(files) - 1; n >= 0 && files[n].Run == run && files[n].intact() {
		// The process may have been killed before it synced the directory.
		if err := durable.SyncDir(s.dir); err != nil {
			return "", fmt.Errorf("sync %s: %w", s.dir, err)
		}
		return files[n].Path, s.prune(files, keep)
	}

	name, content, err := encode()
	if err != nil {
		return "", err
	}
	f := savedFile{Cluster: s.cluster, Run: run, Path: filepath.Join(s.dir, name), Size: int64(len(content)),
		SHA256: checksum(content)}
	if _, err := os.Lstat(f.Path); err == nil {
		return "", fmt.Errorf("write %s: %w", f.Path, fs.ErrExist)
	}
	// The file is listed first, so that a crash cannot leave a file that is never deleted.
	files = append(files, f)
	if err := s.store(files); err != nil {
		return "", err
	}
	if err := durable.WriteFile(f.Path, content, 0o600); err != nil {
		return "", err
	}
	return f.Path, s.prune(files, keep)
}

// prune deletes all but the newest keep files. Files that were lost, damaged or replaced neither count
// nor are deleted, and the same applies to those of another cluster or of an earlier directory. prune
// also deletes the temporary file of a save that a crash has interrupted.
func (s saveFiles) prune(files []savedFile, keep int) error {
	var kept []savedFile
	var failed error
	for _, f := range slices.Backward(files) {
		if f.Cluster != s.cluster || filepath.Dir(f.Path) != s.dir {
			continue
		}
		if !f.intact() {
			if err := durable.RemoveTemporary(f.Path); err != nil {
				failed = fmt.Errorf("the new save was written, but the remains of an interrupted save cannot be deleted: %w", err)
			}
			continue
		}
		if len(kept) >= keep {
			err := os.Remove(f.Path)
			if err == nil {
				continue
			}
			failed = fmt.Errorf("the new save was written, but an old save cannot be deleted: %w", err)
		}
		kept = append(kept, f)
	}
	slices.Reverse(kept)
	return errors.Join(failed, durable.SyncDir(s.dir), s.store(kept))
}

// load returns the list. A list that is missing or damaged counts as empty, which only leaves old
// files undeleted.
func (s saveFiles) load() (files []savedFile, err error) {
	b, err := os.ReadFile(s.list)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the list of saves: %w", err)
	}
	if json.Unmarshal(b, &files) != nil {
		files = nil
	}
	return files, nil
}

func (s saveFiles) store(files []savedFile) error {
	b, err := json.Marshal(files)
	if err == nil {
		err = os.MkdirAll(filepath.Dir(s.list), 0o700)
	}
	if err != nil {
		return fmt.Errorf("write the list of saves: %w", err)
	}
	return durable.WriteFile(s.list, b, 0o600)
}
