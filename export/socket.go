package export

import (
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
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
func (e *Export) listen(path string) (*net.UnixListener, error) {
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
	switch err := sockname.RemoveStale(path); {
	case errors.Is(err, sockname.ErrNotSocket):
		return nil, fmt.Errorf("%w: %s is not a socket", ErrTaken, path)
	case errors.Is(err, sockname.ErrInUse):
		return nil, fmt.Errorf("%w: process %s is listening on %s", ErrTaken, listener(path), path)
	case err != nil:
		return nil, err
	}
	return sockname.Listen(path, sockname.Private)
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
