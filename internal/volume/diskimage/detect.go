package diskimage

import (
	"errors"
	"fmt"
	"io"

	"github.com/lima-vm/go-qcow2reader/image/qcow2"
)

// The containers that qemu-img cannot convert directly.
const (
	// VMDKSnapshot has only the blocks that a guest has written since a snapshot of VMware.
	VMDKSnapshot = "VMDK snapshot"
	// VMA is a backup of Proxmox, with all disks of a guest.
	VMA = "VMA"
)

// ContainerError reports a file that has a known format other than raw or qcow2. It matches ErrUnsupported
// if the file is a disk image, and ErrFormat if it is compressed or an archive.
type ContainerError struct {
	// Name is the name of the format.
	Name string
	// Driver is the name of the format in qemu-img, or empty if qemu-img cannot read it.
	Driver string

	reason error
}

// Error returns the reason and the name of the format.
func (e *ContainerError) Error() string {
	return fmt.Sprintf("%v: the file has the format %s, not raw or qcow2", e.reason, e.Name)
}

// Unwrap returns ErrUnsupported or ErrFormat.
func (e *ContainerError) Unwrap() error { return e.reason }

// signature is a sequence of bytes at an offset. A negative offset counts from the end of the file.
type signature struct {
	off   int64
	magic string
}

func image(name, driver string) ContainerError { return ContainerError{name, driver, ErrUnsupported} }

func archive(name string) ContainerError { return ContainerError{name, "", ErrFormat} }

// containers identifies the files that must not be mistaken for raw images.
var containers = []struct {
	off   int64
	magic string
	is    ContainerError
}{
	{0, "KDMV", image("VMDK", "vmdk")},
	{0, "# Disk DescriptorFile", image("VMDK", "vmdk")},
	{0, "COWD", image(VMDKSnapshot, "vmdk")},
	{0, "\xbe\xba\xfe\xca\x00\x00\x00\x00", image(VMDKSnapshot, "vmdk")}, // SEsparse
	{0, "vhdxfile", image("VHDX", "vhdx")},
	{-sectorSize, "conectix", image("VHD", "vpc")},
	{0, "conectix", image("VHD", "vpc")}, // a truncated file has only this copy of the footer
	{0, "WithoutFreeSpace", image("Parallels", "parallels")},
	{0, "WithouFreSpacExt", image("Parallels", "parallels")},
	{64, "\x7f\x10\xda\xbe", image("VDI", "vdi")},
	{0, "QED\x00", image("QED", "qed")},
	{0, qcow2.Magic + "\x00\x00\x00\x01", image("qcow version 1", "qcow")},
	{0, "Bochs Virtual HD Image", image("Bochs", "bochs")},
	{-sectorSize, "koly\x00\x00\x00\x04", image("DMG", "dmg")},
	{0, "VMA\x00", image(VMA, "")},
	{0, "partclone-image", image("Partclone", "")},
	{0, "\x00ntfsclone-image", image("ntfsclone", "")},
	{0, "\x3a\xff\x26\xed", image("Android sparse image", "")},
	{0, "EVF\x09\x0d\x0a\xff\x00", image("EWF", "")},
	{0, "rbd diff v", image("RBD diff", "")},
	{0, "rbd image v2\n", image("RBD export", "")},
	{0, "btrfs-stream\x00", image("Btrfs send stream", "")},
	{8, "\xac\xcb\xba\xf5\x02\x00\x00\x00", image("ZFS send stream", "")},
	{0, "\x1f\x8b\x08", archive("gzip")},
	{0, "\xfd7zXZ\x00", archive("xz")},
	{0, "\x28\xb5\x2f\xfd", archive("zstd")},
	{0, "\x50\x2a\x4d\x18", archive("zstd")}, // pzstd begins with a skippable frame
	{4, "1AY&SY", archive("bzip2")},
	{0, "\x04\x22\x4d\x18", archive("lz4")},
	{0, "\x89LZO\x00", archive("lzop")},
	{0, "PK\x03\x04", archive("zip")},
	{0, "7z\xbc\xaf\x27\x1c", archive("7z")},
	{0, "Rar!\x1a\x07", archive("RAR")},
	{0, "MSWIM\x00\x00\x00", archive("WIM")},
	{257, "ustar", archive("tar")},
}

// prober reads small parts of a file or a disk, and remembers the first error.
type prober struct {
	r      io.ReaderAt
	length int64
	err    error
}

// read returns n bytes, which are zeroes if they are outside the file or cannot be read.
func (p *prober) read(off int64, n int) []byte {
	b := make([]byte, n)
	if p.err == nil && off >= 0 && off <= p.length-int64(n) {
		_, p.err = p.r.ReadAt(b, off)
	}
	return b
}

func (p *prober) has(s signature) bool {
	if s.off < 0 {
		s.off += p.length
	}
	return string(p.read(s.off, len(s.magic))) == s.magic
}

// container returns the error for the first container that matches and whose signature is at a selected offset, or nil.
func (p *prober) container(selected func(off int64) bool) error {
	for _, c := range containers {
		if selected(c.off) && p.has(signature{c.off, c.magic}) {
			return &c.is
		}
	}
	return p.err
}

func fromStart(off int64) bool { return off >= 0 }

func fromEnd(off int64) bool { return off < 0 }

// warnOfContainer adds a warning if a file that the user has declared raw has the signature of another format. In
// some other products, the same option selects the format of the result.
func (m *Image) warnOfContainer(file *prober) {
	format, err := detect(file, "")
	name := string(format)
	if container, ok := errors.AsType[*ContainerError](err); ok {
		name = container.Name
	} else if format != Qcow2 {
		return
	}
	m.Warnings = append(m.Warnings, "the image has the signature of the format "+name+", but --format raw imports its bytes "+
		"without a conversion; unless it really is a raw disk, delete the volume, and import the image without --format")
}

// detect returns the format of a file. The name must not contradict the contents, because a guest can
// write any signature to a raw disk, and damage can destroy one.
func detect(file *prober, name string) (Format, error) {
	if err := file.container(fromStart); err != nil {
		return "", err
	}
	named := FormatOfName(name)
	if file.has(signature{0, qcow2.Magic}) {
		if named == Raw {
			return "", refuse(ErrFormat, "the file is named like a raw image, but begins with a qcow2 header")
		}
		return Qcow2, nil
	}
	if err := file.container(fromEnd); err != nil {
		return "", err
	}
	if named == Qcow2 {
		return Qcow2, nil // the validation reports the missing header
	}
	return Raw, nil
}
