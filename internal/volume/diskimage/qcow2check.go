package diskimage

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"math/bits"

	"github.com/blockhouse-san/blockhouse/internal/volume/sparse"
)

// use is how the tables of an image refer to a cluster of its file.
type use uint8

const (
	unused    use = iota
	exclusive     // by one table or one data cluster
	packed        // by any number of compressed clusters
)

// maxClusters limits the memory of a check. It allows a file of 64 TiB with the usual cluster size.
const maxClusters = 1 << 30

// checker validates the tables that describe the current contents of a qcow2 image.
type checker struct {
	*header
	file   io.ReaderAt
	length int64
	uses   []use // by cluster of the file
}

// checkQcow2 verifies that every table and data cluster is within the file, is aligned, overlaps
// nothing else and has a reference count. The format has no checksums for the data itself.
func checkQcow2(file io.ReaderAt, length int64) (warnings []string, err error) {
	h, err := readHeader(file, length)
	if err != nil {
		return nil, err
	}
	clusters := (length-1)/h.clusterSize() + 1
	if clusters > maxClusters {
		return nil, refuse(ErrUnsupported, "the file has more than %d clusters", maxClusters)
	}
	if h.NbSnapshots > 0 && h.SnapshotsOffset > math.MaxInt64 { // the library would panic
		return nil, refuse(ErrDamaged, "the snapshot table has the invalid offset %d", h.SnapshotsOffset)
	}
	c := &checker{header: h, file: file, length: length, uses: make([]use, clusters)}
	c.uses[0] = exclusive
	if err := c.checkL1(); err != nil {
		return nil, err
	}
	leaked, err := c.checkRefcounts()
	switch {
	case h.NbSnapshots > 0:
		warnings = append(warnings, "the image has internal snapshots, but only its current contents are used")
	case leaked > 0 && h.AutoclearFeatures == 0: // persistent bitmaps occupy clusters too
		warnings = append(warnings, fmt.Sprintf("the image has %d allocated clusters that no table refers to; "+
			"that is harmless after a crash of QEMU, but otherwise means that data is missing", leaked))
	}
	return warnings, err
}

// claim records that n bytes of the file are in use.
func (c *checker) claim(what string, at uint64, n int64, how use) error {
	switch {
	case how == exclusive && at%uint64(c.clusterSize()) != 0:
		return refuse(ErrDamaged, "%s at offset %d is not aligned to a cluster", what, at)
	case at > uint64(c.length) || n > c.length-int64(at):
		return refuse(ErrTruncated, "the file has %d bytes, but %s needs %d bytes at offset %d", c.length, what, n, at)
	}
	for i := int64(at) >> c.ClusterBits; i<<c.ClusterBits < int64(at)+n; i++ {
		if was := c.uses[i]; was == exclusive || was == packed && how == exclusive {
			return refuse(ErrDamaged, "%s at offset %d overlaps another part of the image", what, at)
		}
		c.uses[i] = how
	}
	return nil
}

// table claims and reads a table of n bytes.
func (c *checker) table(what string, at uint64, n int64) ([]uint64, error) {
	if err := c.claim(what, at, n, exclusive); err != nil {
		return nil, err
	}
	entries := make([]uint64, n/8)
	return entries, binary.Read(io.NewSectionReader(c.file, int64(at), n), binary.BigEndian, entries)
}

func (c *checker) checkL1() error {
	l1, err := c.table("the L1 table", c.L1TableOffset, 8*int64(c.L1Size))
	for i := 0; i < len(l1) && err == nil; i++ {
		if l1[i]&^(entryCopied|entryOffset) != 0 {
			return refuse(ErrDamaged, "entry %d of the L1 table is invalid", i)
		}
		if l1[i] != 0 {
			err = c.checkL2(l1[i]&entryOffset, int64(i)*c.l2Span())
		}
	}
	return err
}

// checkL2 checks the table that maps the disk from off onward.
func (c *checker) checkL2(at uint64, off int64) error {
	l2, err := c.table("an L2 table", at, c.clusterSize())
	for ; len(l2) > 0 && err == nil; l2, off = l2[c.l2Words():], off+c.clusterSize() {
		switch {
		case l2[0]&entryCompressed != 0:
			err = c.checkCompressed(l2[0])
		case c.subclusters():
			err = c.checkCluster(l2[0], l2[1], off)
		case l2[0] != 0:
			err = c.checkCluster(l2[0], 0, off)
		}
	}
	return err
}

// checkCompressed claims a compressed cluster. The file may end within its last sector.
func (c *checker) checkCompressed(entry uint64) error {
	at := entry & (1<<c.sectorsShift() - 1)
	moreSectors := entry &^ (entryCopied | entryCompressed) >> c.sectorsShift()
	last := max(at, (at/sectorSize+moreSectors)*sectorSize)
	return c.claim("a compressed cluster", at, int64(last-at)+1, packed)
}

// checkCluster claims the uncompressed cluster at the offset off of the disk. The file needs to
// contain only the bytes that are read.
func (c *checker) checkCluster(entry, bitmap uint64, off int64) error {
	at, allowed, n := entry&entryOffset, uint64(entryCopied|entryOffset), c.clusterSize()
	allocated, zero := uint32(bitmap), uint32(bitmap>>32)
	if c.subclusters() {
		n = n / 32 * int64(bits.Len32(allocated))
	} else if c.Version == 3 && entry&entryZero != 0 {
		allowed, n = allowed|entryZero, 0
	}
	if entry&^allowed != 0 || allocated&zero != 0 || at == 0 && n > 0 {
		return refuse(ErrDamaged, "the L2 entry for offset %d of the disk is invalid", off)
	}
	if n = min(n, int64(c.Size)-off); at == 0 || n <= 0 && at >= uint64(c.length) {
		return nil
	}
	return c.claim("a data cluster", at, max(n, 1), exclusive)
}

// checkRefcounts verifies that no cluster in use is marked as free. It returns the number of
// clusters for which the opposite is true.
func (c *checker) checkRefcounts() (leaked int, err error) {
	table, err := c.table("the refcount table", c.RefcountTableOffset, int64(c.RefcountTableClusters)*c.clusterSize())
	for _, at := range table {
		if at != 0 {
			err = cmp.Or(err, c.claim("a refcount block", at, c.clusterSize(), exclusive))
		}
	}
	if err != nil {
		return 0, err
	}
	counts := make([]byte, c.clusterSize())
	perBlock := 8 * len(counts) >> c.RefcountOrder
	for i, how := range c.uses {
		block := i / perBlock
		if i%perBlock == 0 {
			if block >= len(table) || table[block] == 0 {
				clear(counts)
			} else if _, err := c.file.ReadAt(counts, int64(table[block])); err != nil {
				return 0, err
			}
		}
		switch free := c.isFree(counts, i%perBlock); {
		case free && how != unused:
			return 0, refuse(ErrDamaged, "the cluster at offset %d is in use, but is marked as free", int64(i)*c.clusterSize())
		case !free && how == unused:
			leaked++
		}
	}
	return leaked, nil
}

// isFree reports whether entry i of a refcount block is 0.
func (c *checker) isFree(counts []byte, i int) bool {
	width := 1 << c.RefcountOrder
	bit := i * width
	if width < 8 {
		return counts[bit/8]>>(bit%8)&(1<<width-1) == 0
	}
	return sparse.IsZero(counts[i*width/8:][:width/8])
}
