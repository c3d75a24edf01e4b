package drill

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/scratch"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

const (
	recordVersion = 1
	recordSuffix  = ".json"
)

// record is the content of the file VOLUME.json, which is replaced atomically.
type record struct {
	Version int            `json:"version"`
	Volume  api.Scratch    `json:"volume"`
	Started time.Time      `json:"started"`
	Writer  scratch.Record `json:"writer"`
	Pauses  []Pause        `json:"pauses,omitempty"`
}

// DefaultDir returns the directory for the records of the current user.
func DefaultDir(env func(string) string) (string, error) {
	if d := env("XDG_STATE_HOME"); filepath.IsAbs(d) {
		return filepath.Join(d, "blockhouse", "drills"), nil
	}
	if home := env("HOME"); filepath.IsAbs(home) {
		return filepath.Join(home, ".local", "state", "blockhouse", "drills"), nil
	}
	return "", api.Errorf(api.CodeUsage, "add --dir DIRECTORY",
		"volume drill: cannot choose a directory for the record, because neither XDG_STATE_HOME nor HOME is set")
}

// createDir creates a directory and its missing parents, so that they survive a power loss.
func createDir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := createDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return durable.SyncDir(filepath.Dir(dir))
}

// Recorded returns the names of the volumes whose drills have a record in dir.
func Recorded(dir string) (names []string, _ error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list the records of drills: %w", err)
	}
	for _, e := range entries {
		if name, found := strings.CutSuffix(e.Name(), recordSuffix); found && strings.HasPrefix(name, "scratch-drill-") {
			names = append(names, name)
		}
	}
	return names, nil
}

// recordFile is the file of a record, which no other command uses until Close.
type recordFile struct {
	path string
	lock *os.File
}

func lockRecord(dir, volume string) (*recordFile, error) {
	base := filepath.Join(dir, volume)
	lock, err := filelock.Open(base+".lock", filelock.Exclusive)
	if errors.Is(err, filelock.ErrHeld) {
		return nil, api.Errorf(api.CodeConflict, "press Ctrl-C in the terminal of the other command",
			"volume drill: another command is using the drill of %s", volume)
	} else if err != nil {
		return nil, fmt.Errorf("lock the record of the drill: %w", err)
	}
	return &recordFile{path: base + recordSuffix, lock: lock}, nil
}

func (f *recordFile) read() (r record, _ error) {
	b, err := os.ReadFile(f.path)
	if err != nil {
		return r, fmt.Errorf("read the record of the drill: %w", err)
	}
	err = json.Unmarshal(b, &r)
	if err != nil || r.Version != recordVersion || r.Writer.Blocks == 0 || len(r.Volume.Portals) == 0 {
		return r, api.Errorf(api.CodeInternal, advice.Run("volume drill %s --discard", strings.TrimSuffix(filepath.Base(f.path), recordSuffix)),
			"volume drill: %s is damaged or from a later release, so the drill cannot be verified", f.path)
	}
	return r, nil
}

func (f *recordFile) write(r record) error {
	b, err := json.Marshal(r)
	if err == nil {
		err = durable.WriteFile(f.path, b, 0o600)
	}
	if err != nil {
		return fmt.Errorf("save the record of the drill: %w", err)
	}
	return nil
}

// remove removes the record, and what a power loss has left of its temporary files.
func (f *recordFile) remove() error {
	if err := os.Remove(f.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove the record of the drill: %w", err)
	}
	return durable.RemoveTemporary(f.path)
}

func (f *recordFile) close() {
	_ = os.Remove(f.lock.Name()) // filelock.Open notices the removal
	_ = f.lock.Close()
}
