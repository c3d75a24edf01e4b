package diskimage

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"slices"

	"github.com/klauspost/compress/flate"
	"github.com/lima-vm/go-qcow2reader/image/qcow2"

	"github.com/blockhouse-san/blockhouse/internal/volume/sparse"
)

const (
	writtenClusterBits = 16
	// deflateWindow is the size of the window with which QEMU decompresses a cluster.
	deflateWindow = 4096
)

// qcow2Writer appends the clusters of a disk to a file, each L2 table after its data, and the other
// tables at the end. It writes the header last, so an unfinished file is not a qcow2 image.
type qcow2Writer struct {
	header
	file io.WriterAt
	err  error // the first error of the file or the compressor

	next      int64    // the lowest offset of the disk that may be written
	refcounts []uint16 // by cluster of the file
	l1        []uint64
	l2        []uint64 // the table for l1[l2Index], or nil
	l2Index   int64

	deflate    *flate.Writer // nil without compression
	compressed bytes.Buffer
	packAt     int64 // the end of the last compressed cluster in the file
}

// NewQcow2Writer returns a Writer that makes an empty file a qcow2 image, version 3, of a disk of
// size bytes. It needs 32 MiB of memory for each TiB of the file.
func NewQcow2Writer(file io.WriterAt, size int64, compress bool) (Writer, error) {
	w := &qcow2Writer{file: file, refcounts: []uint16{1}}
	copy(w.Magic[:], qcow2.Magic)
	w.Version, w.ClusterBits, w.Size, w.HeaderFieldsV3 = 3, writtenClusterBits, uint64(size), plainV3()
	tables := (size-1)/w.l2Span() + 1
	if tables > maxTable/8 {
		return nil, fmt.Errorf("a disk of %d bytes is too large for qcow2", size)
	}
	w.L1Size, w.l1 = uint32(tables), make([]uint64, tables)
	if compress {
		w.deflate, w.err = flate.NewWriterWindow(&w.compressed, deflateWindow)
	}
	return w, w.err
}

func (w *qcow2Writer) Write(p []byte, off int64) error {
	if off < w.next || off%WriteUnit != 0 || off+int64(len(p)) > int64(w.Size) {
		return fmt.Errorf("write %d bytes at offset %d of a qcow2 image: the range is out of order or invalid", len(p), off)
	}
	w.next = off + int64(len(p))
	for cluster := range slices.Chunk(p, WriteUnit) {
		if !sparse.IsZero(cluster) {
			w.addCluster(append(cluster, make([]byte, WriteUnit-len(cluster))...), off)
		}
		off += WriteUnit
	}
	return w.err
}

func (w *qcow2Writer) addCluster(p []byte, off int64) {
	if index := off / w.l2Span(); w.l2 == nil || index != w.l2Index {
		w.writeL2()
		w.l2, w.l2Index = make([]uint64, WriteUnit/8), index
	}
	entry := &w.l2[off%w.l2Span()/WriteUnit]
	if small := w.compress(p); small != nil {
		*entry = w.pack(small)
		return
	}
	at := w.allocate(1)
	w.writeAt(p, at)
	*entry = uint64(at) | entryCopied
}

// compress returns the compressed form of a cluster, or nil if the cluster is to be stored as it is.
func (w *qcow2Writer) compress(p []byte) []byte {
	if w.deflate == nil || w.err != nil {
		return nil
	}
	w.compressed.Reset()
	w.deflate.Reset(&w.compressed)
	if _, w.err = w.deflate.Write(p); w.err == nil {
		w.err = w.deflate.Close()
	}
	if w.err != nil || w.compressed.Len() >= len(p) {
		return nil
	}
	return w.compressed.Bytes()
}

// pack stores a compressed cluster right after the previous one if there is room, and returns its
// L2 entry.
func (w *qcow2Writer) pack(p []byte) uint64 {
	at, n := w.packAt, int64(len(p))
	room := -at & (WriteUnit - 1)
	switch {
	case n <= room:
		w.refcounts[at/WriteUnit]++
	case room > 0 && at+room == w.end(): // the data continues in the next cluster
		w.refcounts[at/WriteUnit]++
		w.allocate(1)
	default:
		at = w.allocate(1)
	}
	w.writeAt(p, at)
	w.packAt = at + n
	moreSectors := (at+n-1)/sectorSize - at/sectorSize
	return entryCompressed | uint64(moreSectors)<<w.sectorsShift() | uint64(at)
}

func (w *qcow2Writer) end() int64 { return int64(len(w.refcounts)) * WriteUnit }

// allocate adds clusters to the file, and returns the offset of the first.
func (w *qcow2Writer) allocate(clusters int) int64 {
	at := w.end()
	for range clusters {
		w.refcounts = append(w.refcounts, 1)
	}
	return at
}

func clustersFor(bytes int) int { return (bytes + WriteUnit - 1) / WriteUnit }

func (w *qcow2Writer) writeAt(p []byte, at int64) {
	if w.err == nil {
		_, w.err = w.file.WriteAt(p, at)
	}
}

// writeTable writes a table or the header, padded to whole clusters.
func (w *qcow2Writer) writeTable(table any, at int64) {
	p := make([]byte, clustersFor(binary.Size(table))*WriteUnit)
	if w.err == nil {
		_, w.err = binary.Encode(p, binary.BigEndian, table)
	}
	w.writeAt(p, at)
}

func (w *qcow2Writer) writeL2() {
	if w.l2 != nil {
		at := w.allocate(1)
		w.writeTable(w.l2, at)
		w.l1[w.l2Index], w.l2 = uint64(at)|entryCopied, nil
	}
}

// writeRefcounts appends the refcount blocks and their table, which also count their own clusters.
func (w *qcow2Writer) writeRefcounts() {
	blocks := 1
	for blocks < clustersFor(2*(len(w.refcounts)+blocks+clustersFor(8*blocks))) {
		blocks++
	}
	tableClusters := clustersFor(8 * blocks)
	blocksAt, tableAt := w.allocate(blocks), w.allocate(tableClusters)
	table := make([]uint64, blocks)
	for i := range table {
		table[i] = uint64(blocksAt) + uint64(i)*WriteUnit
	}
	w.writeTable(w.refcounts, blocksAt)
	w.writeTable(table, tableAt)
	w.RefcountTableOffset, w.RefcountTableClusters = uint64(tableAt), uint32(tableClusters)
}

func (w *qcow2Writer) Finish() error {
	w.writeL2()
	at := w.allocate(clustersFor(8 * len(w.l1)))
	w.writeTable(w.l1, at)
	w.L1TableOffset = uint64(at)
	w.writeRefcounts()
	w.writeTable(&w.header, 0)
	return w.err
}
