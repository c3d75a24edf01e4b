package control

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestReserve checks that the reserve is created when there is free space, is released when the
// disk is full, and is not recreated from the space that it released.
func TestReserve(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	const size, part = 64 << 20, 1 << 20
	for _, c := range []struct {
		free, given int64
		there       bool
	}{
		{free: 2 * part},
		{free: 3 * part, there: true},
		{free: 2 * part, there: true},
		{free: part / 2, there: true},
		{free: 0, given: part},
		{free: part},
		{free: 0},
		{free: 32 * part, there: true},
	} {
		given, err := keepReserve(dir, api.Space{Free: c.free, Size: size})
		if err != nil {
			t.Fatal(err)
		}
		st, err := os.Stat(filepath.Join(dir, reserveFile))
		if given != c.given || (err == nil) != c.there || c.there && st.Size() != part {
			t.Errorf("%d bytes free: gave %d back, %v", c.free, given, err)
		}
	}
	if given, err := keepReserve(dir, api.Space{}); given != 0 || err != nil {
		t.Errorf("of an unknown disk %d bytes are given back: %v", given, err)
	}
}
