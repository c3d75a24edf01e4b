// Package keys is what becomes of the cluster's keys on a node: when they are renewed, how they
// are exchanged for new ones, and that nothing of them is left when the node leaves.
//
// A node has these, in its data folder:
//
//	pki/node.key    its own, made there and never sent anywhere
//	pki/ca.key      the authority's, which signs certificates; not on a witness
//	pki/standing.key   the one that seals the arbiter's token in standing.json
//	node.json       the key of gossip, and the one that seals the secrets in the log
//	standing.json   the token of the arbiter
//
// Only node/control imports it.
package keys

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/internal/durable"
)

// secretFields are what Destroy takes out of a node's documents, by file.
var secretFields = map[string][]string{
	"node.json":     {"gossip_key", "cluster_key", "next_keys", "old_keys"},
	"standing.json": {"arbiter"},
}

// Destroy removes every key of the cluster from dir, the data folder of a node that is no member
// any more or what was set aside of one. The rest stays: the log, the node's name, volumes. It may
// be repeated, and goes on after an error.
func Destroy(dir string) error {
	found, err := filepath.Glob(filepath.Join(dir, "pki", "*.key"))
	errs := []error{err}
	for _, p := range found {
		errs = append(errs, wipe(p))
	}
	for name, fields := range secretFields {
		errs = append(errs, strip(filepath.Join(dir, name), fields))
	}

	return errors.Join(errs...)
}

// DestroyLeft is Destroy for all that was set aside of former clusters in a node's data folder,
// also by a release that left the keys there.
func DestroyLeft(dataDir string) error {
	left, err := filepath.Glob(filepath.Join(dataDir, "left-*"))
	errs := []error{err}
	for _, dir := range left {
		errs = append(errs, Destroy(dir))
	}
	return errors.Join(errs...)
}

// strip takes fields out of a document. What was there is overwritten.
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
		return wipe(path) // nobody can read it, and it may hold keys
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
	if err := wipe(path); err != nil {
		return err
	}
	return durable.WriteFile(path, append(b, '\n'), 0o600)
}

// wipe removes a file after it has overwritten it, so that its blocks do not keep the content where
// the disk writes in place.
func wipe(path string) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("destroy %s: %w", path, err)
		}
	}()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	fi, err := f.Stat()
	if err == nil {
		_, err = f.WriteAt(make([]byte, fi.Size()), 0)
	}
	if err == nil {
		err = f.Sync()
	}
	// A disk that takes no writes may still take the name away.
	err = errors.Join(err, f.Close(), os.Remove(path))
	return errors.Join(err, durable.SyncDir(filepath.Dir(path)))
}
