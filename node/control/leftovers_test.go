package control

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// The fence promises that a node's target made in its former cluster must not carry over to the
// next cluster. Epochs start over there, so the target would never serve.
func TestFilesOfAnotherClusterAreCleared(t *testing.T) {
	dir := t.TempDir()
	st, err := voters.Load(dir)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "cuts.json")
	if err := os.WriteFile(path, []byte(`{"n2":34}`), 0o600); err != nil {
		t.Fatal(err)
	}
	d := &Daemon{cfg: config.Config{DataDir: dir}, standing: st}
	if err := d.clearLeftovers(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(path); !os.IsNotExist(err) {
		t.Errorf("still there: %v", err)
	}
}
