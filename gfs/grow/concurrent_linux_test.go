package grow

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

func TestOnlyOneProcessGrows(t *testing.T) {
	t.Parallel()
	meta, added, entry := t.TempDir(), ondisk.Rindex{Addr: 8192}, make([]byte, ondisk.RindexSize)
	if err := errors.Join(added.Encode(entry), os.WriteFile(filepath.Join(meta, "rindex"), entry, 0o600)); err != nil {
		t.Fatal(err)
	}
	unlock, err := Lock(meta)
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	if _, err := Lock(meta); !errors.Is(err, ErrConcurrent) {
		t.Errorf("a second lock: got %v, want ErrConcurrent", err)
	}
	// The device is nil, because nothing may be written.
	if err := Online(meta, nil, nil, Room{RGs: []ondisk.Rindex{added}}); !errors.Is(err, ErrConcurrent) {
		t.Errorf("a plan that another process has carried out: got %v, want ErrConcurrent", err)
	}
}
