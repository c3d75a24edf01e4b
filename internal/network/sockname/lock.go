package sockname

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
)

// dir holds the files of root. It is separate from a node's run directory because the names apply
// to the whole machine.
const dir = "/run/blockhouse-sockets"

// Path returns the path of a file that belongs to an abstract name and that only root can create.
// Like the name, the path is specific to the network namespace.
func Path(name, suffix string) string {
	var ns unix.Stat_t
	_ = unix.Stat("/proc/thread-self/ns/net", &ns) // Without /proc, all namespaces share the file.
	return fmt.Sprintf("%s/%s.%d%s", dir, strings.TrimPrefix(name, "@"), ns.Ino, suffix)
}

// HeldError reports that another process holds a lock.
type HeldError struct {
	PID int // PID is 0 if the process is not known.
}

func (e *HeldError) Error() string {
	if e.PID == 0 {
		return "another process holds the lock"
	}
	return fmt.Sprintf("process %d holds the lock", e.PID)
}

// Lock is an exclusive lock on an abstract name. It is released when its process exits.
type Lock struct {
	// Listener is bound to the name, so that other users and releases up to 0.2.0 see the lock. It
	// is nil if an untrusted process has bound the name.
	Listener *net.UnixListener
	file     *os.File
}

// Acquire locks an abstract name without waiting. It returns a *HeldError if the lock is held.
//
// Root locks a file as well, and ignores a process of another user that has bound the name unless
// trusted reports true for its user ID. trusted may be nil. A caller that cannot create the file
// relies on the name alone, and any process that has bound the name counts as the holder.
func Acquire(name string, trusted func(uid uint32) bool) (*Lock, error) {
	file, err := lockFile(Path(name, ".lock"))
	if err != nil {
		return nil, err
	}
	l := &Lock{file: file}
	l.Listener, err = ListenAbstract(name)
	if errors.Is(err, syscall.EADDRINUSE) {
		owner, unknown := Owner(name)
		if errors.Is(unknown, syscall.EAGAIN) { // Release 0.2.0 accepts no connections, so its queue fills up.
			if uid, ok := listenerUID(name); ok {
				owner, unknown = &unix.Ucred{Uid: uid}, nil
			}
		}
		switch {
		case unknown == nil && (file == nil || owner.Uid == 0 || trusted != nil && trusted(owner.Uid)):
			err = &HeldError{PID: int(owner.Pid)}
		case file == nil:
			err = &HeldError{}
		default:
			err = nil
		}
	}
	if err != nil {
		_ = l.Close()
		return nil, err
	}
	return l, nil
}

// Close releases the lock.
func (l *Lock) Close() (err error) {
	if l.Listener != nil {
		_ = l.Listener.Close() // The holder may have closed it already.
	}
	if l.file != nil {
		err = errors.Join(os.Remove(l.file.Name()), l.file.Close())
		l.file = nil
	}
	return err
}

// lockFile locks a file and writes the process ID into it. It returns nil without an error if the
// caller is not root or cannot write to /run.
func lockFile(path string) (*os.File, error) {
	if os.Geteuid() != 0 {
		return nil, nil
	}
	var f *os.File
	err := os.MkdirAll(dir, 0o700)
	if err == nil {
		f, err = filelock.Open(path, filelock.Exclusive)
	}
	switch {
	case errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.ENOSPC):
		return nil, nil
	case errors.Is(err, filelock.ErrHeld):
		text, _ := os.ReadFile(path)
		pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
		return nil, &HeldError{PID: pid}
	case err != nil:
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	// The process ID only improves error messages, so a failure to write it is harmless.
	_, _ = fmt.Fprintf(f, "%10d\n", os.Getpid())
	return f, nil
}
