package sockname

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyAStaleSocketIsRemoved(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	if err := errors.Join(RemoveStale(path), os.WriteFile(path, nil, 0o644)); err != nil {
		t.Fatal(err)
	}
	if err := RemoveStale(path); !errors.Is(err, ErrNotSocket) {
		t.Errorf("a regular file: %v", err)
	}
	ln, err := Replace(path)
	if err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != Private {
		t.Errorf("the socket is not private: %v, %v", info, err)
	}
	if err := RemoveStale(path); !errors.Is(err, ErrInUse) {
		t.Errorf("a socket with a listener: %v", err)
	}
	ln.SetUnlinkOnClose(false)
	ln.Close()
	if _, err := Listen(path, Private); err == nil {
		t.Error("Listen replaced a socket")
	}
	if err := RemoveStale(path); err != nil {
		t.Errorf("a stale socket: %v", err)
	}
	if _, err := os.Lstat(path); err == nil {
		t.Error("the stale socket remains")
	}
}

func TestPeerPID(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	ln, err := Listen(path, Private)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	c, err := net.Dial("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	pipe, _ := net.Pipe()
	if known, unknown := PeerPID(c), PeerPID(pipe); known != os.Getpid() || unknown != 0 {
		t.Errorf("the peer of a socket is %d, and that of a pipe is %d", known, unknown)
	}
}
