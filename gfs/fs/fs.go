package fs

import (
	"errors"
	"fmt"
	"io"
	"sort"
	"strconv"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// Reader is the device that holds a filesystem. Offsets and lengths are in bytes and are multiples
// of the filesystem's block size, except for the first read of the superblock (512 bytes at 64
// KiB).
type Reader interface {
	io.ReaderAt
	Size() int64
}

// FS is a filesystem opened for reading. It is a Store whose modifying methods return ErrReadOnly.
// It is not safe for concurrent use.
type FS struct {
	dev   Reader
	Super ondisk.Superblock
	geom  ondisk.Geometry

	// cache is a small direct-mapped cache. Metadata walks keep returning to the same few blocks,
	// such as directory dinodes and indirect blocks.
	cache [cacheSlots]cached

	rgs      []ondisk.Rindex // sorted by address; nil until read
	believed []ondisk.Rindex // if not nil, overrides the rindex file
}

const cacheSlots = 256

type cached struct {
	addr uint64
	b    []byte
}

// Open reads and validates the superblock. It wraps the errors of ondisk.ReadSuperblock (GFS1, a
// newer format, damage).
func Open(dev Reader) (*FS, error) {
	b := make([]byte, 512)
	if _, err := dev.ReadAt(b, ondisk.SBOffset); err != nil {
		return nil, fmt.Errorf("read superblock: %w", err)
	}
	sb, g, err := ondisk.ReadSuperblock(b)
	if err != nil {
		return nil, fmt.Errorf("superblock at byte %d: %w", ondisk.SBOffset, err)
	}
	return &FS{dev: dev, Super: sb, geom: g}, nil
}

// With opens a filesystem using sb instead of the superblock on the device.
func With(dev Reader, sb ondisk.Superblock) (*FS, error) {
	g, err := ondisk.NewGeometry(int(sb.BlockSize))
	return &FS{dev: dev, Super: sb, geom: g}, err
}

// Geometry implements Store.
func (f *FS) Geometry() ondisk.Geometry { return f.geom }

// Device returns the device that was passed to Open.
func (f *FS) Device() Reader { return f.dev }

// Blocks returns the number of whole blocks on the device.
func (f *FS) Blocks() uint64 { return uint64(f.dev.Size()) >> f.geom.Shift }

// Block implements Store. The returned slice belongs to the cache and must not be modified.
func (f *FS) Block(addr uint64) ([]byte, error) {
	if addr >= f.Blocks() {
		return nil, fmt.Errorf("read block %d: %w: the device has only %d blocks", addr, ErrRange, f.Blocks())
	}
	c := &f.cache[addr%cacheSlots]
	if c.b != nil && c.addr == addr {
		return c.b, nil
	}
	b := make([]byte, f.geom.BlockSize) // a new buffer, because callers may still hold the old one
	if _, err := f.dev.ReadAt(b, int64(addr<<f.geom.Shift)); err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("read block %d: %w", addr, err)
	}
	c.addr, c.b = addr, b
	return b, nil
}

// ReadBlocks fills p with consecutive blocks starting at addr, bypassing the cache.
func (f *FS) ReadBlocks(p []byte, addr uint64) error {
	n := uint64(len(p)) >> f.geom.Shift
	if addr+n > f.Blocks() || addr+n < addr {
		return fmt.Errorf("read %d blocks at %d: %w: the device has only %d blocks", n, addr, ErrRange, f.Blocks())
	}
	if _, err := f.dev.ReadAt(p, int64(addr<<f.geom.Shift)); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("read %d blocks at %d: %w", n, addr, err)
	}
	return nil
}

// Drop invalidates the cache. Call it after writing to the device.
func (f *FS) Drop() {
	clear(f.cache[:])
	f.rgs = nil
}

// Dirty implements Store. It returns ErrReadOnly, because changes require a Tx.
func (f *FS) Dirty(uint64) ([]byte, error) { return nil, ErrReadOnly }

// NewBlock implements Store. It returns ErrReadOnly.
func (f *FS) NewBlock(uint64) ([]byte, error) { return nil, ErrReadOnly }

// Alloc implements Store. It returns ErrReadOnly.
func (f *FS) Alloc(bool) (uint64, error) { return 0, ErrReadOnly }

// Free implements Store. It returns ErrReadOnly.
func (f *FS) Free(uint64) error { return ErrReadOnly }

// Master reads the master directory, which the superblock points to.
func (f *FS) Master() (*Inode, error) { return ReadInode(f, f.Super.Master.Addr) }

// Root reads the root directory, which the superblock points to.
func (f *FS) Root() (*Inode, error) { return ReadInode(f, f.Super.Root.Addr) }

// System reads an inode below the master directory, such as System("jindex") or System("per_node",
// "statfs_change0").
func (f *FS) System(path ...string) (*Inode, error) { return system(f, f.Super.Master.Addr, path) }

func system(s Store, master uint64, path []string) (*Inode, error) {
	ip, err := ReadInode(s, master)
	for _, name := range path {
		if err != nil {
			return nil, err
		}
		ip, err = ip.Open(name)
	}
	return ip, err
}

// Journals returns the number of consecutive entries journal0, journal1, ... in jindex.
func (f *FS) Journals() (int, error) { return journals(f, f.Super.Master.Addr) }

func journals(s Store, master uint64) (int, error) {
	ji, err := system(s, master, []string{"jindex"})
	if err != nil {
		return 0, err
	}
	n := 0
	for {
		_, err := ji.Lookup("journal" + strconv.Itoa(n))
		if errors.Is(err, ErrNotExist) {
			return n, nil
		}
		if err != nil {
			return 0, err
		}
		n++
	}
}

// Journal reads the inode of journal n.
func (f *FS) Journal(n int) (*Inode, error) { return f.System("jindex", "journal"+strconv.Itoa(n)) }

// RGs returns the entries of the rindex file, sorted by address. The slice belongs to the FS.
func (f *FS) RGs() ([]ondisk.Rindex, error) {
	if f.believed != nil {
		return f.believed, nil
	}
	if f.rgs == nil {
		rgs, err := readRindex(f, f.Super.Master.Addr)
		if err != nil {
			return nil, err
		}
		f.rgs = rgs
	}
	return f.rgs, nil
}

// Believe makes RGs return rgs instead of the content of the rindex file. It is for a caller that
// has located the resource groups and is about to recreate that file. Passing nil removes the
// override.
func (f *FS) Believe(rgs []ondisk.Rindex) { f.believed = rgs }

func readRindex(s Store, master uint64) ([]ondisk.Rindex, error) {
	ip, err := system(s, master, []string{"rindex"})
	if err != nil {
		return nil, err
	}
	b, err := ip.ReadAll(1 << 32)
	if err != nil {
		return nil, fmt.Errorf("read rindex: %w", err)
	}
	// Ignore a partial entry at the end, which an interrupted gfs2_grow may have left.
	rgs := make([]ondisk.Rindex, len(b)/ondisk.RindexSize)
	for i := range rgs {
		if err := rgs[i].Decode(b[i*ondisk.RindexSize:]); err != nil {
			return nil, err
		}
	}
	if len(rgs) == 0 {
		return nil, fmt.Errorf("read rindex: %w: no entries", ErrCorrupt)
	}
	sort.SliceStable(rgs, func(i, j int) bool { return rgs[i].Addr < rgs[j].Addr })
	return rgs, nil
}

// FindRG returns the index of the resource group that contains block addr, or -1 if no group does.
// data is true for a data block and false for a header or bitmap block.
func FindRG(rgs []ondisk.Rindex, addr uint64) (i int, data bool) {
	i = sort.Search(len(rgs), func(k int) bool { return rgs[k].Addr > addr }) - 1
	if i < 0 {
		return -1, false
	}
	r := &rgs[i]
	switch {
	case addr < r.Data0:
		return i, false
	case addr < r.Data0+uint64(r.Data):
		return i, true
	}
	return -1, false
}

// End returns the first block after the last resource group.
func End(rgs []ondisk.Rindex) (last uint64) {
	for _, r := range rgs {
		last = max(last, r.Data0+uint64(r.Data))
	}
	return last
}

// State returns the state of a block according to its bitmap.
func (f *FS) State(addr uint64) (ondisk.BlockState, error) {
	rgs, err := f.RGs()
	if err != nil {
		return 0, err
	}
	i, data := FindRG(rgs, addr)
	if i < 0 || !data {
		return 0, fmt.Errorf("block %d: %w: it is not in any resource group", addr, ErrRange)
	}
	blk, off, sh := f.geom.BitmapOffset(addr - rgs[i].Data0)
	b, err := f.Block(rgs[i].Addr + uint64(blk))
	if err != nil {
		return 0, err
	}
	return ondisk.BlockState(b[off]>>sh) & 3, nil
}

// Statfs reads the master statfs file and adds the local changes of every node,
// as a mount after a clean shutdown would.
func (f *FS) Statfs() (ondisk.StatfsChange, error) {
	sc, err := readStatfs(f, f.Super.Master.Addr, "statfs")
	if err != nil {
		return sc, err
	}
	n, err := f.Journals()
	if err != nil {
		return sc, err
	}
	for i := range n {
		d, err := readStatfs(f, f.Super.Master.Addr, "per_node", "statfs_change"+strconv.Itoa(i))
		if err != nil {
			return sc, err
		}
		sc.Total, sc.Free, sc.Dinodes = sc.Total+d.Total, sc.Free+d.Free, sc.Dinodes+d.Dinodes
	}
	return sc, nil
}

func readStatfs(s Store, master uint64, path ...string) (ondisk.StatfsChange, error) {
	var sc ondisk.StatfsChange
	ip, err := system(s, master, path)
	if err != nil {
		return sc, err
	}
	b, err := ip.ReadAll(4096)
	if err != nil {
		return sc, err
	}
	return sc, sc.Decode(b)
}

// Lookup reads the inode at a path below the root directory; symbolic links are
// not followed.
func (f *FS) Lookup(path ...string) (*Inode, error) { return system(f, f.Super.Root.Addr, path) }
