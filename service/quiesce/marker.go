package quiesce

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// Marker is the directory of a service's supervisor. A file in it describes the latest Hold to the
// services worker. The next start of the service empties the directory.
type Marker string

// record is the contents of a marker's file.
type record struct {
	// Until is when the hold has ended, or will have ended at the latest.
	Until env.Boot `json:"until"`
	// Frozen lists the filesystems that may be frozen.
	Frozen []Filesystem `json:"frozen,omitempty"`
}

func (m Marker) path() string { return filepath.Join(string(m), "quiesce.json") }

// read returns the zero record if there has been no hold.
func (m Marker) read() (r record) {
	if text, err := os.ReadFile(m.path()); err != nil || json.Unmarshal(text, &r) != nil {
		return record{}
	}
	return r
}

func (m Marker) write(r record) error {
	text, err := json.Marshal(r)
	if err == nil {
		err = durable.WriteFile(m.path(), text, 0o600)
	}
	if err != nil {
		return fmt.Errorf("record the freeze of a service: %w", err)
	}
	return nil
}

// Overlaps reports whether the service's writes may have been held at any time since the given one.
func (m Marker) Overlaps(since env.Boot) bool {
	r := m.read()
	return len(r.Frozen) > 0 || since < r.Until
}

// Overdue reports whether a filesystem may still be frozen although its guard should have finished.
func (m Marker) Overdue(now env.Boot) bool {
	r := m.read()
	return len(r.Frozen) > 0 && now >= r.Until
}

// Thaw thaws the filesystems of the latest Hold, whose End then fails. It returns the mount points
// that were still frozen.
func (m Marker) Thaw(ctx context.Context) (thawed []string, err error) {
	r := m.read()
	if len(r.Frozen) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	for _, fs := range slices.Backward(r.Frozen) {
		if fs.Thaw(ctx) {
			thawed = append(thawed, fs.Dir)
		}
	}
	return thawed, m.write(record{Until: max(r.Until, env.Real{}.Now())})
}
