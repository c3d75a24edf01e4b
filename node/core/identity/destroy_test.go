package identity

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// No key remains in the state that was set aside from a cluster, even by an older release.
// Everything else is kept.
func TestDestroyRemovesAllKeys(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	secrets := []string{"GOSSIPKEY", "SEALINGKEY", "AUTHORITY", "NODEKEY", "ARBITERTOKEN"}
	files := map[string]string{
		"pki/ca.key":       "AUTHORITY",
		"pki/ca.crt":       "certificate",
		"pki/node.key":     "NODEKEY",
		"node.json":        `{"cluster":"demo","gossip_key":"GOSSIPKEY","cluster_key":"SEALINGKEY","node":"n1"}`,
		"standing.json":    `{"incarnation":3,"arbiter":{"address":"a:1","secret":"ARBITERTOKEN"}}`,
		"raft/raft.db":     "log",
		"volumes/v.img":    "data",
		"control.nonsense": "stays",
	}
	left := []string{"left-3f0e9c3a-2", "left-b1b1b1b1-7"}
	for _, dir := range left {
		for name, text := range files {
			p := filepath.Join(data, dir, name)
			if err := os.MkdirAll(filepath.Dir(p), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(p, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	// The keys of the node's current cluster must not be touched.
	own := filepath.Join(data, "pki", "ca.key")
	if err := os.MkdirAll(filepath.Dir(own), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(own, []byte("present"), 0o600); err != nil {
		t.Fatal(err)
	}

	for range 2 { // a power failure may cause a repeat
		if err := DestroyLeft(data); err != nil {
			t.Fatal(err)
		}
	}

	if b, err := os.ReadFile(own); err != nil || string(b) != "present" {
		t.Errorf("the present cluster's key: %q, %v", b, err)
	}
	for _, dir := range left {
		err := filepath.WalkDir(filepath.Join(data, dir), func(p string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			b, err := os.ReadFile(p)
			for _, s := range secrets {
				if bytes.Contains(b, []byte(s)) {
					t.Errorf("%s still holds %s", p, s)
				}
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
		for _, name := range []string{"pki/ca.crt", "raft/raft.db", "volumes/v.img", "control.nonsense"} {
			if b, err := os.ReadFile(filepath.Join(data, dir, name)); err != nil || string(b) != files[name] {
				t.Errorf("%s/%s: %q, %v", dir, name, b, err)
			}
		}
		b, err := os.ReadFile(filepath.Join(data, dir, "node.json"))
		if err != nil || !bytes.Contains(b, []byte(`"node": "n1"`)) {
			t.Errorf("whose it was is not told any more: %s, %v", b, err)
		}
	}
}
