package iscsiadm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// This file runs open-iscsi's iscsiadm in namespaces, so that it cannot reach the machine's
// records, sessions or iscsid.

const insideEnv = "BLOCKHOUSE_ISCSIADM_NAMESPACE"

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// isolate repeats the test in a child process with its own mounts and network, and returns nil. In
// that child it returns open-iscsi, ready to run.
func isolate(t *testing.T) *openISCSI {
	testproc.Need(t, "iscsiadm")
	if os.Getenv(insideEnv) != "" {
		return setUpOpenISCSI(t)
	}
	attr := &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if os.Geteuid() != 0 {
		attr.Cloneflags |= syscall.CLONE_NEWUSER
		attr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		attr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v")
	// The child mounts a tmpfs on /run/lock, where records are faster to replace than on a disk.
	cmd.Env, cmd.SysProcAttr = append(os.Environ(), insideEnv+"=1", "TMPDIR=/run/lock"), attr
	out, err := cmd.CombinedOutput()
	if t.Logf("%s", out); err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name())) {
		t.Errorf("the test did not pass in its namespaces: %v", err)
	}
	return nil
}

type openISCSI struct {
	*testing.T
	program string
	dirs    []string // dirs may hold records. Debian 12 uses the first, and other builds the second.
}

func setUpOpenISCSI(t *testing.T) *openISCSI {
	program, err := testproc.Find("iscsiadm")
	must(t, err)
	o := &openISCSI{T: t, program: program, dirs: []string{hostDir}}
	if _, err := os.Stat("/var/lib/iscsi"); err == nil {
		o.dirs = append(o.dirs, "/var/lib/iscsi")
	}
	must(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	for _, dir := range append([]string{"/run/lock", "/sys"}, o.dirs...) {
		must(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, ""))
	}
	// A transport without capabilities makes iscsiadm discover through a socket of its own.
	must(t, write("/sys/class/iscsi_transport/tcp/handle", "1\n"))
	must(t, write("/sys/class/iscsi_transport/tcp/caps", "0\n"))

	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	defer unix.Close(fd)
	lo, err := unix.NewIfreq("lo")
	must(t, err)
	lo.SetUint16(unix.IFF_UP)
	must(t, unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, lo))
	serveISCSID(t)
	return o
}

// serveISCSID stands in for iscsid, which cannot start without the kernel's iSCSI module. iscsiadm
// requests the initiator's name and the path of iscsid.conf from it.
func serveISCSID(t *testing.T) {
	const requestName, requestConfig = 8, 10
	values := map[uint32]string{requestName: hostName, requestConfig: filepath.Join(hostDir, "iscsid.conf")}
	ln, err := net.Listen("unix", "@ISCSIADM_ABSTRACT_NAMESPACE")
	must(t, err)
	var wg sync.WaitGroup
	t.Cleanup(func() { _ = ln.Close(); wg.Wait() })
	wg.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			// A response has the request's number, an error code and a string. iscsiadm reads only
			// as much of it as it needs, and reports any failure of this exchange itself.
			response := make([]byte, 16<<10)
			_, _ = io.ReadFull(c, response[:4])
			copy(response[8:], values[binary.NativeEndian.Uint32(response)])
			_, _ = c.Write(response)
			_, _ = io.Copy(io.Discard, c)
			_ = c.Close()
		}
	})
}

// result is what a command printed, and its exit code.
type result struct {
	out, err string
	code     int
}

func (o *openISCSI) exec(args ...string) result {
	var stdout, stderr strings.Builder
	cmd := exec.CommandContext(o.Context(), o.program, args...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); !errors.As(err, new(*exec.ExitError)) {
		must(o, err)
	}
	return result{stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()}
}

// snapshot has the content of the files, links and directories below some directories, by path.
type snapshot map[string]snapshotEntry

type snapshotEntry struct {
	kind    fs.FileMode
	content string
}

func takeSnapshot(t testing.TB, dirs ...string) snapshot {
	s := snapshot{}
	for _, dir := range dirs {
		must(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			switch {
			case err != nil:
			case d.Name() == "locks":
				return fs.SkipDir
			case d.IsDir():
				s[path] = snapshotEntry{kind: fs.ModeDir}
			case d.Type() == fs.ModeSymlink:
				var to string
				to, err = os.Readlink(path)
				s[path] = snapshotEntry{fs.ModeSymlink, to}
			default:
				var b []byte
				b, err = os.ReadFile(path)
				s[path] = snapshotEntry{content: string(b)}
			}
			return err
		}))
	}
	return s
}

// restore replaces the content of the directories with the snapshot.
func (s snapshot) restore(t testing.TB, dirs ...string) {
	for _, dir := range dirs {
		entries, err := os.ReadDir(dir)
		must(t, err)
		for _, e := range entries {
			must(t, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	for path, e := range s {
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		switch e.kind {
		case fs.ModeDir:
			must(t, os.MkdirAll(path, 0o700))
		case fs.ModeSymlink:
			must(t, os.Symlink(e.content, path))
		default:
			must(t, write(path, e.content))
		}
	}
}
