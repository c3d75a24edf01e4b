// Package statefile reads and writes the file in which a node stores the local state of its
// services (service/reconcile). The file is read by the node's next worker, and by code that must
// verify that no service is still active.
package statefile

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
)

// Dir returns the directory for services in a node's run_dir. Each service has a subdirectory in
// it.
func Dir(runDir string) string { return filepath.Join(runDir, "services.d") }

// path returns the path of the state file. It cannot collide with the directory of a service,
// because service names do not begin with a dot.
func path(dir string) string { return filepath.Join(dir, ".memory.json") }

// file is the format of the state file. It has the boot ID because services do not survive a
// reboot, even if the directory does.
type file struct {
	Boot     string                      `json:"boot_id"`
	Services map[string]*reconcile.Local `json:"services"`
}

// Read returns the stored state, or an empty map if none was written during the given boot.
func Read(dir, boot string) (map[string]*reconcile.Local, error) {
	var f file
	b, err := os.ReadFile(path(dir))
	if err == nil {
		err = json.Unmarshal(b, &f)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("read the state file of this node's services: %w", err)
	}
	if f.Boot != boot || f.Services == nil {
		return map[string]*reconcile.Local{}, nil
	}
	return f.Services, nil
}

// Write stores the state and returns once it is durable.
func Write(dir, boot string, services map[string]*reconcile.Local) error {
	b, err := json.Marshal(file{boot, services})
	if err == nil {
		err = durable.WriteFile(path(dir), b, 0o600)
	}
	if err != nil {
		return fmt.Errorf("write the state file of this node's services: %w", err)
	}
	return nil
}

// Left returns one line of text for each service that may still be active on this node.
func Left(runDir, boot string) (out []string, err error) {
	all, err := Read(Dir(runDir), boot)
	for _, n := range slices.Sorted(maps.Keys(all)) {
		l := all[n]
		if !l.Lives() {
			continue
		}
		text := "service " + n + " may still be running"
		if l.Failure != nil {
			text += ": " + l.Failure.Why
		}
		out = append(out, text)
	}
	return out, err
}
