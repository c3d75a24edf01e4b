package export

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/sockname"
)

// ErrTaken means that another process is using the requested volume or socket.
var ErrTaken = errors.New("already in use")

// maxSocket is sizeof(sun_path) less the final zero (unix(7)).
const maxSocket = 107

// listener returns the ID of the process that listens on a Unix socket, or "?".
func listener(addr string) string {
	owner, err := sockname.Owner(addr)
	if err != nil {
		return "?"
	}
	return fmt.Sprint(owner.Pid)
}

// listen opens a Unix socket that only the current user can use. It replaces a stale socket left by
// a dead process.
func (e *Export) listen(path string) (net.Listener, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	if len(path) > maxSocket {
		return nil, fmt.Errorf("the path %s is %d characters too long for a Unix socket", path, len(path)-maxSocket)
	}
	c, err := claim("socket "+path, nil)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	e.claims = append(e.claims, c)
	st, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return nil, err
	case st.Mode()&fs.ModeSocket == 0:
		return nil, fmt.Errorf("%w: %s is not a socket", ErrTaken, path)
	default:
		if c, err := net.Dial("unix", path); !errors.Is(err, syscall.ECONNREFUSED) {
			if err == nil {
				_ = c.Close()
			}
			return nil, fmt.Errorf("%w: process %s is listening on %s", ErrTaken, listener(path), path)
		}
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	}
	// Linux creates the socket file with the mode that the socket has at bind time. Set the mode
	// first, so that other users can never connect.
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		if e := c.Control(func(fd uintptr) { err = unix.Fchmod(int(fd), 0o600) }); e != nil {
			return e
		}
		return err
	}}
	return lc.Listen(context.Background(), "unix", path)
}

// Listen opens a Unix socket that only the current user can use, for a server other than an Export.
// It replaces a stale socket left by a dead process. The caller closes the listener and then the
// claim, which reserves the path.
func Listen(path string) (l net.Listener, claim io.Closer, err error) {
	var e Export
	if l, err = e.listen(path); err != nil {
		return nil, nil, errors.Join(err, closers(e.claims).Close())
	}
	return l, closers(e.claims), nil
}
