package savefile

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/internal/volume/volumekey"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// Stray is a replica of a volume that is not in the cluster state.
type Stray struct {
	recovery.Metadata
	Label storage.Label `json:"label"` // zero if the replica has no label
}

// HasData reports whether the replica is readable, and is neither a view of a snapshot nor partly loaded.
func (s Stray) HasData() bool {
	return s.Error == "" && s.Label.Loading == "" && (s.Label.Source == nil || !s.Label.Source.ReadOnly)
}

// Strays returns the replicas in dir, the volume directory of a node, that belong to no known
// volume. The argument boot is the kernel's boot ID.
func Strays(dir, boot string, known func(id string) bool) (map[string]Stray, error) {
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	out := map[string]Stray{}
	for _, f := range files {
		id, ok := strings.CutSuffix(f.Name(), ".rep")
		if !ok || uuid.Validate(id) != nil || known(id) {
			continue
		}
		s := Stray{Label: readLabel(dir, id)}
		s.Label.Encrypted = s.Label.Encrypted || volumekey.File{Dir: dir, Volume: id}.Encrypted()
		if s.Metadata, err = readReplica(dir, boot, id, s.Label.Store == ""); err != nil {
			s.Metadata = recovery.Metadata{Error: err.Error()}
		}
		out[id] = s
	}
	return out, nil
}

// readLabel returns the label of a replica, or the zero value if the file is missing or was truncated
// by a crash.
func readLabel(dir, id string) (l storage.Label) {
	b, err := os.ReadFile(filepath.Join(dir, id+storage.LabelSuffix))
	if err != nil || json.Unmarshal(b, &l) != nil {
		return storage.Label{}
	}
	return l
}
