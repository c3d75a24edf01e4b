package sockname

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Private is the mode of a socket to which only its owner can connect.
const Private fs.FileMode = 0o600

// RemoveStale returns these errors for a path that it must not remove.
var (
	ErrNotSocket = errors.New("the file is not a socket")
	ErrInUse     = errors.New("another process serves this socket")
)

// Listen creates a socket file, and fails if the path exists. The file has the given mode, reduced
// by the umask, from the moment when it appears.
func Listen(path string, mode fs.FileMode) (*net.UnixListener, error) {
	// Linux creates the file with the mode that the socket has at bind time.
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		controlErr := c.Control(func(fd uintptr) { err = unix.Fchmod(int(fd), uint32(mode.Perm())) })
		return errors.Join(controlErr, err)
	}}
	ln, err := config.Listen(context.Background(), "unix", path)
	if err != nil {
		return nil, err
	}
	return ln.(*net.UnixListener), nil
}

// ListenAbstract binds a name that begins with "@". Any user can connect to it.
func ListenAbstract(name string) (*net.UnixListener, error) {
	return net.ListenUnix("unix", &net.UnixAddr{Name: name, Net: "unix"})
}

// Replace listens on a Private socket in place of any file at path. The caller must hold a lock
// which ensures that no other process serves the path. Without such a lock, use RemoveStale and
// Listen.
func Replace(path string) (*net.UnixListener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return Listen(path, Private)
}

// RemoveStale removes a socket whose process has exited. A missing file is not an error.
func RemoveStale(path string) error {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case info.Mode().Type() != fs.ModeSocket:
		return ErrNotSocket
	}
	if _, err := Owner(path); !errors.Is(err, syscall.ECONNREFUSED) {
		return ErrInUse
	}
	return os.Remove(path)
}
