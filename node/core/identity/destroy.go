package identity

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// secretFields lists, by file, the JSON fields that Destroy removes.
var secretFields = map[string][]string{
	"node.json":     {"gossip_key", "cluster_key", "next_keys", "old_keys"},
	"standing.json": {"arbiter"},
}

// Destroy removes all cluster keys from dir, which is the data directory of a former member or the
// state that was set aside from it. Everything else is kept, including the Raft log, the node's
// name and the volumes. Destroy is idempotent and continues after an error.
func Destroy(dir string) error {
	found, err := filepath.Glob(filepath.Join(dir, "pki", "*.key"))
	errs := []error{err}
	for _, p := range append(found, filepath.Join(dir, File+durable.SpareSuffix)) { // the spare may be an earlier identity file
		errs = append(errs, durable.Wipe(p))
	}
	for name, fields := range secretFields {
		errs = append(errs, strip(filepath.Join(dir, name), fields))
	}

	return errors.Join(errs...)
}

// DestroyLeft runs Destroy on all state of former clusters that was set aside in a node's data
// directory. That includes state in which an older release left the keys.
func DestroyLeft(dataDir string) error {
	left, err := filepath.Glob(filepath.Join(dataDir, "left-*"))
	errs := []error{err}
	for _, dir := range left {
		errs = append(errs, Destroy(dir))
	}
	return errors.Join(errs...)
}

// strip removes fields from a JSON file and overwrites the old content.
func strip(path string, fields []string) error {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("destroy the keys in %s: %w", path, err)
	}
	doc := map[string]json.RawMessage{}
	if json.Unmarshal(b, &doc) != nil {
		return durable.Wipe(path) // the file cannot be parsed, but may contain keys
	}

	found := false
	for _, f := range fields {
		if _, ok := doc[f]; ok {
			found = true
			delete(doc, f)
		}
	}
	if !found {
		return nil
	}
	if b, err = json.MarshalIndent(doc, "", "  "); err != nil {
		return fmt.Errorf("destroy the keys in %s: %w", path, err)
	}
	if err := durable.Wipe(path); err != nil {
		return err
	}
	return durable.WriteFile(path, append(b, '\n'), 0o600)
}
