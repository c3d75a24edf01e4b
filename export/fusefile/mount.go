// Package fusefile shows a block.Device as a regular file, over FUSE: it needs no kernel module but
// fuse, and no root.
//
// The file lies on an empty file, over which it is mounted. The mount ends with the process, however that
// ends: fusermount3 waits for it (auto_unmount). What is left then is the empty file, which only root can open,
// so that nobody takes it for the disk. In the moment before the mount nobody but root can read it. What a
// program wrote to it then is kept, and is an error.
//
// If a process that is not root is killed, fusermount3 3.14 leaves its mount in place, disconnected. The next
// Mount of that path removes it.
//
//	mount.go  mounting, and its end
//	file.go   what programs do with the file
//
// Storage row: it imports block only.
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
)

const (
	subtype  = "blockhouse" // mount(8) shows the type fuse.blockhouse
	maxWrite = 1 << 20      // bytes of one read or write; the kernel splits longer ones
	// ended is how long the kernel may take to end what it was told to end.
	ended = 10 * time.Second
	// dying is how long a process that was killed may hold what it had.
	dying = 3 * time.Second
)

// Errors of Mount that callers may want to explain.
var (
	// ErrNoFUSE: this machine has no FUSE, or this user may not use it.
	ErrNoFUSE = errors.New("FUSE cannot be used")
	// ErrTaken: something else lies at the path.
	ErrTaken = errors.New("the path is taken")

	errHeld = fmt.Errorf("%w: another process begins or ends to use it", ErrTaken)
)

// Options of Mount.
type Options struct {
	Device   *bytewise.Device
	Source   string // what mount(8) shows as the device; "blockhouse"
	ReadOnly bool
	Logger   *zap.Logger // nil = none
}

// File is a device that is mounted as a file.
type File struct {
	path  string
	bin   string // fusermount3
	log   *zap.Logger
	under *placeholder
	comm  *os.File // as long as it is open, fusermount3 lets the mount be
	stop  context.CancelFunc
	minor uint32 // of the mount's device number: its name in fusectl
	done  chan struct{}

	helper sync.WaitGroup // reaps fusermount3
}

// Mount puts the device at path, which does not exist or is an empty file. Only this user can open it.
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
	f.under, err = lay(bin, path)
	for began := time.Now(); errors.Is(err, errHeld) && time.Since(began) < dying; {
		time.Sleep(dying / 20)
		f.under, err = lay(bin, path)
	}
	if err != nil {
		return nil, err
	}
	fd, err := f.mount(o)
	if err != nil {
		return nil, errors.Join(err, f.under.remove())
	}
	if err := f.under.cover(); err != nil {
		f.log.Warn("the file below the mount stays as it is", zap.String("path", path), zap.Error(err))
	}

	err = f.serve(fd, o)
	if err == nil {
		err = f.settle()
	}
	if err == nil && !f.under.written() {
		return f, nil
	}
	if err != nil {
		err = fmt.Errorf("mount %s: %w", path, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), ended)
	defer cancel()
	return nil, errors.Join(err, f.Close(ctx)) // Close tells what was written
}

// serve answers the kernel until the mount is over.
func (f *File) serve(fd int, o Options) error {
	ctx, stop := context.WithCancel(context.Background())
	f.stop = stop
	k := &disk{RawFileSystem: fuse.NewDefaultRawFileSystem(), ctx: ctx, d: o.Device, owner: owner(), since: time.Now(), log: f.log,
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
	if err != nil { // it closed fd
		close(f.done)
		return err
	}
	go func() {
		s.Serve()
		close(f.done)
	}()
	return nil
}

// settle has the kernel learn that the file is not to be polled. Go's runtime polls what this process
// opens, in a way that keeps the goroutines waiting that would have to answer.
func (f *File) settle() error {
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

// check finds fusermount3, and whether FUSE is there for this user.
func check() (string, error) {
	bin, err := exec.LookPath("fusermount3")
	if err != nil {
		return "", fmt.Errorf("%w: fusermount3 is not installed (Debian: apt install fuse3)", ErrNoFUSE)
	}
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", fmt.Errorf("%w: open /dev/fuse: %w (modprobe fuse, or give this container the device)", ErrNoFUSE, err)
	}
	return bin, unix.Close(fd)
}

// mount has fusermount3 mount, which leaves a descriptor of /dev/fuse with us and stays until
// comm is closed, by us or by our end.
func (f *File) mount(o Options) (int, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("mount %s: socketpair: %w", f.path, err)
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "fusermount3"), os.NewFile(uintptr(pair[1]), "fusermount3")
	defer theirs.Close()

	opts := []string{"auto_unmount", "default_permissions", "nosuid", "nodev", "noexec", "noatime", "subtype=" + subtype,
		"fsname=" + strings.NewReplacer(`\`, `\\`, `,`, `\,`).Replace(cmp.Or(o.Source, subtype)), fmt.Sprintf("max_read=%d", maxWrite)}
	var said bytes.Buffer
	cmd := exec.Command(f.bin, "-o", strings.Join(opts, ","), "--", f.path)
	cmd.Env = append(os.Environ(), "_FUSE_COMMFD=3", "LC_ALL=C")
	cmd.ExtraFiles = []*os.File{theirs}
	cmd.Stderr = &said
	if err := cmd.Start(); err != nil {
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
			f.log.Warn("fusermount3 failed", zap.String("path", f.path), zap.Error(err), zap.ByteString("said", bytes.TrimSpace(said.Bytes())))
		}
	})
	return fd, nil
}

// receive takes a descriptor from a socket.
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
			return -1, errors.New("fusermount3 gave no descriptor")
		}
		fds, err := unix.ParseUnixRights(&ms[0])
		if err != nil || len(fds) != 1 {
			return -1, errors.New("fusermount3 gave no descriptor")
		}
		return fds[0], nil
	}
}

// Path is where the file is.
func (f *File) Path() string { return f.path }

// Done is closed when the mount is over, also when somebody else unmounted it.
func (f *File) Done() <-chan struct{} { return f.done }

// Close unmounts. Programs that have the file open may go on until ctx ends; what they do then fails. It
// does not flush the device.
func (f *File) Close(ctx context.Context) (err error) {
	defer func() {
		f.stop()
		_ = f.comm.Close()
		f.helper.Wait()
		err = errors.Join(err, f.under.remove())
	}()
	if f.over() {
		return nil
	}
	// Lazily: nobody finds the file any more, and the mount ends with the last program that has it open.
	if out, err := exec.Command(f.bin, "-u", "-z", "--", f.path).CombinedOutput(); err != nil && !f.over() {
		return fmt.Errorf("unmount %s: %w: %s", f.path, err, bytes.TrimSpace(out))
	}
	waits := time.AfterFunc(time.Second, func() { f.log.Warn("programs still have the file open", zap.String("path", f.path)) })
	defer waits.Stop()
	select {
	case <-f.done:
		return nil
	case <-ctx.Done():
	}

	f.stop()
	name := fmt.Sprintf("/sys/fs/fuse/connections/%d/abort", f.minor)
	if err := os.WriteFile(name, []byte("1"), 0); err != nil {
		return fmt.Errorf("%s is still open; its programs get errors when this process ends: %w", f.path, err)
	}
	select {
	case <-f.done:
		return fmt.Errorf("%s was still open: its programs get errors now", f.path)
	case <-time.After(ended):
		return fmt.Errorf("unmount %s: the kernel does not end it", f.path)
	}
}

// over tells whether the mount is.
func (f *File) over() bool {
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
	made bool // by us, now or before we were killed
}

// Modes of the placeholder: a program that opens it in the place of the disk fails.
const (
	shut    fs.FileMode = 0
	waiting fs.FileMode = 0o200 // fusermount3 asks whether we may write
)

// lay finds or makes the file to mount on, and holds it.
func lay(bin, path string) (*placeholder, error) {
	st, err := os.Lstat(path)
	if errors.Is(err, syscall.ENOTCONN) { // of a process that was killed together with its fusermount3
		if out, err := exec.Command(bin, "-u", "-z", "--", path).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("%w: %s is a dead mount: %s", ErrTaken, path, bytes.TrimSpace(out))
		}
		st, err = os.Lstat(path)
	}
	p := &placeholder{path: path, made: true}
	switch {
	case err == nil && !st.Mode().IsRegular():
		return nil, fmt.Errorf("%w: %s is no regular file", ErrTaken, path)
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
	if err = unix.Flock(int(p.f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
		err = p.f.Chmod(waiting)
	}
	if err != nil || !p.there() {
		if st != nil {
			_ = p.f.Chmod(p.mode)
		}
		_ = p.f.Close()
		return nil, fmt.Errorf("%w: %s", errHeld, path)
	}
	return p, nil
}

// there tells whether the placeholder is what lies at its path, and empty.
func (p *placeholder) there() bool {
	now, err := os.Lstat(p.path)
	was, err2 := p.f.Stat()
	return err == nil && err2 == nil && os.SameFile(now, was) && was.Size() == 0
}

// cover shuts the placeholder once it is covered.
func (p *placeholder) cover() error { return p.f.Chmod(shut) }

// written tells whether a program took the placeholder for the disk.
func (p *placeholder) written() bool {
	st, err := p.f.Stat()
	return err == nil && st.Size() > 0
}

// remove puts things back as they were, unless something else lies there by now.
func (p *placeholder) remove() error {
	defer p.f.Close()
	switch {
	case p.written():
		_ = p.f.Chmod(0o600)
		return fmt.Errorf("%w: %s has what was written to it before the disk was there, and the disk does not", ErrTaken, p.path)
	case !p.there():
	case p.made:
		_ = os.Remove(p.path)
	default:
		_ = p.f.Chmod(p.mode)
	}
	return nil
}
