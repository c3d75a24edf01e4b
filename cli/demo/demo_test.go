package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// patience limits each wait for a condition.
const patience = time.Minute

// TestMain lets the test binary act as other programs. Under the name clusterd it is an idle daemon
// with a worker that runs in its own session and outlives it, as the real worker does. The real
// clusterd is tested in test/e2e/demo.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "clusterd" || os.Getenv("DEMO_PLAY") == "stranger" {
		os.Exit(play())
	}
	goleak.VerifyTestMain(m)
}

func play() int {
	signal.Ignore(syscall.SIGTERM, syscall.SIGHUP)
	if os.Getenv("DEMO_PLAY") == "fail" {
		fmt.Fprintln(os.Stderr, "listen: address already in use")
		return 1
	}
	if len(os.Args) > 2 && os.Args[1] == "--config" {
		c := exec.Command(os.Args[0], "worker", "storage", "--other")
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		if err := c.Start(); err != nil {
			return 1
		}
		fmt.Fprintln(os.Stderr, "started worker", c.Process.Pid)
	}
	time.Sleep(10 * time.Minute) // longer than any test, but a leaked process still exits
	return 0
}

// program returns a copy of the test binary under another name.
func program(t *testing.T, name string) string {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), name)
	if err := os.Link(self, path); err == nil {
		return path
	}
	in, err := os.Open(self)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	syscall.ForkLock.RLock() // a child that inherits the open file would cause ETXTBSY
	defer syscall.ForkLock.RUnlock()
	out, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o755)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(out, in); err != nil {
		t.Fatal(err)
	}
	if err := out.Close(); err != nil {
		t.Fatal(err)
	}
	return path
}

func newDemo(t *testing.T) (*Demo, *bytes.Buffer) {
	t.Helper()
	var out bytes.Buffer
	bin := program(t, "clusterd")
	dir, err := os.MkdirTemp("", "demo") // t.TempDir is too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	d := &Demo{Dir: filepath.Join(dir, "d"), Clusteradm: "/bin/false", Clusterd: bin, Mkfs: "/bin/false", Out: &out, Err: &out}
	t.Cleanup(func() {
		if err := d.killAll(); err != nil {
			t.Error(err)
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return d, &out
}

// running starts the three daemons as Up does and waits for their workers.
func running(t *testing.T, d *Demo) {
	t.Helper()
	if err := os.MkdirAll(d.Dir, 0o700); err != nil {
		t.Fatal(err)
	}
	st := &state{Phase: up, Place: listenConfig{Prefix: "127.0.0", Ports: defaultPorts}}
	if err := d.save(st); err != nil {
		t.Fatal(err)
	}
	for i, n := range nodeNames {
		if err := d.configure(st.Place, i); err != nil {
			t.Fatal(err)
		}
		if err := d.start(n); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range nodeNames {
		// Between fork and exec, the worker still has the command line of the control process.
		testwait.Until(t, n+" to have a control process and a worker", patience, func() bool {
			ps := nodeProcs(t, d, n)
			return len(ps) == 2 && ps[0].control != ps[1].control
		})
	}
}

func nodeProcs(t *testing.T, d *Demo, n string) []proc {
	t.Helper()
	ps, err := procs(d.node(n))
	if err != nil {
		t.Fatal(err)
	}
	return ps
}

func code(err error) api.Code {
	if err == nil {
		return ""
	}
	return api.AsError(err).Code
}

func TestKillTakesTheNodeAndNothingElse(t *testing.T) {
	t.Parallel()
	d, out := newDemo(t)
	running(t, d)
	if ps := nodeProcs(t, d, "n1"); !ps[0].control || ps[1].control || ps[1].what != "worker storage" {
		t.Fatalf("control does not come first: %+v", ps)
	}
	if err := d.Kill(t.Context(), "n1"); err != nil {
		t.Fatal(err)
	}
	if strings.Count(out.String(), "killed ") != 2 || len(nodeProcs(t, d, "n1")) != 0 {
		t.Errorf("left: %+v; said %s", nodeProcs(t, d, "n1"), out)
	}
	for _, n := range []string{"n2", "n3"} {
		if ps := nodeProcs(t, d, n); len(ps) != 2 {
			t.Errorf("%s has %+v", n, ps)
		}
	}
	out.Reset()
	if err := d.Kill(t.Context(), "n1"); err != nil || !strings.Contains(out.String(), "node n1 is not running") {
		t.Errorf("a second kill: %v: %s", err, out)
	}
	if err := d.Kill(t.Context(), "n9"); code(err) != api.CodeNotFound {
		t.Errorf("a node that is none: %v", err)
	}
}

// A worker whose control process is dead, and whose arguments do not name the node, is found by its
// environment.
func TestOrphanedWorkerIsFound(t *testing.T) {
	t.Parallel()
	d, _ := newDemo(t)
	running(t, d)
	ps := nodeProcs(t, d, "n2")
	if err := ps[0].kill(); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "control to die", patience, func() bool { return !ps[0].alive() })
	if left := nodeProcs(t, d, "n2"); len(left) != 1 || left[0] != ps[1] {
		t.Fatalf("%+v", left)
	}
	if err := d.Kill(t.Context(), "n2"); err != nil || ps[1].alive() {
		t.Errorf("%v, worker alive: %v", err, ps[1].alive())
	}
}

// Unrelated processes that resemble the node's in one respect are not killed: an editor of its
// configuration file, another clusterd, and a process that has reused the pid in a pid file.
func TestUnrelatedProcessesAreNotKilled(t *testing.T) {
	t.Parallel()
	d, _ := newDemo(t)
	running(t, d)
	config := filepath.Join(d.node("n1"), configFile)
	start := func(bin string, env []string, args ...string) *exec.Cmd {
		c := exec.Command(bin, args...)
		c.Env = append(os.Environ(), env...)
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Process.Kill(); _ = c.Wait() })
		return c
	}
	editor := start(program(t, "editor"), []string{"DEMO_PLAY=stranger", envNode + "=" + d.node("n1")}, config)
	other := start(d.Clusterd, nil, "worker", "storage")
	longer := start(d.Clusterd, []string{envNode + "=" + d.node("n1") + "0"}, "worker", "storage", config+".bak")
	write := func(name string, pid int, start uint64) {
		b, _ := json.Marshal(map[string]any{"pid": pid, "start": start, "incarnation": "x"})
		if err := os.WriteFile(filepath.Join(d.node("n1"), "run", name), b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	st, err := startTime(other.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	write("storage.pid", other.Process.Pid, st-1) // the pid was reused
	write("locks.pid", os.Getpid(), 0)
	if err := d.Kill(t.Context(), "n1"); err != nil {
		t.Fatal(err)
	}
	for _, c := range []*exec.Cmd{editor, other, longer} {
		if _, err := startTime(c.Process.Pid); err != nil {
			t.Errorf("%q was killed", c.Args)
		}
	}
	// With the matching start time, the process belongs to the node.
	write("storage.pid", other.Process.Pid, st)
	if err := d.Kill(t.Context(), "n1"); err != nil {
		t.Fatal(err)
	}
	if _, err := startTime(other.Process.Pid); err == nil {
		t.Error("the process of the pid file lives")
	}
}

// A process that reused the pid between the scan and the kill is not killed.
func TestKillComparesTheStartTime(t *testing.T) {
	t.Parallel()
	c := exec.Command("sleep", "60")
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Process.Kill(); _ = c.Wait() }()
	st, err := startTime(c.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	if err := (proc{pid: c.Process.Pid, start: st + 1}).kill(); err != nil {
		t.Fatal(err)
	}
	time.Sleep(50 * time.Millisecond)
	if _, err := startTime(c.Process.Pid); err != nil {
		t.Error("it was killed")
	}
}

// A volume that the user created with a single replica must not keep "demo up" waiting.
func TestAllHealthy(t *testing.T) {
	t.Parallel()
	s := api.Status{Nodes: []api.Node{{State: api.NodeOnline}, {State: api.NodeOnline}, {State: api.NodeOnline}}}
	for _, c := range []struct {
		health api.Health
		copies []string
		want   bool
	}{
		{api.HealthOK, []string{"n1", "n2"}, true},
		{api.HealthDegraded, []string{"n1", "n2"}, false},
		{api.HealthDegraded, []string{"n1"}, true},
		{api.HealthFaulted, []string{"n1"}, false},
	} {
		s.Volumes = []api.Volume{{Health: c.health, Replicas: c.copies}}
		if allHealthy(s) != c.want {
			t.Errorf("%s with copies on %v: %t", c.health, c.copies, !c.want)
		}
	}
}

func TestDownRemovesPartialDemo(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for name, hurt := range map[string]func(t *testing.T, d *Demo){
		"whole":     func(*testing.T, *Demo) {},
		"half dead": func(t *testing.T, d *Demo) { _ = d.Kill(t.Context(), "n1"); _ = nodeProcs(t, d, "n2")[0].kill() },
		"all dead":  func(t *testing.T, d *Demo) { _ = d.killAll() },
		"state torn": func(t *testing.T, d *Demo) {
			_ = os.WriteFile(filepath.Join(d.Dir, stateFile), []byte("{\"ver"), 0o600)
		},
		"node removed":   func(t *testing.T, d *Demo) { _ = os.RemoveAll(d.node("n3")) },
		"no pid files":   func(t *testing.T, d *Demo) { _ = os.RemoveAll(filepath.Join(d.node("n1"), "run")) },
		"binary gone":    func(t *testing.T, d *Demo) { _ = os.Remove(d.Clusterd) },
		"up interrupted": func(t *testing.T, d *Demo) { _ = d.save(&state{Phase: starting}) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d, out := newDemo(t)
			running(t, d)
			var all []proc
			for _, n := range nodeNames {
				all = append(all, nodeProcs(t, d, n)...)
			}
			hurt(t, d)
			if err := d.Down(t.Context()); err != nil {
				t.Fatal(err)
			}
			for _, p := range all {
				if p.alive() {
					t.Errorf("%+v lives", p)
				}
			}
			if _, err := os.Stat(d.Dir); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("%s: %v", d.Dir, err)
			}
			out.Reset()
			if err := d.Down(t.Context()); err != nil || !strings.Contains(out.String(), "there is no demo") {
				t.Errorf("down again: %v: %s", err, out)
			}
		})
	}
}

// Files that the demo did not create are never removed.
func TestDownKeepsForeignFiles(t *testing.T) {
	t.Parallel()
	d, _ := newDemo(t)
	running(t, d)
	mine := filepath.Join(d.Dir, "thesis.tex")
	if err := os.WriteFile(mine, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := d.Down(t.Context()); code(err) != api.CodeConflict {
		t.Errorf("down: %v", err)
	}
	if _, err := os.Stat(mine); err != nil {
		t.Error(err)
	}
	// The directory no longer holds a demo, so neither command touches it.
	if err := d.Down(t.Context()); code(err) != api.CodeConflict {
		t.Errorf("down of a foreign folder: %v", err)
	}
	if err := d.Up(t.Context()); code(err) != api.CodeConflict {
		t.Errorf("up in a foreign folder: %v", err)
	}
}

// If Up fails, it leaves nothing behind and prints the end of the log, which shows why.
func TestUpUndoesItself(t *testing.T) {
	t.Setenv("DEMO_PLAY", "fail")
	d, out := newDemo(t)
	err := d.Up(t.Context())
	if err == nil || !strings.Contains(err.Error(), "clusterd exited") ||
		!strings.Contains(out.String(), "address already in use") {
		t.Errorf("%v: %s", err, out)
	}
	if _, err := os.Stat(d.Dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%s: %v", d.Dir, err)
	}
}

// Interrupting Up also rolls it back. The fake daemons never respond.
func TestUpInterrupted(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	d, out := newDemo(t)
	ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
	defer cancel()
	if err := d.Up(ctx); code(err) != api.CodeTimeout {
		t.Errorf("%v: %s", err, out)
	}
	if _, err := os.Stat(d.Dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%s: %v", d.Dir, err)
	}
	for _, n := range nodeNames {
		if ps := nodeProcs(t, d, n); len(ps) != 0 {
			t.Errorf("%s: %+v", n, ps)
		}
	}
}

func TestUpWithoutBinaries(t *testing.T) {
	t.Parallel()
	d, _ := newDemo(t)
	d.Clusterd = ""
	if err := d.Up(t.Context()); code(err) != api.CodeNotFound {
		t.Error(err)
	}
	if _, err := os.Stat(d.Dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%s: %v", d.Dir, err)
	}
}

func TestDirectoryPathTooLong(t *testing.T) {
	t.Parallel()
	d := &Demo{Dir: "/" + strings.Repeat("x", 90), Clusterd: "x", Mkfs: "x", Err: io.Discard}
	if err := d.Up(t.Context()); code(err) != api.CodeUsage {
		t.Error(err)
	}
}

func TestNoDemo(t *testing.T) {
	t.Parallel()
	d, _ := newDemo(t)
	if _, _, err := d.RunningNode(t.Context()); code(err) != api.CodeNotFound {
		t.Error(err)
	}
	if err := d.Kill(t.Context(), "n1"); code(err) != api.CodeNotFound {
		t.Error(err)
	}
}

func TestNoNodeResponds(t *testing.T) {
	t.Parallel()
	d, _ := newDemo(t)
	running(t, d)
	if err := d.killAll(); err != nil {
		t.Fatal(err)
	}
	_, dead, err := d.RunningNode(t.Context())
	if code(err) != api.CodeUnreachable || len(dead) != 3 {
		t.Errorf("%v, %v", dead, err)
	}
}

func TestSecondWriterIsRefused(t *testing.T) {
	t.Parallel()
	d, _ := newDemo(t)
	running(t, d)
	first, err := d.lockWriter()
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	if _, err := d.Write(t.Context()); code(err) != api.CodeConflict || !strings.Contains(err.Error(), "already running") {
		t.Errorf("the second writer got %v", err)
	}
}

func TestAdvisedSocketSurvivesTheAdvisedKill(t *testing.T) {
	t.Parallel()
	for _, primary := range nodeNames {
		var out strings.Builder
		d := &Demo{Dir: "/demo", Err: &out}
		d.printNextSteps(&state{}, api.Status{Volumes: []api.Volume{{Name: scratchVolume, Primary: primary}}})
		if text := out.String(); !strings.Contains(text, "demo kill "+primary) || strings.Contains(text, d.socket(primary)) {
			t.Errorf("%s is the primary, and the advice is:\n%s", primary, text)
		}
	}
}

// Concurrent commands are serialized.
func TestLock(t *testing.T) {
	t.Parallel()
	d, _ := newDemo(t)
	running(t, d)
	release, err := d.lock(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := d.Down(ctx); code(err) != api.CodeTimeout {
		t.Errorf("down under a lock: %v", err)
	}
	release()
	if err := d.Down(t.Context()); err != nil {
		t.Error(err)
	}
}

// Other addresses are chosen if the documented ones are in use. The test is not parallel, because a
// child that another test forks would keep a closed port in use until its exec.
func TestChooseAddresses(t *testing.T) {
	used := listenConfig{Prefix: "127.0.77",
		Ports: ports{API: freePort(t), Raft: freePort(t), Gossip: freePort(t), ISCSI: freePort(t)}}
	if err := used.free(); err != nil {
		t.Fatalf("a free place is not free: %v", err)
	}
	l, err := net.Listen("tcp4", used.addr(1)+":"+strconv.Itoa(used.Ports.ISCSI))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if err := used.free(); err == nil {
		t.Error("a place with a listener is free")
	}
	u, err := net.ListenPacket("udp4", "127.0.78.13:"+strconv.Itoa(used.Ports.Gossip))
	if err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	used.Prefix = "127.0.78"
	if err := used.free(); err == nil {
		t.Error("a place whose gossip port is taken is free")
	}
	if _, err := chooseAddresses(); err != nil {
		t.Error(err)
	}
}

func freePort(t *testing.T) int {
	t.Helper()
	l, err := net.Listen("tcp4", "127.0.77.11:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return l.Addr().(*net.TCPAddr).Port
}

func TestDefaultDir(t *testing.T) {
	t.Parallel()
	env := func(m map[string]string) func(string) string { return func(k string) string { return m[k] } }
	for want, m := range map[string]map[string]string{
		"/x/blockhouse-demo":              {"XDG_DATA_HOME": "/x", "HOME": "/h"},
		"/h/.local/share/blockhouse-demo": {"HOME": "/h"},
		// the XDG specification requires ignoring a relative path
		"/i/.local/share/blockhouse-demo": {"HOME": "/i", "XDG_DATA_HOME": "relative"},
	} {
		if got, err := DefaultDir(env(m)); err != nil || got != want {
			t.Errorf("%v: %q, %v", m, got, err)
		}
	}
	if _, err := DefaultDir(env(nil)); code(err) != api.CodeUsage {
		t.Error(err)
	}
}
