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
var ErrForeign = errors.New("the device appears to hold something other than GFS2")

// fenceDisks maps the first bytes of the disks that fencing uses to their types. disk.Signatures
// does not list them, because blkid does not.
var fenceDisks = map[string]string{"SBD_SBD_": "sbd", "BHQDISK\x00": "qdisk"}

// CheckSignatures returns ErrForeign if the device may have been reused.
//
// If the superblock is intact, only the space before it counts. mkfs has zeroed that space, so a
// signature there is newer than the filesystem. Elsewhere it may be older, or a file's content.
func CheckSignatures(dev fs.Reader) error {
	const smallestProbe = 256 << 10 // disk.Signatures finds no RAID member in less
	size, limit := dev.Size(), dev.Size()
	if size < ondisk.SBOffset {
		return nil // the device is too small for a repair
	}
	if _, err := fs.Open(dev); err == nil {
		size, limit = min(size, smallestProbe), ondisk.SBOffset
	}
	found, err := disk.Signatures(dev, size)
	first := make([]byte, 4096)
	if err == nil {
		_, err = dev.ReadAt(first, 0)
	}
	if err != nil {
		return fmt.Errorf("check the device for other signatures: %w", err)
	}
	if kind := fenceDisks[string(first[:8])]; kind != "" {
		found = append(found, disk.Signature{Content: disk.Content{Type: kind}})
	}
	for _, s := range found {
		// mkfs.gfs2 leaves the backup of an earlier partition table at the end of the device.
		backup := s.Table && s.Offset >= ondisk.SBOffset
		if s.Type != "gfs2" && s.Type != "gfs" && s.Offset < limit && !backup {
			return fmt.Errorf("%w: it has a signature of type %s at byte %d", ErrForeign, s.Type, s.Offset)
		}
	}
	return nil
}
