package diskimage

import (
	"errors"
	"testing"
)

// These files consist of whole sectors, so only their signature distinguishes them from raw images.
func TestContainersAreNotMistakenForRawImages(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]string{
		"truncated.vhd":  "conectix",
		"esx-delta.vmdk": "COWD\x01\x00\x00\x00",
		"parallels.hds":  "WithouFreSpacExt",
		"old.hds":        "WithoutFreeSpace",
	} {
		contents := make([]byte, 4*sectorSize)
		copy(contents, start)
		if _, _, err := readDisk(fileWith(t, name, contents)); !errors.Is(err, ErrUnsupported) {
			t.Errorf("%s: got %v, want %v", name, err, ErrUnsupported)
		}
	}
}
