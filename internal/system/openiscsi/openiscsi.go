// Package openiscsi reads and edits the files of open-iscsi, the kernel initiator's tools.
package openiscsi

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
)

// Dir is the configuration directory of open-iscsi. RecordDir holds its target records since
// version 2.1.9 and on Red Hat. Earlier versions keep the records in Dir.
const (
	Dir       = "/etc/iscsi"
	RecordDir = "/var/lib/iscsi"
)

// OwnIface is the name of the iface record through which Blockhouse attaches disks.
const OwnIface = "blockhouse"

// NameOf returns the initiator name in line, which is either a bare name or a line of
// initiatorname.iscsi. Like open-iscsi, it allows spaces, as in "InitiatorName = iqn.…".
func NameOf(line string) string {
	if key, v, ok := strings.Cut(line, "="); ok && strings.TrimSpace(key) == "InitiatorName" {
		return strings.TrimSpace(v)
	}
	return strings.TrimSpace(line)
}

// InitiatorName returns the initiator name that open-iscsi uses on this host.
func InitiatorName(dir string) (string, error) {
	path := filepath.Join(dir, "initiatorname.iscsi")
	text, err := textfile.ReadText(path, textfile.MaxConfig)
	if err != nil {
		return "", fmt.Errorf("read this host's initiator name: %w", err)
	}
	for l := range strings.Lines(text) {
		l = strings.TrimSpace(l)
		if n := NameOf(l); n != "" && n != l && !strings.HasPrefix(l, "#") {
			return n, nil
		}
	}
	return "", fmt.Errorf("read this host's initiator name from %s: %w", path, errNone)
}

var errNone = errors.New("the file has no InitiatorName line")
