package tool

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// margsFile holds the mount arguments for the next mount on this host.
const margsFile = "gfs_margs"

// SaveMargs saves arguments for the next mount. An empty text removes the saved arguments.
func SaveMargs(dir, text string) error {
	path := filepath.Join(dir, margsFile)
	if text == "" {
		if err := os.Remove(path); !errors.Is(err, os.ErrNotExist) {
			return err
		}
		return nil
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return durable.Replace(path, []byte(text+"\n"), 0o600)
}

// TakeMargs atomically claims the saved arguments, so that only one of two concurrent mounts gets
// them. If the mount fails, done(false) restores them for the next mount.
func TakeMargs(dir string) (text string, done func(mounted bool) error, err error) {
	path := filepath.Join(dir, margsFile)
	nothing := func(bool) error { return nil }
	f, err := os.CreateTemp(dir, margsFile+".taken")
	if errors.Is(err, os.ErrNotExist) {
		return "", nothing, nil // no directory, so no arguments
	}
	if err != nil {
		return "", nothing, err
	}
	mine := f.Name()
	if err := f.Close(); err != nil {
		return "", nothing, err
	}
	if err := durable.Move(path, mine); err != nil {
		rm := os.Remove(mine)
		if errors.Is(err, os.ErrNotExist) {
			return "", nothing, rm
		}
		return "", nothing, errors.Join(err, rm)
	}
	b, err := os.ReadFile(mine)
	return strings.TrimSpace(string(b)), func(mounted bool) error {
		if !mounted {
			// Restore the arguments, unless newer ones were saved in the meantime.
			if err := os.Link(mine, path); err != nil && !errors.Is(err, os.ErrExist) {
				return err
			}
		}
		return os.Remove(mine)
	}, err
}
