package volumedir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// LVSuffix ends the name of the file that records the UUID of a volume's logical volume in a local
// volume group.
const LVSuffix = ".lv"

// RecordedLV returns the UUID of the logical volume from which this node has served a volume, or ""
// if none is recorded. dir is the volume directory, or its Link.
func RecordedLV(dir, volume string) (string, error) {
	b, err := os.ReadFile(filepath.Join(dir, volume+LVSuffix))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return strings.TrimSpace(string(b)), err
}

// Link returns the path of a symbolic link to the volume directory. The LVM commands use it, because
// they know only the node's run directory.
func Link(runDir string) string { return filepath.Join(runDir, "volume-dir") }

// CreateLink points the Link of a node to its volume directory.
func CreateLink(runDir, dir string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	next := Link(runDir) + ".new"
	_ = os.Remove(next) // Symlink reports a file that remains
	if err := os.Symlink(dir, next); err != nil {
		return err
	}
	return durable.Move(next, Link(runDir))
}
