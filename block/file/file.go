// Package file implements a backing store on a regular file or a block device. It uses direct I/O
// where the filesystem allows it, fdatasync, hole punching, and an exclusive lock so that two
// processes never serve the same store.
package file

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
)

// Cache selects how the store uses the page cache.
type Cache uint8

// Cache modes.
const (
	// Direct bypasses the page cache (O_DIRECT) where possible and falls back to
	// Buffered with a logged reason. Writes are durable after Flush.
	Direct Cache = iota
	// Sync is like Direct, but every write is durable when it returns (WCE=0).
	Sync
	// Buffered goes through the page cache.
	Buffered
)

func (c Cache) String() string { return [...]string{"direct", "sync", "buffered"}[c%3] }

// ErrInUse means that the store is already open, in another process or in this one.
var ErrInUse = errors.New("backing store is in use")

// Options configures Create and Open. The zero value selects direct I/O and 512-byte blocks.
type Options struct {
	BlockSize int // logical block, 512 or 4096; 0 = 512
	ReadOnly  bool
	Cache     Cache
	Logger    *zap.Logger // nil = none
	// Least is the size of the volume in bytes if the store is managed externally, and 0 if
	// Blockhouse owns the store. For an external store, a partial block at the end is ignored, and
	// Resize never enlarges the file or device.
	Least int64
	// Room reserves free space in a filesystem, if the store is a file on it; nil = none.
	Room *Room
	// Marker records that a sync is in progress or has failed; nil = nothing records it.
	Marker *SyncMarker
	// KeepAllocated prevents discards from freeing the disk space of a file (see Allocate).
	KeepAllocated bool
	// ExtentHint is the extent size hint in bytes that Create gives a file on XFS; 0 = none.
	ExtentHint int64
}

// File is an open store. It implements block.Device.
type File struct {
	f         *os.File
	fd        int
	path      string
	cache     Cache
	direct    bool
	whyCached error      // why direct I/O is not possible although it was requested
	fs        filesystem // zero for a block device
	hint      int64      // the file's extent size hint, or 0
	marker    *SyncMarker
	memAlign  int
	blockDev  bool
	given     bool // Options.Least is set
	log       *zap.Logger
	info      atomic.Pointer[block.Info]
	flushErr  atomic.Pointer[error]
	room      *Room       // nil if the store may fill the filesystem
	keep      atomic.Bool // Options.KeepAllocated
	started   *pendingBatch
	syncs     *syncs
	writers   chan struct{} // limits concurrent writes through the page cache
	engine    engine

	// life is read-locked by every call and locked by Close and Resize.
	life   sync.RWMutex
	closed bool // guarded by life
}

func (o *Options) defaults() error {
	if o.BlockSize == 0 {
		o.BlockSize = 512
	}
	if o.BlockSize != 512 && o.BlockSize != 4096 {
		return fmt.Errorf("invalid block size %d: must be 512 or 4096", o.BlockSize)
	}
	if o.Logger == nil {
		o.Logger = zap.NewNop()
	}
	return nil
}

// Create creates and opens a sparse file of size bytes, which must be a multiple of the block size.
// The file and its directory entry are durable when Create returns. It returns fs.ErrExist if the
// path exists.
func Create(path string, size int64, o Options) (*File, error) {
	if err := o.defaults(); err != nil {
		return nil, fmt.Errorf("create backing store %s: %w", path, err)
	}
	if size <= 0 || size%int64(o.BlockSize) != 0 {
		return nil, fmt.Errorf("create backing store %s: size %d is not a positive multiple of the block size %d",
			path, size, o.BlockSize)
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, fmt.Errorf("create backing store: %w", err)
	}
	// Remove an incomplete file, so that a later Create can succeed.
	undo := func(err error) (*File, error) {
		_ = f.Close()
		_ = os.Remove(path)
		return nil, fmt.Errorf("create backing store %s: %w", path, wrap(err))
	}
	if err := setExtentHint(int(f.Fd()), o.ExtentHint); err != nil {
		o.Logger.Warn("cannot set the extent size hint of a backing store", zap.String("store", path), zap.Error(err))
	}
	if err := f.Truncate(size); err != nil {
		return undo(err)
	}
	if err := f.Sync(); err != nil {
		return undo(err)
	}
	if err := SyncDir(filepath.Dir(path)); err != nil {
		return undo(err)
	}
	if err := f.Close(); err != nil {
		return undo(err)
	}
	return Open(path, o)
}

// SyncDir makes the entries of a directory durable.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("sync directory: %w", err)
	}
	defer d.Close()
	if err := d.Sync(); err != nil {
		return fmt.Errorf("sync directory: %w", err)
	}
	return nil
}

// Open opens and locks an existing file or block device. It returns ErrInUse if another process is
// serving the store.
func Open(path string, o Options) (*File, error) {
	if err := o.defaults(); err != nil {
		return nil, fmt.Errorf("open backing store %s: %w", path, err)
	}
	mode := os.O_RDWR
	if o.ReadOnly {
		mode = os.O_RDONLY
	}
	// With O_EXCL, the kernel rejects a block device that is mounted or is part of another device.
	if st, err := os.Stat(path); err == nil && isBlock(st.Mode()) {
		mode |= os.O_EXCL
	}
	f, err := os.OpenFile(path, mode|syscall.O_CLOEXEC, 0)
	if errors.Is(err, unix.EBUSY) {
		return nil, fmt.Errorf("open backing store %s: %w", path, inUse(path))
	}
	if err != nil {
		return nil, fmt.Errorf("open backing store: %w", err)
	}
	s, err := open(f, path, o)
	if err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("open backing store %s: %w", path, err)
	}
	return s, nil
}

func open(f *os.File, path string, o Options) (*File, error) {
	s := &File{f: f, path: path, cache: o.Cache, given: o.Least > 0, log: o.Logger.With(zap.String("store", path)),
		memAlign: 1,
		writers:  make(chan struct{}, cachedWriters), started: &pendingBatch{}, syncs: &syncs{}}
	fd := int(f.Fd()) // blocking mode; regular files are never in the poller
	s.fd = fd
	s.keep.Store(o.KeepAllocated)
	mode := filelock.Exclusive
	if o.ReadOnly {
		mode = filelock.Shared
	}
	if err := filelock.Try(f, mode); err != nil {
		if errors.Is(err, filelock.ErrHeld) {
			return nil, fmt.Errorf("%w%s; stop that process first", ErrInUse, describeLockHolder(f))
		}
		return nil, fmt.Errorf("lock: %w", err)
	}
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	info := block.Info{BlockSize: o.BlockSize, PhysBlock: 4096}
	info.Caps = block.Caps{WriteCache: o.Cache != Sync, ReadOnly: o.ReadOnly}
	switch {
	case st.Mode().IsRegular():
		info.Size, s.fs, s.hint = st.Size(), filesystemOf(fd), extentHintOf(fd)
		if o.Room.contains(fd) {
			s.room = o.Room
		}
		info.Caps.Thin, info.Caps.UnmapZeroes = s.canPunch(info.Size, o.ReadOnly), true
	case isBlock(st.Mode()):
		sys, ok := st.Sys().(*syscall.Stat_t)
		if !ok {
			return nil, fmt.Errorf("unexpected stat result of type %T", st.Sys())
		}
		if err := s.openDevice(&info, sys); err != nil {
			return nil, err
		}
	default:
		return nil, fmt.Errorf("neither a regular file nor a block device (%s)", st.Mode().Type())
	}
	if s.given {
		info.Size -= info.Size % int64(o.BlockSize)
	}
	if info.Size == 0 || info.Size%int64(o.BlockSize) != 0 {
		return nil, fmt.Errorf("size %d is not a positive multiple of the block size %d", info.Size, o.BlockSize)
	}
	s.info.Store(&info)
	if o.Cache != Buffered {
		if s.whyCached = s.enableDirectIO(o.BlockSize); s.whyCached != nil {
			s.log.Warn("direct I/O is not available; using the page cache", zap.Error(s.whyCached))
		}
	}
	if o.Cache != Sync { // with Sync, a failed sync cannot lose acknowledged writes
		s.marker = o.Marker
	}
	if !s.direct {
		// Otherwise readahead also creates large folios (see cachedMost). This is only advice, so
		// errors are ignored.
		_ = unix.Fadvise(s.fd, 0, 0, unix.FADV_RANDOM)
	}
	return s, nil
}

func isBlock(m fs.FileMode) bool { return m&fs.ModeDevice != 0 && m&fs.ModeCharDevice == 0 }

func deviceSize(fd int) (int64, error) {
	n, err := unix.Seek(fd, 0, unix.SEEK_END)
	if err != nil {
		return 0, fmt.Errorf("get the device size: %w", err)
	}
	return n, nil
}

// describeLockHolder describes the process that holds the lock on f, based on /proc/locks.
func describeLockHolder(f *os.File) string {
	st, err := f.Stat()
	if err != nil {
		return ""
	}
	sys, ok := st.Sys().(*syscall.Stat_t)
	if !ok {
		return ""
	}
	locks, err := os.ReadFile("/proc/locks")
	if err != nil {
		return ""
	}
	key := fmt.Sprintf("%02x:%02x:%d", unix.Major(sys.Dev), unix.Minor(sys.Dev), sys.Ino)
	for line := range strings.Lines(string(locks)) {
		w := strings.Fields(line)
		if len(w) < 6 || w[1] != "FLOCK" || w[5] != key {
			continue
		}
		name, _ := os.ReadFile("/proc/" + w[4] + "/comm")
		return fmt.Sprintf(" by pid %s (%s)", w[4], strings.TrimSpace(string(name)))
	}
	return ""
}

// canPunch tests for hole punching by punching a hole past the end of the file, which changes
// nothing.
func (s *File) canPunch(size int64, readOnly bool) bool {
	if readOnly {
		return false
	}
	err := unix.Fallocate(s.fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, (size+4095)&^4095, 4096)
	if err != nil {
		s.log.Info("the filesystem cannot punch holes, so the backing store is not thin-provisioned", zap.Error(err))
	}
	return err == nil
}

// enableDirectIO switches the open file to direct I/O, or returns the reason why it cannot.
func (s *File) enableDirectIO(bs int) error {
	off, mem := 0, 0
	var stx unix.Statx_t
	err := unix.Statx(s.fd, "", unix.AT_EMPTY_PATH, unix.STATX_DIOALIGN, &stx)
	if err == nil && stx.Mask&unix.STATX_DIOALIGN != 0 {
		off, mem = int(stx.Dio_offset_align), int(stx.Dio_mem_align)
		if off == 0 {
			return errors.New("the filesystem does not support direct I/O for this file")
		}
	}
	if off > bs {
		return fmt.Errorf("direct I/O requires %d-byte alignment, but the block size is %d", off, bs)
	}
	fl, err := unix.FcntlInt(uintptr(s.fd), unix.F_GETFL, 0)
	if err != nil {
		return fmt.Errorf("get flags: %w", err)
	}
	if _, err := unix.FcntlInt(uintptr(s.fd), unix.F_SETFL, fl|unix.O_DIRECT); err != nil {
		return fmt.Errorf("set O_DIRECT: %w", err)
	}
	if mem == 0 {
		mem = max(bs, 512)
	}
	// Kernels before 6.1 do not report the alignment. Probe it by reading one block, at an offset
	// of one block, into a buffer that is aligned only to mem.
	probe := block.Alloc(mem + bs)[mem:][:bs]
	at := int64(0)
	if s.Info().Size >= 2*int64(bs) {
		at = int64(bs)
	}
	if _, err := unix.Pread(s.fd, probe, at); err != nil {
		if _, e := unix.FcntlInt(uintptr(s.fd), unix.F_SETFL, fl); e != nil {
			return fmt.Errorf("probe: %w, and O_DIRECT cannot be cleared: %w", err, e)
		}
		return fmt.Errorf("probe with %d bytes: %w", bs, err)
	}
	s.direct, s.memAlign = true, mem
	return nil
}

// Direct reports whether the store bypasses the page cache.
func (s *File) Direct() bool { return s.direct }

// WhyCached returns why the store uses the page cache although direct I/O was requested, or nil.
func (s *File) WhyCached() error { return s.whyCached }

// Path returns the path with which the store was opened.
func (s *File) Path() string { return s.path }

// Info describes the store.
func (s *File) Info() block.Info { return *s.info.Load() }

// wrap adds the matching error from package block to a system error.
func wrap(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT):
		return fmt.Errorf("%w: %w", block.ErrNoSpace, err)
	case errors.Is(err, unix.EIO), errors.Is(err, unix.EUCLEAN), errors.Is(err, unix.ENODATA), errors.Is(err, unix.EBADMSG):
		return fmt.Errorf("%w: %w", block.ErrMedium, err)
	}
	return err
}

// fail returns the error for a failed operation. Every read error becomes a medium error, because
// the kernel's block layer has many error codes for an unreadable block.
func (s *File) fail(op string, off, n int64, err error) error {
	if err = wrap(err); op == opRead && !errors.Is(err, block.ErrMedium) {
		err = fmt.Errorf("%w: %w", block.ErrMedium, err)
	}
	return fmt.Errorf("%s %s [%d,+%d): %w", op, s.path, off, n, err)
}

// enter starts a call. If it returns nil, the caller must call s.life.RUnlock.
func (s *File) enter(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	s.life.RLock()
	if s.closed {
		s.life.RUnlock()
		return fmt.Errorf("%s: %w", s.path, block.ErrClosed)
	}
	return nil
}

// bounceMax is the maximum size of the bounce buffer used for unaligned buffers.
const bounceMax = 1 << 20

// each calls f on p, either directly if p is aligned for direct I/O, or piece by piece through a
// bounce buffer. toDev means that f writes.
func (s *File) each(p []byte, off int64, toDev bool, f func(b []byte, off int64) error) error {
	if !s.direct || block.Aligned(p, s.memAlign) {
		return f(p, off)
	}
	bounce := block.Get(min(len(p), bounceMax))
	defer bounce.Free()
	for len(p) > 0 {
		b := bounce.B[:min(len(p), len(bounce.B))]
		if toDev {
			copy(b, p)
		}
		if err := f(b, off); err != nil {
			return err
		}
		if !toDev {
			copy(p, b)
		}
		p, off = p[len(b):], off+int64(len(b))
	}
	return nil
}

// ReadAt fills p with the data at off.
func (s *File) ReadAt(ctx context.Context, p []byte, off int64) error {
	if err := s.enter(ctx); err != nil {
		return err
	}
	defer s.life.RUnlock()
	if err := s.Info().Check(off, int64(len(p))); err != nil {
		return err
	}
	if err := s.read(p, off); err != nil {
		return s.fail(opRead, off, int64(len(p)), err)
	}
	return nil
}

func (s *File) read(p []byte, off int64) error {
	return s.each(p, off, false, func(b []byte, off int64) error {
		for len(b) > 0 {
			n, err := unix.Pread(s.fd, b, off)
			switch {
			case errors.Is(err, unix.EINTR):
				continue
			case err != nil:
				return err
			case n == 0: // truncated by another process
				return fmt.Errorf("%w: the file ends at %d", block.ErrMedium, off)
			}
			b, off = b[n:], off+int64(n)
		}
		return nil
	})
}

// WriteAt writes p at off.
func (s *File) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	if err := s.enter(ctx); err != nil {
		return err
	}
	defer s.life.RUnlock()
	if err := s.writable(off, int64(len(p))); err != nil {
		return err
	}
	if len(p) == 0 {
		return nil
	}
	if err := s.checkReserve(off, int64(len(p))); err != nil {
		return s.fail("write", off, int64(len(p)), err)
	}
	if err := s.write(p, off, fl&block.FUA != 0 || s.cache == Sync); err != nil {
		return s.fail("write", off, int64(len(p)), err)
	}
	return nil
}

func (s *File) writable(off, n int64) error {
	i := s.Info()
	if i.Caps.ReadOnly {
		return fmt.Errorf("%s: %w", s.path, block.ErrReadOnly)
	}
	if err := i.Check(off, n); err != nil {
		return err
	}
	return s.failed()
}

// Unmap punches a hole, or writes zeroes if the filesystem cannot. A block device that would
// allocate space for zeroes gets a discard instead, and the range's contents are then up to the
// device.
func (s *File) Unmap(ctx context.Context, off, n int64) error {
	return s.zero(ctx, opUnmap, off, n, block.MayUnmap)
}

// WriteZeroes makes the range read as zeroes.
func (s *File) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	return s.zero(ctx, "write zeroes", off, n, fl)
}

const opRead, opUnmap = "read", "unmap"

// zeroes is allocated on demand, because the garbage collector lets the heap grow by a multiple of it.
var zeroes = sync.OnceValue(func() []byte { return block.Alloc(1 << 20) })

func (s *File) zero(ctx context.Context, op string, off, n int64, fl block.Flags) error {
	err := s.zeroRange(ctx, op, off, n, fl)
	if err == nil && n > 0 && s.hint > 0 && fl&block.MayUnmap != 0 {
		if err := s.freeEdges(ctx, off, n); err != nil && ctx.Err() == nil { // the range itself is freed
			s.log.Warn("cannot free the unused space around a discarded range", zap.Error(err))
		}
	}
	return err
}

func (s *File) zeroRange(ctx context.Context, op string, off, n int64, fl block.Flags) error {
	if err := s.enter(ctx); err != nil {
		return err
	}
	defer s.life.RUnlock()
	if err := s.writable(off, n); err != nil {
		return err
	}
	if n == 0 {
		return nil
	}
	var err error
	switch may, i := fl&block.MayUnmap != 0, s.Info(); {
	case s.keep.Load():
		err = s.zeroInPlace(ctx, off, n)
	case op == opUnmap && i.Caps.Thin && !i.Caps.UnmapZeroes:
		// Writing zeroes would allocate the range that should be freed.
		if err = s.discard(off, n); unsupported(err) {
			err = nil
		}
	case may && (s.blockDev || i.Caps.Thin):
		err = s.fallocate(unix.FALLOC_FL_PUNCH_HOLE, off, n)
		if !s.blockDev || !unsupported(err) {
			break
		}
		fallthrough // the device has no write-zeroes command
	default:
		if err := s.checkReserve(off, n); err != nil {
			return s.fail(op, off, n, err)
		}
		err = s.fallocate(unix.FALLOC_FL_ZERO_RANGE, off, n)
	}
	if unsupported(err) {
		err = s.writeZeroes(ctx, off, n)
	}
	if e := ctx.Err(); e != nil && errors.Is(err, e) {
		return e
	}
	if err != nil {
		return s.fail(op, off, n, err)
	}
	if fl&block.FUA != 0 || s.cache == Sync {
		return s.flush()
	}
	return nil
}

// writeZeroes overwrites a range with zeroes.
func (s *File) writeZeroes(ctx context.Context, off, n int64) error {
	for end := off + n; ; {
		c := min(end-off, int64(len(zeroes())))
		err := s.write(zeroes()[:c], off, false)
		if off += c; err != nil || off == end {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
}

func unsupported(err error) bool {
	return errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.ENODEV) ||
		errors.Is(err, unix.EINVAL)
}

func (s *File) fallocate(mode uint32, off, n int64) error {
	for try := 0; ; {
		err := unix.Fallocate(s.fd, mode|unix.FALLOC_FL_KEEP_SIZE, off, n)
		if !errors.Is(err, unix.EINTR) && !s.shouldRetry(err, n, &try) {
			return err
		}
	}
}

// Resize durably grows the store to size bytes. It refuses to shrink the store, because the data
// past the new end would be lost. An externally managed store must already be large enough.
func (s *File) Resize(size int64) error {
	s.life.Lock()
	defer s.life.Unlock()
	i := s.Info()
	switch {
	case s.closed:
		return fmt.Errorf("resize %s: %w", s.path, block.ErrClosed)
	case i.Caps.ReadOnly:
		return fmt.Errorf("resize %s: %w", s.path, block.ErrReadOnly)
	case size < i.Size || size%int64(i.BlockSize) != 0:
		return fmt.Errorf("resize %s: %w: from %d to %d bytes", s.path, block.ErrMisaligned, i.Size, size)
	}
	has, err := deviceSize(s.fd)
	switch {
	case err != nil:
		return fmt.Errorf("resize %s: %w", s.path, err)
	case has >= size: // already enlarged externally
	case s.blockDev:
		return fmt.Errorf("resize %s: the block device has only %d bytes; "+
			"enlarge it first with the tool that manages it", s.path, has)
	case s.given:
		return fmt.Errorf("resize %s: the file has only %d bytes and is managed externally; enlarge it first", s.path, has)
	default:
		if err := s.f.Truncate(size); err != nil {
			return fmt.Errorf("resize: %w", wrap(err))
		}
		if err := s.f.Sync(); err != nil {
			return fmt.Errorf("resize: %w", s.flushFailed(err))
		}
	}
	i.Size = size
	s.info.Store(&i)
	return nil
}

// Shrink truncates the file to size bytes. It undoes a Resize whose space was never used.
func (s *File) Shrink(size int64) error {
	s.life.Lock()
	defer s.life.Unlock()
	i := s.Info()
	if s.closed || s.given || s.blockDev || size > i.Size {
		return fmt.Errorf("shrink %s to %d bytes: %w", s.path, size, errors.ErrUnsupported)
	}
	if err := s.f.Truncate(size); err != nil {
		return fmt.Errorf("shrink: %w", wrap(err))
	}
	i.Size = size
	s.info.Store(&i)
	return nil
}

// Close waits for every call in flight, flushes and releases the lock.
func (s *File) Close() error {
	s.life.Lock()
	defer s.life.Unlock()
	if s.closed {
		return fmt.Errorf("close %s: %w", s.path, block.ErrClosed)
	}
	s.closed = true
	s.engine.end()
	var err error
	if !s.Info().Caps.ReadOnly {
		err = s.flush()
	}
	if e := s.f.Close(); err == nil && e != nil {
		err = fmt.Errorf("close backing store: %w", wrap(e))
	}
	return err
}
