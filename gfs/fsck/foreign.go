package fsck

import (
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// ErrForeign means that the device has the signature of other content. Most of a GFS2 filesystem
// survives when its disk is reused, and a repair of those remains would destroy the new content.
var ErrForeign = errors.New("the device holds something other than GFS2")

// refuseForeign returns ErrForeign if the device may have been reused.
//
// If the superblock is intact, only the space before it counts. mkfs has zeroed that space, so a
// signature there is newer than the filesystem. Elsewhere it may be older, or a file's content.
func refuseForeign(dev fs.Reader) error {
	const smallestProbe = 256 << 10 // disk.Signatures finds no RAID member in less
	size, counts := dev.Size(), dev.Size()
	if _, err := fs.Open(dev); err == nil {
		size, counts = min(size, smallestProbe), ondisk.SBOffset
	}
	found, err := disk.Signatures(dev, size)
	if err != nil {
		return fmt.Errorf("check the device for other signatures: %w", err)
	}
	for _, s := range found {
		if s.Type != "gfs2" && s.Type != "gfs" && s.Offset < counts {
			return fmt.Errorf("%w: it has a signature of type %s at byte %d\n"+
				"next: check the device name; if the signature is obsolete, erase it with wipefs --backup --offset %[3]d",
				ErrForeign, s.Type, s.Offset)
		}
	}
	return nil
}
