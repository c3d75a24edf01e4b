package disk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
)

// RAIDMember is the content type of a member of an md array. The firmware RAID types also end in
// "_raid_member".
const RAIDMember = "linux_raid_member"

const (
	mdMagic  = "\xfc\x4e\x2b\xa9"
	gptMagic = "EFI PART"
)

// Signature is one occurrence of the magic bytes that identify a device's content.
type Signature struct {
	Content
	Offset int64 // position of the magic bytes on the device
	Length int64 // number of magic bytes
}

// Signatures returns all signatures on a device of the given size, the most credible one first. The
// device appears empty once all of them are overwritten with zeros.
func Signatures(d io.ReaderAt, size int64) ([]Signature, error) {
	found, err := RAIDSignatures(d, size)
	if err != nil {
		return nil, err
	}
	size &^= 511
	head, err := readWindow(d, 0, min(size, 1<<20+4096))
	if err != nil {
		return nil, err
	}
	tailAt := max(0, size&^(zfsLabel-1)-2*zfsLabel)
	tail, err := readWindow(d, tailAt, size-tailAt)
	if err != nil {
		return nil, err
	}
	add := func(w window, c Content, s sign) {
		if w.has(s) {
			found = append(found, Signature{c, s.off, int64(len(s.magic))})
		}
	}

	if t := probeExt(head.data); t != "" {
		add(head, Content{Type: t}, sign{1024 + 56, "\x53\xef"})
	}
	for _, kind := range signatures {
		for _, s := range kind.signs {
			add(head, Content{Type: kind.name}, s)
		}
	}
	// ZFS has two labels at each end. The second half of a label is a ring of uberblocks.
	for _, w := range []window{head, tail} {
		for at := w.at; at < w.at+2*zfsLabel; at += 1024 {
			if at%zfsLabel >= zfsLabel/2 {
				add(w, Content{Type: "zfs_member"}, sign{at, "\x0c\xb1\xba\x00\x00\x00\x00\x00"})
				add(w, Content{Type: "zfs_member"}, sign{at, "\x00\x00\x00\x00\x00\xba\xb1\x0c"})
			}
		}
	}
	for _, sector := range []int64{512, 4096} {
		add(head, Content{Table: true, Type: "gpt"}, sign{sector, gptMagic})
		// The backup of a GPT survives a dd over the start of the disk.
		add(tail, Content{Table: true, Type: "gpt"}, sign{size - sector, gptMagic})
	}
	if probeMBR(head.data) {
		add(head, Content{Table: true, Type: "dos"}, sign{510, "\x55\xaa"})
	}
	return found, nil
}

const zfsLabel = 256 << 10

// RAIDSignatures returns the superblocks that make a device a member of a software or firmware RAID
// array.
func RAIDSignatures(d io.ReaderAt, size int64) (found []Signature, err error) {
	const imsmMagic, ddfMagic = "Intel Raid ISM Cfg Sig. ", "\xde\x11\xde\x11"
	size &^= 511
	if size < 256<<10 {
		return nil, nil
	}
	for _, c := range []struct {
		kind string
		sign
	}{
		{RAIDMember, sign{0, mdMagic}},                         // format 1.1
		{RAIDMember, sign{4096, mdMagic}},                      // format 1.2
		{RAIDMember, sign{(size - 8192) &^ 4095, mdMagic}},     // format 1.0
		{RAIDMember, sign{size&^(64<<10-1) - 64<<10, mdMagic}}, // format 0.90
		{"isw_raid_member", sign{size - 1024, imsmMagic}},
		{"isw_raid_member", sign{size - 8192, imsmMagic}},
		{"ddf_raid_member", sign{size - 512, ddfMagic}},
		{"ddf_raid_member", sign{size - 257*512, ddfMagic}},
	} {
		w, err := readWindow(d, c.off&^4095, min(4096, size-c.off&^4095))
		if err != nil {
			return nil, err
		}
		if w.has(c.sign) {
			found = append(found, Signature{Content{Type: c.kind}, c.off, int64(len(c.magic))})
		}
	}
	return found, nil
}

// FilesystemSize returns the type and the size in bytes recorded in an ext2, ext3, ext4, XFS, Btrfs
// or GFS2 filesystem at the start of d. The size is 0 for any other content.
func FilesystemSize(d io.ReaderAt, size int64) (kind string, bytes uint64, err error) {
	const btrfsAt = 64 << 10
	head, err := readWindow(d, 0, min(size, btrfsAt+4096))
	if err != nil || len(head.data) < 4096 {
		return "", 0, err
	}
	b, le, be := head.data, binary.LittleEndian, binary.BigEndian
	switch kind = probeExt(b); {
	case kind != "":
		super := b[1024:]
		blocks := uint64(le.Uint32(super[4:]))
		if le.Uint32(super[96:])&0x80 != 0 { // the 64bit feature
			blocks |= uint64(le.Uint32(super[336:])) << 32
		}
		return kind, blocks << 10 << le.Uint32(super[24:]), nil
	case head.has(sign{0, "XFSB"}):
		return "xfs", uint64(be.Uint32(b[4:])) * be.Uint64(b[8:]), nil
	case len(b) == btrfsAt+4096 && head.has(sign{btrfsAt + 64, "_BHRfS_M"}):
		return "btrfs", le.Uint64(b[btrfsAt+0xd1:]), nil // the size of this device
	case head.has(gfs2Sign):
		bytes, err = gfs2Size(io.NewSectionReader(d, 0, size))
		return "gfs2", bytes, err
	}
	return "", 0, nil
}

// gfs2Size returns the end of the last resource group, because the superblock has no size.
func gfs2Size(d fs.Reader) (uint64, error) {
	f, err := fs.Open(d)
	if err != nil {
		return 0, fmt.Errorf("read the size of a GFS2 filesystem: %w", err)
	}
	rgs, err := f.RGs()
	if err != nil {
		return 0, fmt.Errorf("read the size of a GFS2 filesystem: %w", err)
	}
	blocks := fs.End(rgs)
	// If the rindex has lost its last entries, the statfs file still counts their blocks.
	if counters, err := f.Statfs(); err == nil {
		blocks = max(blocks, counters.Total)
	}
	return blocks << f.Geometry().Shift, nil
}

// window holds a part of a device.
type window struct {
	at   int64
	data []byte
}

func readWindow(d io.ReaderAt, at, n int64) (window, error) {
	w := window{at, make([]byte, n)}
	if n == 0 {
		return w, nil
	}
	if _, err := d.ReadAt(w.data, at); err != nil && !errors.Is(err, io.EOF) {
		return window{}, err
	}
	return w, nil
}

func (w window) has(s sign) bool { return s.off >= w.at && hasAt(w.data, s.off-w.at, s.magic) }
