package grow

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
)

// OpenMeta mounts the system files of the filesystem that is mounted at point. The mount is
// detached, so it appears in no directory tree and disappears when the process exits for any
// reason. dir is the path to the system files until done is called.
func OpenMeta(point string) (dir string, done func() error, err error) {
	bad := func(err error) (string, func() error, error) {
		return "", nil, fmt.Errorf("open the system files of %s: %w", point, err)
	}
	ctx, err := unix.Fsopen("gfs2meta", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return bad(err)
	}
	defer unix.Close(ctx) //nolint:errcheck // it holds nothing
	if err := unix.FsconfigSetString(ctx, "source", point); err != nil {
		return bad(err)
	}
	if err := unix.FsconfigCreate(ctx); err != nil {
		return bad(err)
	}
	fd, err := unix.Fsmount(ctx, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return bad(err)
	}
	return fmt.Sprintf("/proc/self/fd/%d", fd), func() error { return unix.Close(fd) }, nil
}

// A mounted filesystem is changed through the kernel. A mount of type gfs2meta exposes the system
// files, and the kernel journals every write to them and locks it against the other nodes. New
// structures are written completely before a directory entry or the length of rindex makes them
// part of the filesystem.
//
// Never look up an existing file in per_node. This node's kernel holds the locks of those files
// while the filesystem is mounted, so the caller would block indefinitely.

// ErrConcurrent means that another process, on any host, is growing the filesystem.
var ErrConcurrent = errors.New("another process is growing the filesystem")

// Lock takes the cluster-wide lock that a caller must hold from PlanOnline until Online returns. Without
// it, two processes would add the same resource groups. It does not wait.
func Lock(meta string) (unlock func(), err error) {
	ri, err := os.Open(filepath.Join(meta, "rindex"))
	if err != nil {
		return nil, err
	}
	unlock = func() { _ = ri.Close() } // nothing was written
	if err := filelock.Try(ri, filelock.Exclusive); err != nil {
		unlock()
		return nil, fmt.Errorf("%w: %w", ErrConcurrent, err)
	}
	return unlock, nil
}

// PlanOnline is like Plan for a mounted filesystem whose system files are at meta. It uses f only
// for the geometry and the device size.
func PlanOnline(meta string, f *fs.FS, align mkfs.Align) (Room, error) {
	rgs, err := readRindex(meta)
	if err != nil {
		return Room{}, err
	}
	return plan(f, rgs, align)
}

func readRindex(meta string) ([]ondisk.Rindex, error) {
	b, err := os.ReadFile(filepath.Join(meta, "rindex"))
	if err != nil {
		return nil, fmt.Errorf("read rindex: %w", err)
	}
	rgs := make([]ondisk.Rindex, len(b)/ondisk.RindexSize)
	for i := range rgs {
		if err := rgs[i].Decode(b[i*ondisk.RindexSize:]); err != nil {
			return nil, err
		}
	}
	return rgs, nil
}

// Online adds the resource groups of p to a mounted filesystem. It returns ErrConcurrent if the
// filesystem has grown since p was planned.
func Online(meta string, dev journal.Device, f *fs.FS, p Room) (err error) {
	rgs, err := readRindex(meta)
	if err != nil {
		return err
	}
	if len(rgs) > 0 && rgs[len(rgs)-1].Addr >= p.RGs[0].Addr {
		return ErrConcurrent
	}
	if err := writeRGs(dev, f, p.RGs); err != nil {
		return err
	}
	if err := dev.Flush(); err != nil {
		return fmt.Errorf("flush new resource groups: %w", err)
	}
	ri, err := os.OpenFile(filepath.Join(meta, "rindex"), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, ri.Close()) }()
	st, err := ri.Stat()
	if err != nil {
		return err
	}
	// An interrupted gfs2_grow may have left a partial entry.
	size := st.Size() - st.Size()%ondisk.RindexSize
	b := make([]byte, len(p.RGs)*ondisk.RindexSize)
	for i, r := range p.RGs {
		if err := r.Encode(b[i*ondisk.RindexSize:]); err != nil {
			return err
		}
	}
	// Write the first entry separately. mkfs leaves space for it, and on a full filesystem the new
	// group provides the blocks for the other entries.
	for _, part := range [][]byte{b[:ondisk.RindexSize], b[ondisk.RindexSize:]} {
		n, err := ri.WriteAt(part, size)
		if err == nil {
			err = ri.Sync()
		}
		if err != nil {
			whole := size + int64(n-n%ondisk.RindexSize)
			return errors.Join(fmt.Errorf("extend rindex: %w", err), ri.Truncate(whole))
		}
		size += int64(n)
	}
	// Reserve space for one more entry, so that the next grow does not need a free block.
	_ = unix.Fallocate(int(ri.Fd()), unix.FALLOC_FL_KEEP_SIZE, size, ondisk.RindexSize)
	return nil
}

// newInode is the temporary name of a file until it is complete. gfs2-utils uses the same name, so
// each tool removes a file that the other has left behind. fsck does not treat the file as an
// error.
const newInode = "new_inode"

// AddJournalsOnline adds n journals of mb megabytes to the filesystem whose system files are at
// meta. It returns ErrSpace if they do not fit. The filesystem is then unchanged, except for any
// complete journals that were already added, which p.New includes.
func AddJournalsOnline(meta string, f *fs.FS, n, mb, quotaMB int, progress func(done, total int)) (p JournalPlan, err error) {
	g := f.Geometry()
	p = JournalPlan{MB: mb, QuotaMB: quotaMB, BlockSize: g.BlockSize}
	dir, err := os.Open(filepath.Join(meta, "jindex"))
	if err != nil {
		return p, err
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	// With lock_dlm, this lock is cluster-wide.
	if err := filelock.Try(dir, filelock.Exclusive); err != nil {
		return p, fmt.Errorf("another process is adding journals: %w", err)
	}
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return p, err
	}
	for _, s := range names {
		if strings.HasPrefix(s, "journal") {
			p.Old++
		}
	}
	p.New = p.Old
	var st unix.Statfs_t
	if err := unix.Statfs(meta, &st); err != nil {
		return p, err
	}
	p.Free, p.Need = st.Bfree, need(g, n, mb, quotaMB)
	if p.Free < p.Need {
		return p, ErrSpace
	}
	for i := range n {
		if err := addOnline(meta, g, p.Old+i, mb, quotaMB); err != nil {
			if errors.Is(err, unix.ENOSPC) {
				err = ErrSpace
			}
			return p, fmt.Errorf("add journal %d: %w", p.Old+i, err)
		}
		if err := dir.Sync(); err != nil {
			return p, fmt.Errorf("sync jindex: %w", err)
		}
		p.New++
		if progress != nil {
			progress(i+1, n)
		}
	}
	return p, nil
}

// addOnline creates the four files of journal j under temporary names and then renames them. The
// journal is renamed last, because a mounting node may use any journal that it finds in jindex.
func addOnline(meta string, g ondisk.Geometry, j, mb, quotaMB int) (err error) {
	num := strconv.Itoa(j)
	files := []struct {
		tmp, to string
		size    int64
		jdata   bool
		format  func(blk []byte, jinode, addr uint64, i uint32)
	}{
		{newInode + ".r", "per_node/inum_range" + num, ondisk.InumRangeSize, true, nil},
		{newInode + ".s", "per_node/statfs_change" + num, ondisk.StatfsChangeSize, true, nil},
		{newInode + ".q", "per_node/quota_change" + num, int64(quotaMB) << 20, false,
			func(b []byte, _, _ uint64, _ uint32) { ondisk.PutMeta(b, ondisk.TypeQC) }},
		{newInode, "jindex/journal" + num, int64(mb) << 20, false, func(b []byte, jinode, addr uint64, i uint32) {
			journal.FormatBlock(b, jinode, addr, i, uint64(i))
		}},
	}
	moved := 0
	defer func() {
		if err == nil {
			return
		}
		for i, f := range files {
			path := filepath.Join(meta, f.tmp)
			if i < moved {
				path = filepath.Join(meta, f.to)
			}
			if rm := os.Remove(path); rm != nil && !errors.Is(rm, os.ErrNotExist) {
				err = errors.Join(err, rm)
			}
		}
	}()
	for _, f := range files {
		if err := writeSystem(filepath.Join(meta, f.tmp), g, f.size, f.jdata, f.format); err != nil {
			return err
		}
	}
	for _, f := range files {
		//nolint:forbidigo // these are system files of a mounted GFS2, whose journal orders the renames
		if err := os.Rename(filepath.Join(meta, f.tmp), filepath.Join(meta, f.to)); err != nil {
			return err
		}
		moved++
	}
	return nil
}

// writeSystem writes a file of size bytes and makes it durable. If format is nil, the file contains
// zeros. Otherwise format fills each block and receives the block's address on the device.
func writeSystem(path string, g ondisk.Geometry, size int64, jdata bool,
	format func(b []byte, jinode, addr uint64, i uint32)) (err error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	fd := int(f.Fd())
	if jdata {
		const journalData = 0x4000 // FS_JOURNAL_DATA_FL, linux/fs.h
		if err := unix.IoctlSetPointerInt(fd, unix.FS_IOC_SETFLAGS, journalData); err != nil {
			return fmt.Errorf("enable data journaling on %s: %w", path, err)
		}
	}
	if format == nil {
		if _, err := f.Write(make([]byte, size)); err != nil {
			return err
		}
		return f.Sync()
	}
	if err := unix.Fallocate(fd, 0, 0, size); err != nil {
		return fmt.Errorf("allocate %s: %w", path, err)
	}
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return err
	}
	exts, err := extents(f, size)
	if err != nil {
		return fmt.Errorf("map %s: %w", path, err)
	}
	buf := make([]byte, min(size, writeBytes))
	for off := int64(0); off < size; off += int64(len(buf)) {
		p := buf[:min(int64(len(buf)), size-off)]
		clear(p)
		for k := int64(0); k < int64(len(p)); k += int64(g.BlockSize) {
			for off+k >= exts[0].logical+exts[0].length {
				exts = exts[1:]
			}
			addr := uint64(exts[0].physical+off+k-exts[0].logical) >> g.Shift
			format(p[k:k+int64(g.BlockSize)], st.Ino, addr, uint32((off+k)>>g.Shift))
		}
		if _, err := f.WriteAt(p, off); err != nil {
			return err
		}
	}
	return f.Sync()
}

// extent maps a range of a file to its location on the device, in bytes.
type extent struct{ logical, physical, length int64 }

// extents returns the extents of the first size bytes of f (FS_IOC_FIEMAP, linux/fiemap.h). A hole
// is an error.
func extents(f *os.File, size int64) ([]extent, error) {
	const (
		fiemap  = 0xC020660B // _IOWR('f', 11, struct fiemap)
		head    = 32
		each    = 56
		perCall = 64
	)
	ne := binary.NativeEndian
	var out []extent
	for at := int64(0); at < size; {
		b := make([]byte, head+each*perCall)
		ne.PutUint64(b, uint64(at))
		ne.PutUint64(b[8:], uint64(size-at))
		ne.PutUint32(b[16:], 1) // FIEMAP_FLAG_SYNC
		ne.PutUint32(b[24:], perCall)
		if _, _, e := unix.Syscall(unix.SYS_IOCTL, f.Fd(), fiemap, uintptr(unsafe.Pointer(&b[0]))); e != 0 {
			return nil, e
		}
		n := int(ne.Uint32(b[20:]))
		for i := range min(n, perCall) {
			e := b[head+each*i:]
			x := extent{int64(ne.Uint64(e)), int64(ne.Uint64(e[8:])), int64(ne.Uint64(e[16:]))}
			if x.logical > at || x.length <= 0 {
				n = 0
				break
			}
			out, at = append(out, x), x.logical+x.length
		}
		if n == 0 {
			return nil, fmt.Errorf("%w: no block is allocated at offset %d", fs.ErrCorrupt, at)
		}
	}
	return out, nil
}
