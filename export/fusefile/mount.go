// Package fusefile exposes a block.Device as a regular file through FUSE. It needs only the fuse
// kernel module, and does not need root.
//
// The file is mounted over an empty placeholder file. The mount is removed when the process exits
// for any reason, because fusermount3 waits for the exit (auto_unmount). The placeholder that
// remains can be opened only by root, so that applications do not mistake it for the disk. Just
// before the mount, only root can read the placeholder. If an application writes to it at that
// moment, the data is kept and Mount returns an error.
//
// If a process that is not root is killed, fusermount3 3.14 leaves its mount in place,
// disconnected. The next Mount of that path removes it.
//
//	mount.go   mounting and unmounting
//	file.go    the file operations
package fusefile

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block/bytewise"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

const (
	subtype  = "blockhouse" // mount(8) shows the type fuse.blockhouse
	maxWrite = 1 << 20      // bytes of one read or write; the kernel splits longer ones
	// ended is how long the kernel may take to finish an unmount or an abort.
	ended = 10 * time.Second
	// dying is how long a killed process may take to release the path.
	dying = 3 * time.Second
)

// Errors of Mount that callers may want to explain.
var (
	// ErrNoFUSE means that FUSE is not available on this machine or to this user.
	ErrNoFUSE = errors.New("FUSE is not available")
	// ErrTaken means that something else occupies the path.
	ErrTaken = errors.New("the path is already in use")

	errHeld = fmt.Errorf("%w: another process is mounting or unmounting it", ErrTaken)
)

// Options of Mount.
type Options struct {
	Device   *bytewise.Device
	Source   string // device name in mount(8); default "blockhouse"
	ReadOnly bool
	Logger   *zap.Logger // nil = none
}

// File is a device that is mounted as a file.
type File struct {
	path  string
	bin   string // fusermount3
	log   *zap.Logger
	under *placeholder
	comm  *os.File // fusermount3 unmounts when this is closed
	stop  context.CancelFunc
	minor uint32 // minor device number of the mount, its name in fusectl
	done  chan struct{}

	helper sync.WaitGroup // reaps fusermount3
}

// Mount mounts the device at path, which must not exist or must be an empty file. Only the current
// user can open it.
func Mount(path string, o Options) (*File, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	bin, err := check()
	if err != nil {
		return nil, err
	}
	f := &File{path: path, bin: bin, log: o.Logger, done: make(chan struct{})}
	if f.log == nil {
		f.log = zap.NewNop()
	}
	f.under, err = openPlaceholder(bin, path)
	for began := time.Now(); errors.Is(err, errHeld) && time.Since(began) < dying; {
		time.Sleep(dying / 20)
		f.under, err = openPlaceholder(bin, path)
	}
	if err != nil {
		return nil, err
	}
	fd, err := f.mount(o)
	if err != nil {
		return nil, errors.Join(err, f.under.remove())
	}
	if err := f.under.removePermissions(); err != nil {
		f.log.Warn("cannot remove the permissions of the placeholder file under the mount", zap.String("path", path),
			zap.Error(err))
	}

	err = f.serve(fd, o)
	if err == nil {
		err = f.primePoll()
	}
	if err == nil && !f.under.written() {
		return f, nil
	}
	if err != nil {
		err = fmt.Errorf("mount %s: %w", path, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), ended)
	defer cancel()
	return nil, errors.Join(err, f.Close(ctx)) // Close reports writes to the placeholder
}

// serve starts handling FUSE requests in the background until the mount ends.
func (f *File) serve(fd int, o Options) error {
	ctx, stop := context.WithCancel(context.Background())
	f.stop = stop
	k := &disk{RawFileSystem: fuse.NewDefaultRawFileSystem(), ctx: ctx, d: o.Device, owner: owner(), since: time.Now(),
		log:      f.log,
		readOnly: o.ReadOnly || o.Device.Info().Caps.ReadOnly}
	said, err := zap.NewStdLogAt(f.log.Named("fuse"), zap.WarnLevel)
	if err != nil {
		close(f.done)
		return errors.Join(err, unix.Close(fd))
	}
	s, err := fuse.NewServer(k, "/dev/fd/"+strconv.Itoa(fd), &fuse.MountOptions{
		MaxWrite: maxWrite, MaxBackground: 64, DisableXAttrs: true, DisableSplice: true, Logger: said,
		ExtraCapabilities: fuse.CAP_ATOMIC_O_TRUNC | fuse.CAP_ASYNC_DIO | fuse.CAP_DIRECT_IO_ALLOW_MMAP,
	})
	if err != nil { // NewServer has closed fd
		close(f.done)
		return err
	}
	go func() {
		s.Serve()
		close(f.done)
	}()
	return nil
}

// primePoll polls the file once so that the kernel learns that it does not support polling.
// Otherwise, when this process opens the file, the Go runtime would poll it in a way that blocks
// the goroutines that must handle the poll request.
func (f *File) primePoll() error {
	fd, err := unix.Open(f.path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	var st unix.Stat_t
	err = unix.Fstat(fd, &st)
	if err == nil {
		f.minor = unix.Minor(st.Dev)
		_, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	}
	return errors.Join(err, unix.Close(fd))
}

// check returns the path of fusermount3, or an error if the current user cannot use FUSE.
func check() (string, error) {
	bin, err := exec.LookPath("fusermount3")
	if err != nil {
		return "", fmt.Errorf("%w: fusermount3 is not installed (run %s)", ErrNoFUSE, distro.Local().Install("fuse3"))
	}
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", fmt.Errorf("%w: open /dev/fuse: %w (modprobe fuse, or give this container the device)", ErrNoFUSE, err)
	}
	return bin, unix.Close(fd)
}

// mount runs fusermount3 and returns the /dev/fuse descriptor that it passes back. fusermount3
// keeps running until comm is closed, either explicitly or by the exit of this process.
func (f *File) mount(o Options) (int, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("mount %s: socketpair: %w", f.path, err)
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "fusermount3"), os.NewFile(uintptr(pair[1]), "fusermount3")
	defer theirs.Close()

	opts := []string{"auto_unmount", "default_permissions", "nosuid", "nodev", "noexec", "noatime", "subtype=" + subtype,
		"fsname=" + strings.NewReplacer(`\`, `\\`, `,`, `\,`).Replace(cmp.Or(o.Source, subtype)),
		fmt.Sprintf("max_read=%d", maxWrite)}
	var said bytes.Buffer
	cmd, err := run.Program{Args: []string{f.bin, "-o", strings.Join(opts, ","), "--", f.path},
		Env: append(os.Environ(), "_FUSE_COMMFD=3", "LC_ALL=C"), Files: []*os.File{theirs}, Stderr: &said}.Start()
	if err != nil {
		return -1, errors.Join(fmt.Errorf("mount %s: %w", f.path, err), ours.Close())
	}
	_ = theirs.Close()
	fd, err := receive(pair[0])
	if err != nil {
		_ = ours.Close()
		_ = cmd.Wait()
		return -1, fmt.Errorf("mount %s: %w: %s", f.path, err, bytes.TrimSpace(said.Bytes()))
	}
	f.comm = ours
	f.helper.Go(func() {
		if err := cmd.Wait(); err != nil {
			f.log.Warn("fusermount3 failed", zap.String("path", f.path), zap.Error(err),
				zap.ByteString("said", bytes.TrimSpace(said.Bytes())))
		}
	})
	return fd, nil
}

// receive receives a file descriptor over a Unix socket.
func receive(sock int) (int, error) {
	var data [1]byte
	oob := make([]byte, unix.CmsgSpace(4))
	for {
		_, n, _, _, err := unix.Recvmsg(sock, data[:], oob, unix.MSG_CMSG_CLOEXEC)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return -1, err
		}
		ms, err := unix.ParseSocketControlMessage(oob[:n])
		if err != nil || len(ms) != 1 {
			return -1, errors.New("fusermount3 did not return a file descriptor")
		}
		fds, err := unix.ParseUnixRights(&ms[0])
		if err != nil || len(fds) != 1 {
			return -1, errors.New("fusermount3 did not return a file descriptor")
		}
		return fds[0], nil
	}
}

// Path returns the path of the file.
func (f *File) Path() string { return f.path }

// Done returns a channel that is closed when the mount ends, even if another process unmounted it.
func (f *File) Done() <-chan struct{} { return f.done }

// unmountLazily detaches a mount with fusermount3, and returns the messages of that program.
func unmountLazily(bin, path string) (string, error) {
	r, err := run.Program{Args: []string{bin, "-u", "-z", "--", path}, Combined: true}.Run(context.Background())
	return strings.TrimSpace(r.Stdout), err
}

// Close unmounts the file. Applications that have it open may continue until ctx is done, and then
// their I/O fails. Close does not flush the device.
func (f *File) Close(ctx context.Context) (err error) {
	defer func() {
		f.stop()
		_ = f.comm.Close()
		f.helper.Wait()
		err = errors.Join(err, f.under.remove())
	}()
	if f.isUnmounted() {
		return nil
	}
	// Unmount lazily. The file can no longer be opened, and the mount ends when the last
	// application closes it.
	if out, err := unmountLazily(f.bin, f.path); err != nil && !f.isUnmounted() {
		return fmt.Errorf("unmount %s: %w: %s", f.path, err, out)
	}
	waits := time.AfterFunc(time.Second, func() {
		f.log.Warn("waiting for applications to close the exported file", zap.String("path", f.path))
	})
	defer waits.Stop()
	select {
	case <-f.done:
		return nil
	case <-ctx.Done():
	}

	f.stop()
	name := fmt.Sprintf("/sys/fs/fuse/connections/%d/abort", f.minor)
	if err := os.WriteFile(name, []byte("1"), 0); err != nil {
		return fmt.Errorf("%s is still open; applications that use it will get I/O errors when this process exits: %w",
			f.path, err)
	}
	select {
	case <-f.done:
		return fmt.Errorf("%s was still open; applications that use it now get I/O errors", f.path)
	case <-time.After(ended):
		return fmt.Errorf("unmount %s: timed out waiting for the kernel to close the FUSE connection", f.path)
	}
}

// isUnmounted reports whether the mount has ended.
func (f *File) isUnmounted() bool {
	select {
	case <-f.done:
		return true
	default:
		return false
	}
}

// placeholder is the empty file below the mount.
type placeholder struct {
	path string
	f    *os.File
	mode fs.FileMode
	made bool // created by this process or by a killed predecessor
}

// Permission modes of the placeholder. They make an application fail if it opens the placeholder
// instead of the disk.
const (
	shut    fs.FileMode = 0
	waiting fs.FileMode = 0o200 // fusermount3 checks for write permission
)

// openPlaceholder opens or creates the placeholder and locks it.
func openPlaceholder(bin, path string) (*placeholder, error) {
	st, err := os.Lstat(path)
	if errors.Is(err, syscall.ENOTCONN) { // left by a process that was killed along with its fusermount3
		if out, err := unmountLazily(bin, path); err != nil {
			return nil, fmt.Errorf("%w: %s is a stale FUSE mount that cannot be unmounted: %s",
				ErrTaken, path, out)
		}
		st, err = os.Lstat(path)
	}
	p := &placeholder{path: path, made: true}
	switch {
	case err == nil && !st.Mode().IsRegular():
		return nil, fmt.Errorf("%w: %s is not a regular file", ErrTaken, path)
	case err == nil && st.Size() > 0:
		return nil, fmt.Errorf("%w: %s is not empty", ErrTaken, path)
	case err == nil:
		p.mode = st.Mode().Perm()
		p.made = p.mode == shut || p.mode == waiting
		if err := os.Chmod(path, 0o400); err != nil {
			return nil, err
		}
	case !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}

	if p.f, err = os.OpenFile(path, os.O_RDONLY|os.O_CREATE|syscall.O_NOFOLLOW, waiting); err != nil {
		return nil, err
	}
	if err = filelock.Try(p.f, filelock.Exclusive); err == nil {
		err = p.f.Chmod(waiting)
	}
	if err != nil || !p.isIntact() {
		if st != nil {
			_ = p.f.Chmod(p.mode)
		}
		_ = p.f.Close()
		return nil, fmt.Errorf("%w: %s", errHeld, path)
	}
	return p, nil
}

// isIntact reports whether the placeholder is still at its path and is empty.
func (p *placeholder) isIntact() bool {
	now, err := os.Lstat(p.path)
	was, err2 := p.f.Stat()
	return err == nil && err2 == nil && os.SameFile(now, was) && was.Size() == 0
}

// removePermissions removes all permissions from the placeholder once the mount hides it.
func (p *placeholder) removePermissions() error { return p.f.Chmod(shut) }

// written reports whether an application has written to the placeholder instead of the disk.
func (p *placeholder) written() bool {
	st, err := p.f.Stat()
	return err == nil && st.Size() > 0
}

// remove deletes the placeholder or restores its original mode, unless another file has replaced
// it. If the placeholder was written to, remove keeps it and returns an error.
func (p *placeholder) remove() error {
	defer p.f.Close()
	switch {
	case p.written():
		_ = p.f.Chmod(0o600)
		return fmt.Errorf("%w: %s contains data that was written before the volume was mounted there; "+
			"that data is not on the volume", ErrTaken, p.path)
	case !p.isIntact():
	case p.made:
		_ = os.Remove(p.path)
	default:
		_ = p.f.Chmod(p.mode)
	}
	return nil
}
