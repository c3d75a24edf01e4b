package diskimage

import (
	"os"

	"github.com/lima-vm/go-qcow2reader/image/qcow2"
)

// signatures identifies the files that must not be mistaken for raw images. A negative offset counts
// from the end of the file.
var signatures = []struct {
	name   string
	off    int64
	magic  string
	reason error
}{
	{"VMDK", 0, "KDMV", ErrUnsupported},
	{"VMDK", 0, "# Disk DescriptorFile", ErrUnsupported},
	{"VMDK", 0, "COWD", ErrUnsupported},
	{"VHDX", 0, "vhdxfile", ErrUnsupported},
	{"VHD", -sectorSize, "conectix", ErrUnsupported},
	{"VHD", 0, "conectix", ErrUnsupported}, // a truncated file has only this copy of the footer
	{"Parallels", 0, "WithoutFreeSpace", ErrUnsupported},
	{"Parallels", 0, "WithouFreSpacExt", ErrUnsupported},
	{"VDI", 64, "\x7f\x10\xda\xbe", ErrUnsupported},
	{"QED", 0, "QED\x00", ErrUnsupported},
	{"gzip", 0, "\x1f\x8b\x08", ErrFormat},
	{"xz", 0, "\xfd7zXZ\x00", ErrFormat},
	{"zstd", 0, "\x28\xb5\x2f\xfd", ErrFormat},
	{"bzip2", 4, "1AY&SY", ErrFormat},
	{"zip", 0, "PK\x03\x04", ErrFormat},
	{"tar", 257, "ustar", ErrFormat},
}

// detect returns the format of a file of the given length. The name must not contradict the
// contents, because a guest can write any signature to a raw disk, and damage can destroy one.
func detect(f *os.File, length int64) (Format, error) {
	var failure error
	has := func(off int64, magic string) bool {
		if off < 0 {
			off += length
		}
		if failure != nil || off < 0 || off+int64(len(magic)) > length {
			return false
		}
		p := make([]byte, len(magic))
		_, failure = f.ReadAt(p, off)
		return string(p) == magic
	}
	named := FormatOfName(f.Name())
	if has(0, qcow2.Magic) {
		if named == Raw {
			return "", refuse(ErrFormat, "the file is named like a raw image, but begins with a qcow2 header")
		}
		return Qcow2, nil
	}
	for _, s := range signatures {
		if has(s.off, s.magic) {
			return "", refuse(s.reason, "the file has the format %s, not raw or qcow2", s.name)
		}
	}
	if named == Qcow2 {
		return Qcow2, failure // the validation reports the missing header
	}
	return Raw, failure
}
