package savefile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
)

func TestReadReplicas(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cfg := core.Config{UUID: "a", Size: 1 << 20, BlockSize: 512, Epoch: 4, Primary: "n1", ISR: []string{"n1"}}
	for _, id := range []string{"a", "b"} {
		f, err := meta.Create(filepath.Join(dir, id+".rep"), id)
		if err != nil {
			t.Fatal(err)
		}
		cfg.UUID = id
		if err := f.Apply(&core.Persist{Config: &cfg, Boot: "boot", Add: []uint32{1}, Age: 3, Sync: true}); err != nil {
			t.Fatal(err)
		}
		if err := f.Close(false); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, "a.img"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	got := ReadReplicas(dir, "boot", map[string]bool{"a": true, "b": true, "c": false})
	if c := got["a"]; c.Error != "" || c.Config.Epoch != 4 || c.Age != 3 || c.Suspect {
		t.Errorf("a: %+v", c)
	}
	if c := ReadReplicas(dir, "later", map[string]bool{"b": false})["b"]; c.Error != "" || !c.Suspect {
		t.Errorf("b, whose bytes lie elsewhere, after a loss of power: %+v", c)
	}
	if !strings.Contains(got["b"].Error, "b.img is missing") || !strings.Contains(got["c"].Error, "c.rep is missing") {
		t.Errorf("b: %+v, c: %+v", got["b"], got["c"])
	}
}
