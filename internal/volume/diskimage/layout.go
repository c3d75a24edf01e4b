package diskimage

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// largeSector is the size of the sectors of a 4K-native disk.
const largeSector = 4096

// volumeSignatures identifies what a disk without a partition table, or a partition, commonly begins with.
var volumeSignatures = []signature{
	{1080, "\x53\xef"}, // ext2, ext3 and ext4
	{0, "XFSB"},
	{65600, "_BHRfS_M"},
	{65536, "\x01\x16\x19\x70"}, // GFS2
	{8192, "OCFSV2"},
	{1024, "\x10\x20\xf5\xf2"}, // F2FS
	{0, "hsqs"},                // SquashFS
	{32769, "CD001"},           // ISO 9660
	{32769, "BEA01"},           // UDF
	{3, "ReFS"},
	{510, "\x55\xaa"}, // a boot sector, as in FAT, exFAT and NTFS
	{0, "LUKS\xba\xbe"},
	{512, "LABELONE"}, // LVM
	{4086, "SWAPSPACE2"},
	{4096, "\xfc\x4e\x2b\xa9"}, // MD RAID
	{0, "bluestore block device"},
	{1 << 20, "\x0d\xd0\x01\xc0"}, // VMFS
	{128<<10 - 40, "\x11\x7a\x0c\xb1\x7a\xda\x10\x02"}, // the checksum of a ZFS label
}

// hasVolume reports whether a known filesystem or a similar structure begins at an offset of the disk.
func (p *prober) hasVolume(start int64) bool {
	return slices.ContainsFunc(volumeSignatures, func(s signature) bool { return p.has(signature{start + s.off, s.magic}) })
}

// gptAt reports whether the disk has a GPT header in its second sector of the given size.
func (p *prober) gptAt(sector int64) bool { return p.has(signature{sector, "EFI PART"}) }

// layoutSectorSize returns the sector size that the partition table or the boot sector of a disk was written for,
// or 0 if that is unknown.
func (p *prober) layoutSectorSize() int {
	small, large := p.gptAt(sectorSize), p.gptAt(largeSector)
	if !small && !large && p.has(signature{510, "\x55\xaa"}) {
		small, large = p.bootSectorFits(sectorSize), p.bootSectorFits(largeSector)
	}
	switch {
	case small == large:
		return 0
	case small:
		return sectorSize
	}
	return largeSector
}

// bootSectorFits reports whether the first sector of a disk belongs to a filesystem with sectors of the given size,
// or is an MBR with a partition that has known contents if its start is counted in such sectors.
func (p *prober) bootSectorFits(sector int64) bool {
	boot := p.read(0, sectorSize)
	switch {
	case p.has(signature{3, "EXFAT   "}):
		return 1<<boot[108] == sector
	case p.has(signature{3, "NTFS    "}), p.has(signature{54, "FAT1"}), p.has(signature{82, "FAT32"}):
		return int64(binary.LittleEndian.Uint16(boot[11:])) == sector
	}
	for entry := range slices.Chunk(boot[446:510], 16) {
		if start := int64(binary.LittleEndian.Uint32(entry[8:])); entry[4] != 0 && start > 0 && p.hasVolume(start*sector) {
			return true
		}
	}
	return false
}

// declaredSize returns the number of bytes that the MBR of a disk needs, or the ext4 or XFS filesystem at its
// start. The result is 0 for other contents.
func (p *prober) declaredSize(sector int64) (size uint64) {
	le, be, first := binary.LittleEndian, binary.BigEndian, p.read(0, sectorSize)
	if p.has(signature{0, "XFSB"}) {
		return uint64(be.Uint32(first[4:])) * be.Uint64(first[8:]) // sb_blocksize and sb_dblocks
	}
	const protective = 0xee // such a partition may exceed the disk
	for entry := range slices.Chunk(first[446:510], 16) {
		if entry[0]&0x7f != 0 || !p.has(signature{510, "\x55\xaa"}) { // these bytes are not a partition table
			size = 0
			break
		}
		if entry[4] != 0 && entry[4] != protective {
			size = max(size, (uint64(le.Uint32(entry[8:]))+uint64(le.Uint32(entry[12:])))*uint64(sector))
		}
	}
	if size > 0 || !p.has(signature{1080, "\x53\xef"}) {
		return size
	}
	super := p.read(1024, 1024)
	blocks := uint64(le.Uint32(super[4:])) // s_blocks_count_lo
	if super[0x60]&0x80 != 0 {             // INCOMPAT_64BIT
		blocks |= uint64(le.Uint32(super[0x150:])) << 32
	}
	return blocks * 1024 << le.Uint32(super[24:]) // s_log_block_size
}

// inspect sets m.SectorSize from the contents of the disk, if they show it, and adds warnings about the contents.
// If guessed is set, nothing but the absence of other signatures has identified the file as a raw image.
func (m *Image) inspect(disk *prober, guessed bool) {
	if size := disk.layoutSectorSize(); size != 0 {
		m.SectorSize = size
	}
	sector := int64(m.SectorSize)
	hasGPT := sector > 0 && disk.gptAt(sector)
	if hasGPT {
		last := binary.LittleEndian.Uint64(disk.read(sector+32, 8)) // the sector of the backup header
		if last >= uint64(m.Size/sector) {
			m.Warnings = append(m.Warnings, fmt.Sprintf("the image may be truncated: it has %d sectors, "+
				"but its partition table ends at sector %d", m.Size/sector, last))
		}
	} else if end := disk.declaredSize(max(sector, sectorSize)); end > uint64(m.Size) {
		m.Warnings = append(m.Warnings, fmt.Sprintf("the image may be truncated: it has %d bytes, "+
			"but its partition table or filesystem needs %d", m.Size, end))
	}
	if guessed && !hasGPT && !disk.hasVolume(0) {
		m.Warnings = append(m.Warnings, "the image has no known partition table or filesystem, and is imported as a raw disk; "+
			"check that it is not a container or a backup in another format, or pass --format raw to confirm it")
	}
}

// diskReader reads the disk in an image.
type diskReader struct{ decoder }

// ReadAt implements io.ReaderAt.
func (r diskReader) ReadAt(p []byte, off int64) (int, error) {
	if err := r.read(p, off); err != nil {
		return 0, err
	}
	return len(p), nil
}
