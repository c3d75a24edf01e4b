package disk

import (
	"bytes"
	"encoding/binary"
)

// Content is what Probe found on a device.
type Content struct {
	Table bool   // a partition table, not a filesystem
	Type  string // the name that blkid uses
}

type sign struct {
	off   int64
	magic string
}

var gfs2Sign = sign{65536,
	"\x01\x16\x19\x70\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x64\x00\x00\x00\x00\x00\x00\x07"}

// signatures lists the magic bytes of content that must not be overwritten without confirmation, in
// order of precedence. Filesystem signatures take precedence over the boot sector signature, which
// several filesystems share with a partition table.
var signatures = []struct {
	name  string
	signs []sign // any one of them is a match
}{
	{"gfs2", []sign{gfs2Sign}},
	{"gfs", []sign{{65536,
		"\x01\x16\x19\x70\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x64\x00\x00\x00\x00\x00\x00\x05"}}},
	{"xfs", []sign{{0, "XFSB"}}},
	{"btrfs", []sign{{65536 + 64, "_BHRfS_M"}}},
	{"ocfs2", []sign{{1024, "OCFSV2"}, {2048, "OCFSV2"}, {4096, "OCFSV2"}}},
	{"f2fs", []sign{{1024, "\x10\x20\xF5\xF2"}}},
	{"jfs", []sign{{32768, "JFS1"}}},
	{"reiserfs", []sign{{65536 + 52, "ReIsEr"}, {8192 + 52, "ReIsEr"}}},
	{"nilfs2", []sign{{1024 + 6, "\x34\x34"}}},
	{"bcachefs", []sign{{4096 + 24, "\xc6\x85\x73\xf6\x4e\x1a\x45\xca\x82\x65\xf5\x7f\x48\xba\x6d\x81"}}},
	{"ntfs", []sign{{3, "NTFS    "}}},
	{"exfat", []sign{{3, "EXFAT   "}}},
	{"vfat", []sign{{0x52, "FAT32   "}, {0x36, "FAT16   "}, {0x36, "FAT12   "}, {0x36, "FAT     "}}},
	{"hfsplus", []sign{{1024, "H+\x00\x04"}, {1024, "HX\x00\x05"}}},
	{"squashfs", []sign{{0, "hsqs"}, {0, "sqsh"}}},
	{"erofs", []sign{{1024, "\xe2\xe1\xf5\xe0"}}},
	{"iso9660", []sign{{32768 + 1, "CD001"}}},
	{"udf", []sign{{32768 + 1, "BEA01"}, {32768 + 1, "NSR02"}, {32768 + 1, "NSR03"}}},
	{"swap", []sign{{4096 - 10, "SWAPSPACE2"}, {4096 - 10, "SWAP-SPACE"}, {8192 - 10, "SWAPSPACE2"}, {65536 - 10, "SWAPSPACE2"}}},
	{"swsuspend", []sign{{4096 - 10, "S1SUSPEND"}, {4096 - 10, "S2SUSPEND"}, {4096 - 10, "ULSUSPEND"}}},
	{"crypto_LUKS", []sign{{0, "LUKS\xba\xbe"}, {0, "SKUL\xba\xbe"}}},
	{"LVM2_member", []sign{{24, "LVM2 001"}, {512 + 24, "LVM2 001"}, {1024 + 24, "LVM2 001"}, {1536 + 24, "LVM2 001"}}},
	{"ceph_bluestore", []sign{{0, "bluestore block device"}}},
	{"VMFS_volume_member", []sign{{1048576, "\x0d\xd0\x01\xc0"}}},
}

// Probe looks for a filesystem, a volume manager signature or a partition table. It returns a zero
// Content if it recognizes nothing, and an error only if the device cannot be read.
func Probe(d Device) (Content, error) {
	found, err := Signatures(d, d.Size())
	if len(found) == 0 {
		return Content{}, err
	}
	return found[0].Content, nil
}

func hasAt(b []byte, off int64, magic string) bool {
	return int64(len(b)) >= off+int64(len(magic)) && string(b[off:off+int64(len(magic))]) == magic
}

// probeExt distinguishes ext2, ext3 and ext4 by the features that only the later versions have.
func probeExt(b []byte) string {
	if !hasAt(b, 1024+56, "\x53\xef") {
		return ""
	}
	le := binary.LittleEndian
	compat, incompat, ro := le.Uint32(b[1024+92:]), le.Uint32(b[1024+96:]), le.Uint32(b[1024+100:])
	switch {
	case incompat&0x8 != 0:
		return "jbd" // an external journal
	case incompat&^0x16 != 0 || ro&^0x7 != 0:
		return "ext4"
	case compat&0x4 != 0:
		return "ext3"
	}
	return "ext2"
}

// probeMBR reports whether b starts with an MBR partition table. It requires at least one plausible
// partition entry, because every boot sector has the signature.
func probeMBR(b []byte) bool {
	if !hasAt(b, 510, "\x55\xaa") {
		return false
	}
	found := false
	for i := range 4 {
		e := b[446+16*i : 462+16*i]
		if e[0] != 0 && e[0] != 0x80 {
			return false
		}
		if e[4] != 0 && !bytes.Equal(e[12:16], make([]byte, 4)) {
			found = true
		}
	}
	return found
}
