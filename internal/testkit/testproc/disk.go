package testproc

import (
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// Disk controls a filesystem that can start returning EIO while it is in use, like a failing disk.
type Disk struct {
	dead   atomic.Bool
	cached atomic.Bool  // see KeepCached
	slow   atomic.Int64 // delay of each call, in ns
	hung   sync.RWMutex // locked while the disk hangs
}

// FailingFS mounts a filesystem at dir until the test ends. The filesystem exposes the files of the
// directory below. FailingFS assigns the test to the system tier.
func FailingFS(t testing.TB, dir, below string) *Disk {
	t.Helper()
	NeedFUSE(t)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	root, err := fs.NewLoopbackRoot(below)
	if err != nil {
		t.Fatal(err)
	}
	d := &Disk{}
	// Do not use a direct mount. With a direct mount, the library lets the test's child processes
	// inherit the FUSE descriptor, and any access to the filesystem then hangs after the test is
	// killed.
	s, err := fuse.NewServer(&failing{fs.NewNodeFS(root, &fs.Options{}), d}, dir,
		// The kernel must not drop cached pages when the mtime changes, because it could reread a
		// page before a write to that page has arrived.
		&fuse.MountOptions{FsName: "failing", ExplicitDataCacheControl: true})
	if err != nil {
		t.Fatalf("mount a fault-injecting filesystem at %s: %v", dir, err)
	}
	go s.Serve()
	if err := s.WaitMount(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		// On a busy machine, a killed process keeps files open for a while.
		testwait.Until(t, "unmount "+dir, 10*time.Second, s.Unmount)
	})
	return d
}

// Die makes every call that reaches the disk fail with EIO.
func (d *Disk) Die() { d.dead.Store(true) }

// Repair makes a dead disk work again, with the same files.
func (d *Disk) Repair() { d.dead.Store(false) }

// KeepCached lets buffered reads of open files succeed while the disk is dead, as if the files were in the page
// cache. After a failed write, FUSE discards cached pages that the filesystem of a real disk would keep.
func (d *Disk) KeepCached() { d.cached.Store(true) }

// Slow delays every call that reaches the disk by each.
func (d *Disk) Slow(each time.Duration) { d.slow.Store(int64(each)) }

// Hang blocks every call that reaches the disk until resume is called.
func (d *Disk) Hang() (resume func()) {
	d.hung.Lock()
	return sync.OnceFunc(d.hung.Unlock)
}

func (d *Disk) answers() {
	d.hung.RLock()
	defer d.hung.RUnlock()
}

// failing wraps a filesystem and returns EIO while its disk is dead.
type failing struct {
	fuse.RawFileSystem
	disk *Disk
}

// Init implements fuse.RawFileSystem. It does nothing, so that the underlying files are not passed
// to the kernel, which would then access them directly.
func (d *failing) Init(*fuse.Server) {}

func (d *failing) either(f func() fuse.Status) fuse.Status {
	time.Sleep(time.Duration(d.disk.slow.Load()))
	d.disk.answers()
	if d.disk.dead.Load() {
		return fuse.EIO
	}
	return f()
}

func (d *failing) Read(c <-chan struct{}, in *fuse.ReadIn, buf []byte) (r fuse.ReadResult, s fuse.Status) {
	if d.disk.cached.Load() && in.Flags&syscall.O_DIRECT == 0 {
		return d.RawFileSystem.Read(c, in, buf)
	}
	s = d.either(func() fuse.Status { r, s = d.RawFileSystem.Read(c, in, buf); return s })
	return r, s
}

func (d *failing) Write(c <-chan struct{}, in *fuse.WriteIn, data []byte) (n uint32, s fuse.Status) {
	s = d.either(func() fuse.Status { n, s = d.RawFileSystem.Write(c, in, data); return s })
	return n, s
}

// Writev implements fuse.RawFileSystem. It returns ENOSYS so that Write is called instead.
func (d *failing) Writev(<-chan struct{}, *fuse.WriteIn, [][]byte) (uint32, fuse.Status) {
	return 0, fuse.ENOSYS
}

func (d *failing) Fsync(c <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	return d.either(func() fuse.Status { return d.RawFileSystem.Fsync(c, in) })
}

func (d *failing) Fallocate(c <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	return d.either(func() fuse.Status { return d.RawFileSystem.Fallocate(c, in) })
}

func (d *failing) SetAttr(c <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	return d.either(func() fuse.Status { return d.RawFileSystem.SetAttr(c, in, out) })
}

func (d *failing) Open(c <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	return d.either(func() fuse.Status { return d.RawFileSystem.Open(c, in, out) })
}

func (d *failing) Create(c <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	return d.either(func() fuse.Status { return d.RawFileSystem.Create(c, in, name, out) })
}

func (d *failing) Rename(c <-chan struct{}, in *fuse.RenameIn, from, to string) fuse.Status {
	return d.either(func() fuse.Status { return d.RawFileSystem.Rename(c, in, from, to) })
}

func (d *failing) Unlink(c <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return d.either(func() fuse.Status { return d.RawFileSystem.Unlink(c, h, name) })
}
