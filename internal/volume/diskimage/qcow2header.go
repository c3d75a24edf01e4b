package diskimage

import (
	"encoding/binary"
	"io"

	"github.com/lima-vm/go-qcow2reader/image/qcow2"
)

// Bits of the entries in the L1 and L2 tables.
const (
	entryCopied     = 1 << 63 // the reference count is exactly 1
	entryCompressed = 1 << 62
	entryZero       = 1
	entryOffset     = 1<<56 - 1<<9
)

// maxTable is QEMU's limit for the L1 table in bytes. The refcount table is smaller.
const maxTable = 32 << 20

// header is the header of a qcow2 image of version 3.
type header struct {
	qcow2.HeaderFieldsV2
	qcow2.HeaderFieldsV3
}

// readHeader returns the header of a supported image. For version 2 it supplies the implied fields.
func readHeader(file io.ReaderAt, length int64) (*header, error) {
	h := new(header)
	if length < sectorSize {
		return nil, refuse(ErrTruncated, "the file ends within the qcow2 header")
	}
	if err := binary.Read(io.NewSectionReader(file, 0, length), binary.BigEndian, h); err != nil {
		return nil, err
	}
	switch {
	case string(h.Magic[:]) != qcow2.Magic:
		return nil, refuse(ErrFormat, "the file does not begin with a qcow2 header")
	case h.Version == 2:
		h.HeaderFieldsV3 = plainV3()
	case h.Version != 3:
		return nil, refuse(ErrUnsupported, "it has qcow version %d, not 2 or 3", h.Version)
	}
	return h, h.check()
}

// plainV3 returns the fields of an image that has no optional features and 16-bit reference counts.
func plainV3() qcow2.HeaderFieldsV3 {
	return qcow2.HeaderFieldsV3{RefcountOrder: 4, HeaderLength: uint32(binary.Size(header{}))}
}

func (h *header) check() error {
	switch {
	case h.BackingFileOffset != 0:
		return refuse(ErrUnsupported, "it depends on a backing file")
	case h.has(qcow2.IncompatibleFeaturesExternalDataFileBit):
		return refuse(ErrUnsupported, "its data is in an external file")
	case h.CryptMethod != qcow2.CryptMethodNone:
		return refuse(ErrUnsupported, "it is encrypted")
	case h.IncompatibleFeatures>>(qcow2.IncompatibleFeaturesExtendedL2EntriesBit+1) != 0:
		return refuse(ErrUnsupported, "it needs unknown features (%#x)", uint64(h.IncompatibleFeatures))
	case h.has(qcow2.IncompatibleFeaturesCorruptBit):
		return refuse(ErrDamaged, "QEMU has marked it as corrupt")
	case h.has(qcow2.IncompatibleFeaturesDirtyBit):
		return refuse(ErrDamaged, "it was not closed properly")
	case h.ClusterBits < 9 || h.ClusterBits > 21 || h.subclusters() && h.ClusterBits < 14:
		return refuse(ErrDamaged, "the cluster size 2^%d is invalid", h.ClusterBits)
	case h.RefcountOrder > 6 || h.HeaderLength < plainV3().HeaderLength || int64(h.HeaderLength) > h.clusterSize():
		return refuse(ErrDamaged, "the header is invalid")
	case h.Size == 0:
		return refuse(ErrUnsupported, "the size of its disk is 0")
	case h.L1Size > maxTable/8 || int64(h.RefcountTableClusters) > maxTable/h.clusterSize():
		return refuse(ErrDamaged, "the L1 table or the refcount table exceeds %d MiB", maxTable>>20)
	case h.Size > uint64(h.L1Size)*uint64(h.l2Span()):
		return refuse(ErrDamaged, "the L1 table is too small for a disk of %d bytes", h.Size)
	}
	return nil
}

func (h *header) has(feature int) bool { return h.IncompatibleFeatures>>feature&1 != 0 }
func (h *header) subclusters() bool    { return h.has(qcow2.IncompatibleFeaturesExtendedL2EntriesBit) }
func (h *header) clusterSize() int64   { return 1 << h.ClusterBits }

// l2Words returns the number of 64-bit words in an L2 entry.
func (h *header) l2Words() int {
	if h.subclusters() {
		return 2
	}
	return 1
}

// l2Span returns the bytes of the disk that one L2 table maps.
func (h *header) l2Span() int64 { return h.clusterSize() / int64(8*h.l2Words()) * h.clusterSize() }

// sectorsShift returns the position of the sector count in the L2 entry of a compressed cluster. The
// bits below it are the offset in the file.
func (h *header) sectorsShift() uint32 { return 70 - h.ClusterBits }
