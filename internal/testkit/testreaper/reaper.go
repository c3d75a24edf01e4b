// Package testreaper removes what a test binary or a benchmark leaves on the machine, however that
// program ends.
//
// The program that calls Start is the owner. It gets a private directory, the root, as its TMPDIR,
// and a mark that all its descendants inherit. A separate process, the reaper, waits until the
// owner has exited. It then kills the marked processes, thaws and detaches the loop devices whose
// files are below the root, and removes the root together with the mounts in it. The namespaces of
// the processes disappear with them.
//
// A test binary that imports this package, usually through testproc, calls Start automatically.
package testreaper

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	mathrand "math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

const (
	// ownerEnv is "MARK:ROOT" in the environment of the owner and its descendants.
	ownerEnv = "BLOCKHOUSE_TEST_OWNER"

	// The mark is also the soft limit on file locks, a random number from firstMark up. Linux does
	// not enforce that limit, and a process keeps it when it clears its environment, changes its
	// user or daemonizes. Only su and runuser reset it, so the reaper also kills the processes that
	// have ownerEnv, and the children of all processes that it kills.
	markLimit = unix.RLIMIT_LOCKS
	firstMark = 1 << 62

	// claimsFile is the file in the root that lists the paths of Claim, each followed by a NUL.
	claimsFile = ".claims"

	// reaperArg is the first argument of the reaper, which runs the owner's executable.
	reaperArg = "blockhouse-test-reaper"
)

// The descriptors that the reaper inherits.
const (
	lifelineFD = 3 + iota // a pipe whose other end only the owner has
	claimsFD
	executableFD
)

func init() {
	if len(os.Args) == 4 && os.Args[1] == reaperArg {
		runReaper(os.Args[2], os.Args[3])
	}
	if testing.Testing() {
		if err := Start(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(2)
		}
	}
}

// Start makes the calling program an owner. It must be called before the program creates a
// temporary file or a process. It does nothing in an owner or in a descendant of an owner, such as
// a test binary that another test binary has started.
func Start() error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(markLimit, &limit); err != nil {
		return fmt.Errorf("read the limit on file locks: %w", err)
	}
	if os.Getenv(ownerEnv) != "" || limit.Cur >= firstMark && limit.Cur != unix.RLIM_INFINITY {
		return nil
	}
	root, err := makeRoot()
	if err != nil {
		return fmt.Errorf("create a temporary directory: %w", err)
	}
	limit.Cur = firstMark + mathrand.Uint64N(firstMark)
	owner := fmt.Sprintf("%d:%s", limit.Cur, root)
	// The reaper starts first, because it must not have the mark.
	if err := startReaper(owner, root); err != nil {
		return errors.Join(fmt.Errorf("start the reaper: %w", err), os.RemoveAll(root))
	}
	if err := unix.Setrlimit(markLimit, &limit); err != nil {
		return fmt.Errorf("set the limit on file locks: %w; `ulimit -Hx` must print unlimited", err)
	}
	err = errors.Join(os.Setenv(ownerEnv, owner), os.Setenv("TMPDIR", root))
	if os.Getenv("GOTMPDIR") != "" { // t.TempDir prefers this variable
		err = errors.Join(err, os.Setenv("GOTMPDIR", root))
	}
	return err
}

// makeRoot creates the root. Its name is short, because the path of a Unix socket is limited to 107
// bytes. Its path has no symbolic links, like the paths that the kernel reports.
func makeRoot() (string, error) {
	parent, err := resolve(os.TempDir())
	if err != nil {
		return "", err
	}
	for {
		root := filepath.Join(parent, "bh"+strings.ToLower(rand.Text()[:4]))
		switch err := os.Mkdir(root, 0o700); {
		case err == nil:
			return root, nil
		case !errors.Is(err, fs.ErrExist):
			return "", err
		}
	}
}

// resolve returns the absolute path of a directory without symbolic links. The directory need not exist.
func resolve(dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	resolved, err := filepath.EvalSymlinks(dir)
	if !errors.Is(err, fs.ErrNotExist) {
		return resolved, err
	}
	parent, err := resolve(filepath.Dir(dir))
	return filepath.Join(parent, filepath.Base(dir)), err
}

func startReaper(owner, root string) error {
	claims, err := os.OpenFile(filepath.Join(root, claimsFile), os.O_RDONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer claims.Close()
	if err := os.Chmod(root, 0o777|fs.ModeSticky); err != nil { // like /tmp, for children of other users
		return err
	}
	executable, err := os.OpenFile("/proc/self/exe", unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer executable.Close()
	var pipe [2]int // the writing end stays open until the owner exits
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		return err
	}
	lifeline := os.NewFile(uintptr(pipe[0]), "lifeline")
	defer lifeline.Close()

	// The shell exits at once, so the reaper is in neither the session nor the process tree of the
	// owner, and survives a signal to all processes of either.
	cmd := exec.Command("/bin/sh", "-c", `"$@" &`, "sh", fdPath(executableFD), reaperArg, owner, strconv.Itoa(os.Getpid()))
	cmd.Env, cmd.Dir = []string{"PATH=" + os.Getenv("PATH")}, "/"
	cmd.ExtraFiles = []*os.File{lifeline, claims, executable}
	cmd.Stderr = os.Stderr // `go test` reads this to its end, and so waits for the reaper
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd.Run()
}

func fdPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }

// runReaper is the main function of the reaper. It does not return.
func runReaper(owner, pid string) {
	signal.Ignore(unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGPIPE)
	for !exiting(pid) {
		if n, _ := unix.Poll([]unix.PollFd{{Fd: lifelineFD, Events: unix.POLLIN}}, 1000); n > 0 {
			break
		}
	}
	mark, root, _ := strings.Cut(owner, ":")
	claims, err := io.ReadAll(os.NewFile(claimsFD, claimsFile))
	paths := strings.Split(string(claims), "\x00")
	paths[len(paths)-1] = root // replaces what follows the last complete claim
	r := &remains{mark: mark, variable: ownerEnv + "=" + owner, paths: paths}
	if err := errors.Join(err, r.remove()); err != nil {
		fmt.Fprintf(os.Stderr, "clean up after process %s: %v\n", pid, err)
	}
	syscall.Exit(0) // in os.Exit, the race detector sleeps for a second
}

func root() string {
	_, root, _ := strings.Cut(os.Getenv(ownerEnv), ":")
	return root
}

// SharedTempDir returns the temporary directory that the owner had before Start. The reaper does
// not remove the files that are created there.
func SharedTempDir() string {
	if root() == "" {
		return os.TempDir()
	}
	return filepath.Dir(root())
}

// Claim makes the reaper treat a path outside the root like the root. The path must not exist yet,
// and its name must be one that no other program uses.
func Claim(path string) error {
	if root() == "" {
		return fmt.Errorf("claim %s: %s is not set; call testreaper.Start first", path, ownerEnv)
	}
	parent, err := resolve(filepath.Dir(path))
	if err != nil {
		return fmt.Errorf("claim %s: %w", path, err)
	}
	path = filepath.Join(parent, filepath.Base(path))
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("claim %s: %w", path, errors.Join(err, fs.ErrExist))
	}
	f, err := os.OpenFile(filepath.Join(root(), claimsFile), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return fmt.Errorf("claim %s: %w", path, err)
	}
	_, err = f.WriteString(path + "\x00")
	return errors.Join(err, f.Close())
}

// MkdirTemp is like os.MkdirTemp, but the reaper also removes a directory outside the root, for
// example in /dev/shm or in a cgroup hierarchy.
func MkdirTemp(parent, prefix string) (string, error) {
	if parent == "" {
		return os.MkdirTemp("", prefix)
	}
	dir := filepath.Join(parent, prefix+strings.ToLower(rand.Text()[:12]))
	if err := Claim(dir); err != nil {
		return "", err
	}
	return dir, os.Mkdir(dir, 0o700)
}
