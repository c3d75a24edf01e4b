package hostdisk

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestFormatGFS2NeverOverwritesData(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	const size = 40 << 20
	path := filepath.Join(t.TempDir(), "disk")
	format := func(id byte, before []byte) ([]byte, error) {
		t.Helper()
		l, err := mkfs.Plan(mkfs.Config{LockTable: "demo:g", UUID: [16]byte{id}, Now: 1}, size, mkfs.Topology{})
		if err == nil {
			err = os.WriteFile(path, before, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		result := FormatGFS2(t.Context(), path, l)
		after, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return after, result
	}
	withData := func(image []byte, at int) []byte {
		image = bytes.Clone(image)
		copy(image[at:], "data")
		return image
	}
	empty := make([]byte, size)
	whole, err := format(1, empty)
	if _, _, bad := ondisk.ReadSuperblock(whole[ondisk.SBOffset:]); err != nil || bad != nil {
		t.Fatal(err, bad)
	}
	interrupted := bytes.Clone(whole)
	clear(interrupted[:ondisk.SBOffset+4096])
	clear(interrupted[4<<20 : 6<<20])
	if got, err := format(1, interrupted); err != nil || !bytes.Equal(got, whole) {
		t.Errorf("an interrupted format was not completed: %v", err)
	}
	used := withData(whole, 1<<20)
	if got, err := format(1, used); err != nil || !bytes.Equal(got, used) {
		t.Errorf("a complete filesystem was formatted again: %v", err)
	}
	if got, err := format(2, whole); err == nil || !bytes.Equal(got, whole) {
		t.Errorf("another filesystem was overwritten: %v", err)
	}
	for _, at := range []int{0, 1 << 20, 30 << 20, size - 4} {
		for _, base := range [][]byte{empty, interrupted} {
			image := withData(base, at)
			if got, err := format(1, image); err == nil || api.AsError(err).Code != api.CodeRefused || !bytes.Equal(got, image) {
				t.Errorf("data at %d: %v", at, err)
			}
		}
	}
	if got, err := format(1, empty[:1<<20]); err == nil || !bytes.Equal(got, empty[:1<<20]) {
		t.Errorf("a device that is too small was formatted: %v", err)
	}
	if got, err := format(1, empty[:512]); err == nil || len(got) != 512 {
		t.Errorf("a device that cannot be read was formatted: %v", err)
	}
}
