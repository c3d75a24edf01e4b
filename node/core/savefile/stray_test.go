package savefile

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
)

// TestStrays checks that a stray replica identifies its volume as far as its files are intact, and
// that the replicas of known volumes are not listed.
func TestStrays(t *testing.T) {
	t.Parallel()
	const (
		whole   = "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10"
		known   = "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f11"
		cutOff  = "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f12"
		noBytes = "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f13"
	)
	dir := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, id := range []string{whole, known, cutOff, noBytes} {
		f, err := meta.Create(filepath.Join(dir, id+".rep"), id)
		if err != nil {
			t.Fatal(err)
		}
		cfg := core.Config{UUID: id, Size: 1 << 20, BlockSize: 512, Epoch: 4, Primary: "n1", ISR: []string{"n1"}}
		if err := f.Apply(&core.Persist{Config: &cfg, Boot: "boot", Sync: true}); err != nil {
			t.Fatal(err)
		}
		if err := f.Close(true); err != nil {
			t.Fatal(err)
		}
		if id != noBytes {
			write(id+".img", "")
		}
	}
	write("junk.rep", "")
	write(whole+".volume", `{"name":"v1","identity":{"naa":"6"},"integrity":true}`)
	write(cutOff+".volume", `{"name":"v1","ide`)

	got, err := Strays(dir, "boot", func(id string) bool { return id == known })
	if err != nil || len(got) != 3 {
		t.Fatalf("%v %+v", err, got)
	}
	if s := got[whole]; s.Error != "" || s.Config.Epoch != 4 || s.Label.Name != "v1" || s.Label.Identity.NAA != "6" ||
		!s.Label.Integrity {
		t.Errorf("%+v", s)
	}
	if s := got[cutOff]; s.Error != "" || s.Label.Name != "" {
		t.Errorf("half a label: %+v", s)
	}
	if s := got[noBytes]; s.Error == "" {
		t.Errorf("without its bytes: %+v", s)
	}
	if _, err := Strays(filepath.Join(dir, "none"), "boot", nil); err == nil {
		t.Error("a folder that is missing has no strays")
	}
}
