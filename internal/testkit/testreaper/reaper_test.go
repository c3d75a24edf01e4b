package testreaper_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

const patience = time.Minute

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// daemon is a shell function that starts a process in its own session, without an environment. Its
// arguments are an optional wrapper.
const daemon = `daemon() { env -i setsid "$@" sleep 600 >/dev/null 2>&1 & echo process $!; }
`

// shell runs a script in a directory, and returns its output.
func shell(t *testing.T, dir, script string, env ...string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", daemon+script)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

// TestVictim runs a script, and then ends in the way that its standard input names.
func TestVictim(t *testing.T) {
	script := os.Getenv("VICTIM_SCRIPT")
	testproc.OnlyIf(t, script != "", "child process of the other tests")
	claimed, err := testreaper.MkdirTemp(os.Getenv("VICTIM_PARENT"), "claimed")
	must(t, err)
	dir, err := os.MkdirTemp("", "") // no cleanup removes this directory
	must(t, err)
	var disk *testproc.Disk
	if strings.Contains(script, "fuse/") {
		disk = testproc.FailingFS(t, dir+"/fuse", t.TempDir())
	}
	fmt.Print(shell(t, dir, script, "CLAIMED="+claimed))
	if disk != nil { // a thread waits for this process's own server, so SIGKILL does not end the process
		f, err := os.Create(dir + "/fuse/file")
		must(t, err)
		disk.Hang()
		go func() { _ = f.Sync() }()
		time.Sleep(100 * time.Millisecond)
	}
	fmt.Println("ready")
	how, _ := io.ReadAll(os.Stdin)
	switch string(how) {
	case "fail":
		t.Fatal("on purpose")
	case "panic": // like -timeout, this runs no cleanups
		go panic("on purpose")
		select {}
	}
}

// victim is a test binary with a reaper of its own.
type victim struct {
	*testing.T
	cmd         *exec.Cmd
	stdin       io.WriteCloser
	stderr      bytes.Buffer
	tmp, parent string // the victim's TMPDIR, and the parent of its claimed directory
	processes   []int  // descriptors of the processes that the script has started
}

// startVictim returns when the victim has run the script. The script can use the variable CLAIMED.
func startVictim(t *testing.T, parent, script string, env ...string) *victim {
	t.Helper()
	v := &victim{T: t, tmp: t.TempDir(), parent: parent}
	v.cmd = exec.Command("prlimit", "--locks=unlimited", os.Args[0], "-test.run=^TestVictim$")
	v.cmd.Env = append(append(os.Environ(), "BLOCKHOUSE_TEST_OWNER=", "TMPDIR="+v.tmp, "VICTIM_PARENT="+parent,
		"VICTIM_SCRIPT="+script), env...)
	v.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	v.cmd.Stderr, v.cmd.WaitDelay = &v.stderr, patience
	var err error
	v.stdin, err = v.cmd.StdinPipe()
	must(t, err)
	stdout, err := v.cmd.StdoutPipe()
	must(t, err)
	must(t, v.cmd.Start())
	output := ""
	for lines := bufio.NewScanner(stdout); lines.Scan(); output += lines.Text() + "\n" {
		if lines.Text() == "ready" {
			return v
		}
		if pid, ok := strings.CutPrefix(lines.Text(), "process "); ok {
			v.processes = append(v.processes, watch(t, pid))
		}
	}
	t.Fatalf("the victim has exited: %v\n%s%s", v.cmd.Wait(), output, &v.stderr)
	return nil
}

// watch returns a descriptor of a process that must be running.
func watch(t *testing.T, pid string) int {
	t.Helper()
	n, err := strconv.Atoi(pid)
	must(t, err)
	fd, err := unix.PidfdOpen(n, 0)
	must(t, err)
	t.Cleanup(func() { _, _ = unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0), unix.Close(fd) })
	if !runs(fd) {
		t.Fatalf("process %s has already exited", pid)
	}
	return fd
}

func runs(pidfd int) bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, 0)
	return n <= 0
}

// end ends the victim with a signal to its group or in a way that TestVictim knows, and verifies that
// its processes and files are gone when the reaper has exited.
func (v *victim) end(how string) {
	v.Helper()
	if signal := unix.SignalNum(how); signal != 0 {
		must(v.T, unix.Kill(-v.cmd.Process.Pid, signal))
	} else {
		_, err := io.WriteString(v.stdin, how)
		must(v.T, errors.Join(err, v.stdin.Close()))
	}
	if err := v.cmd.Wait(); (err == nil) != (how == "pass") || strings.Contains(v.stderr.String(), "clean up") {
		v.Errorf("the victim ended with %v:\n%s", err, &v.stderr)
	}
	for i, process := range v.processes {
		if runs(process) {
			v.Errorf("process %d of the script still runs", i+1)
		}
	}
	for _, pattern := range []string{v.tmp + "/*", v.parent + "/claimed*"} {
		if left, err := filepath.Glob(pattern); len(left) > 0 || err != nil {
			v.Errorf("left behind: %v, %v", left, err)
		}
	}
}

func TestProcessesAndFilesAreRemoved(t *testing.T) {
	t.Parallel()
	// The second process has only the environment, as after su. The third has only its parent, as after su -l.
	const script = `daemon
setsid prlimit --locks=unlimited sleep 600 >/dev/null 2>&1 & echo process $!
(env -i setsid sh -c 'prlimit --locks=unlimited sh -c "echo process \$\$; exec sleep 600 >&-" & exec >&-; wait' 2>&- &) | cat
mkdir -p locked/below; touch locked/below/file $CLAIMED/file; chmod 0 locked/below; chmod 500 locked`
	for _, how := range []string{"SIGKILL", "SIGTERM", "SIGINT", "panic", "fail", "pass"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			startVictim(t, t.TempDir(), script).end(how)
		})
	}
}

func TestOtherProcessesAndFilesStay(t *testing.T) {
	t.Parallel()
	parent := t.TempDir()
	own := watch(t, strings.Fields(shell(t, parent, "mkdir other; touch other/file; daemon"))[1])
	neighbor := startVictim(t, t.TempDir(), "daemon")
	startVictim(t, parent, `ln -s $VICTIM_PARENT/other link; rmdir $CLAIMED; ln -s other $CLAIMED`).end("SIGKILL")
	if !runs(own) || !runs(neighbor.processes[0]) {
		t.Error("the reaper has killed a process of another test binary")
	}
	shell(t, parent, "test -e other/file; ls "+neighbor.tmp+"/*/.claims")
	neighbor.end("pass")
	if err := testreaper.Claim(parent + "/other"); !errors.Is(err, os.ErrExist) {
		t.Errorf("claim an existing directory: %v", err)
	}
}

// A test binary that another one starts shares the reaper, even without an environment.
func TestChildOfAnOwnerHasNoRoot(t *testing.T) {
	t.Parallel()
	tmp := t.TempDir()
	const script = `env -i TMPDIR="$TMPDIR/missing" "$SELF" -test.run='^$'`
	self, err := os.Executable()
	must(t, err)
	shell(t, tmp, script, "SELF="+self) // an owner would fail to create its root
}

func TestLoopDevicesAndMountsAreRemoved(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "losetup", "mkfs.ext4", "fsfreeze", "setpriv", "unshare")
	testproc.NeedRoot(t, "to attach loop devices")
	const disk = `truncate -s 8M image; mkfs.ext4 -q image >/dev/null; mkdir disk
device=$(losetup --find --show image); echo $device $(cat /sys/block/${device#/dev/}/diskseq) >$VICTIM_PARENT/device
`
	for name, script := range map[string]string{
		"in use":  disk + `mount $device disk; cd disk; daemon setpriv --reuid=65534 --regid=65534 --clear-groups`,
		"claimed": "cd $CLAIMED; " + disk + `mount $device disk; mount -t tmpfs none disk; rm image`,
		// SIGKILL does not end a process that writes to a frozen filesystem.
		"frozen":               disk + `mount $device disk; fsfreeze -f disk; daemon sh -c 'touch disk/file; exec "$@"' sh`,
		"frozen and unmounted": disk + `unshare -m sh -ec "mount $device disk; fsfreeze -f disk"`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := startVictim(t, t.TempDir(), script)
			device := strings.Fields(shell(t, v.parent, "cat device"))
			v.end("SIGKILL")
			// The sequence number changes when the device is detached. A copy of the mount in the
			// namespace of another test can delay that.
			testwait.Until(t, device[0]+" is detached", patience, func() bool {
				now, _ := os.ReadFile("/sys/block/" + filepath.Base(device[0]) + "/diskseq")
				return strings.TrimSpace(string(now)) != device[1]
			})
		})
	}
}

func TestOtherLoopDevicesAndMountsStay(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "losetup")
	testproc.NeedRoot(t, "to attach a loop device")
	other := t.TempDir()
	testproc.SmallFS(t, other, "4m")
	shell(t, other, "mount --make-shared .")
	testproc.SmallFS(t, other+"/below", "1m")
	device := strings.TrimSpace(shell(t, other, "touch below/file; truncate -s 1M image; losetup --find --show image"))
	defer shell(t, other, "losetup --detach "+device)
	startVictim(t, t.TempDir(), `mkdir dir; mount --rbind $OTHER dir; touch file; mount --bind $OTHER/image file`,
		"OTHER="+other).end("SIGKILL")
	shell(t, other, "test -e below/file; losetup --associated image | grep -q .")
}

func TestOwnerThatWaitsForItsOwnFUSEServer(t *testing.T) {
	t.Parallel()
	testproc.NeedFUSE(t)
	testproc.NeedRoot(t, "to abort a FUSE connection")
	startVictim(t, t.TempDir(), "touch fuse/file; daemon").end("SIGKILL")
}

func TestCgroupIsRemoved(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to create a cgroup")
	hierarchy := strings.Fields(shell(t, "/", "findmnt --noheadings --types cgroup2 --output TARGET"))[0]
	parent, err := testreaper.MkdirTemp(hierarchy, "reaper-test-")
	must(t, err)
	startVictim(t, parent, `mkdir $CLAIMED/service; daemon; echo $! >$CLAIMED/service/cgroup.procs`).end("SIGKILL")
}
