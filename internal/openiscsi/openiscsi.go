// Package openiscsi reads what open-iscsi, the initiator of Debian's kernels, keeps in its files.
package openiscsi

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/textfile"
)

// Dir is where open-iscsi has its files, and RecordDir its records of targets since 2.1.9 and on
// Red Hat. Before, they were in Dir.
const (
	Dir       = "/etc/iscsi"
	RecordDir = "/var/lib/iscsi"
)

// NameOf is the name in a value that may be a whole line of initiatorname.iscsi, with blanks as
// open-iscsi takes them: «InitiatorName = iqn.…».
func NameOf(line string) string {
	if key, v, ok := strings.Cut(line, "="); ok && strings.TrimSpace(key) == "InitiatorName" {
		return strings.TrimSpace(v)
	}
	return strings.TrimSpace(line)
}

// InitiatorName is what open-iscsi calls this host.
func InitiatorName(dir string) (string, error) {
	path := filepath.Join(dir, "initiatorname.iscsi")
	text, err := textfile.ReadText(path, textfile.MaxConfig)
	if err != nil {
		return "", fmt.Errorf("name of this host's initiator: %w", err)
	}
	for l := range strings.Lines(text) {
		l = strings.TrimSpace(l)
		if n := NameOf(l); n != "" && n != l && !strings.HasPrefix(l, "#") {
			return n, nil
		}
	}
	return "", fmt.Errorf("name of this host's initiator: %s: %w", path, errNone)
}

var errNone = errors.New("it holds no InitiatorName")
