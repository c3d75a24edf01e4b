package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Names that the demo uses.
const (
	cluster       = "demo"
	configFile    = "clusterd.toml"
	stateFile     = "demo.json"
	lockFile      = "lock"
	scratchVolume = "disk2" // for Write
)

var nodeNames = []string{"n1", "n2", "n3"}

// state is the content of demo.json: the chosen settings and the progress of Up.
type state struct {
	Version int          `json:"version"` // 1
	Phase   string       `json:"phase"`   // "starting", "up"
	Place   listenConfig `json:"place"`
	Created time.Time    `json:"created"`
	URL     string       `json:"url,omitempty"`     // of the LUN with the filesystem
	Scratch string       `json:"scratch,omitempty"` // URL of the LUN for Write
}

const (
	starting = "starting"
	up       = "up"
)

// load reads demo.json. It returns nil if the file does not exist.
func (d *Demo) load() (*state, error) {
	b, err := os.ReadFile(filepath.Join(d.Dir, stateFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the demo's state: %w", err)
	}
	var s state
	if err := json.Unmarshal(b, &s); err != nil || s.Version != 1 {
		// An interrupted write can leave a partial file. Down must still work, and it does not need
		// the content.
		return &state{Phase: starting}, nil
	}
	return &s, nil
}

func (d *Demo) save(s *state) error {
	s.Version = 1
	b, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return fmt.Errorf("write the demo's state: %w", err)
	}
	path := filepath.Join(d.Dir, stateFile)
	if err := durable.ReplaceVia(path+".new", path, append(b, '\n'), false); err != nil {
		return fmt.Errorf("write the demo's state: %w", err)
	}
	return nil
}

// lock prevents two commands from changing one demo concurrently. The lock file is deleted with the
// directory.
func (d *Demo) lock(ctx context.Context) (release func(), err error) {
	path := filepath.Join(d.Dir, lockFile)
	f, err := filelock.Open(path, filelock.Exclusive)
	if errors.Is(err, filelock.ErrHeld) {
		fmt.Fprintln(d.Err, "waiting for another demo command to finish")
		f, err = filelock.Await(ctx, path, filelock.Exclusive, 50*time.Millisecond)
	}
	_, notLink := os.Readlink(path) // a dangling link would be missing in every attempt
	switch {
	case errors.Is(err, fs.ErrNotExist) && notLink != nil:
		return nil, errGone
	case errors.Is(err, filelock.ErrHeld):
		return nil, api.Errorf(api.CodeTimeout, "repeat the command",
			"lock the demo in %s: another demo command holds the lock", d.Dir)
	case err != nil:
		return nil, fmt.Errorf("lock the demo: %w", err)
	}
	return func() { _ = f.Close() }, nil
}

var errGone = errors.New("the demo directory was removed")

// remove deletes the files that the demo created, and nothing else.
func (d *Demo) remove() error {
	for _, n := range nodeNames {
		if err := os.RemoveAll(d.node(n)); err != nil {
			return fmt.Errorf("remove the demo: %w", err)
		}
	}
	// Remove demo.json second to last, because it identifies the directory as a demo's.
	for _, f := range []string{serviceFile, serviceLog, stateFile + ".new", stateFile, lockFile} {
		if err := os.Remove(filepath.Join(d.Dir, f)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove the demo: %w", err)
		}
	}
	if err := os.Remove(d.Dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return api.Errorf(api.CodeConflict, advice.Shell("ls -A %s", d.Dir),
			"remove the demo: %s was kept because it contains files that the demo did not create", d.Dir)
	}
	return nil
}

func (d *Demo) node(name string) string    { return filepath.Join(d.Dir, name) }
func (d *Demo) socket(name string) string  { return filepath.Join(d.Dir, name, "run", "clusterd.sock") }
func (d *Demo) logFile(name string) string { return filepath.Join(d.Dir, name, "clusterd.log") }
