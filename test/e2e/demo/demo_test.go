// Package demo runs clusteradm demo as a user does, with the real binaries and three nodes, and
// without root.
package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func TestMain(m *testing.M) {
	cluster.Tags = "" // the demo runs the binaries that users run
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

// nobody is the ID of an unprivileged account. The tests often run as root, and without switching
// to this account they would not prove that the demo works without root.
const nobody = 65534

type demo struct {
	t   *testing.T
	dir string
	bin string // directory of the binaries
}

func newDemo(t *testing.T) *demo {
	t.Helper()
	bin := cluster.Bin(t)
	home, err := os.MkdirTemp("", "bh") // short, because socket paths have a length limit
	if err != nil {
		t.Fatal(err)
	}
	if os.Geteuid() == 0 {
		if err := os.Chown(home, nobody, nobody); err != nil {
			t.Fatal(err)
		}
	}
	d := &demo{t: t, dir: filepath.Join(home, "demo"), bin: bin}
	t.Cleanup(func() {
		d.tidy()
		if err := os.RemoveAll(home); err != nil {
			t.Error(err)
		}
	})
	return d
}

// tidy kills any remaining demo processes. If the test failed, it prints the logs. Otherwise it
// reports each remaining process as an error.
func (d *demo) tidy() {
	d.t.Helper()
	pids := d.processes()
	if !d.t.Failed() {
		for _, pid := range pids {
			d.t.Errorf("process %d of the demo is left: %s", pid, cmdline(pid))
		}
	} else {
		logs, _ := filepath.Glob(filepath.Join(d.dir, "n?", "clusterd.log"))
		for _, l := range logs {
			b, _ := os.ReadFile(l)
			d.t.Logf("%s:\n%s", l, b[max(0, len(b)-8000):])
		}
	}
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
}

type result struct {
	code     int
	out, err string
}

// run runs one of our binaries as an unprivileged user.
func (d *demo) run(prog string, args ...string) result {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), 3*time.Minute)
	defer cancel()
	c := exec.CommandContext(ctx, filepath.Join(d.bin, prog), args...)
	c.Env = []string{"PATH=" + d.bin + ":/usr/bin:/bin", "XDG_DATA_HOME=/nonexistent", "HOME=/nonexistent"}
	c.Dir = "/"
	if os.Geteuid() == 0 {
		c.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	}
	var out, errs bytes.Buffer
	c.Stdout, c.Stderr = &out, &errs
	err := c.Run()
	var ee *exec.ExitError
	if err != nil && !errors.As(err, &ee) {
		d.t.Fatal(err)
	}
	r := result{c.ProcessState.ExitCode(), out.String(), errs.String()}
	d.t.Logf("%s %s: exit %d\n%s%s", prog, strings.Join(args, " "), r.code, r.out, r.err)
	return r
}

func (d *demo) adm(args ...string) result {
	d.t.Helper()
	return d.run("clusteradm", append([]string{"demo", "--dir", d.dir}, args...)...)
}

// must runs a demo subcommand and requires exit status 0.
func (d *demo) must(args ...string) result {
	d.t.Helper()
	r := d.adm(args...)
	if r.code != 0 {
		d.t.Fatalf("demo %s: exit %d", strings.Join(args, " "), r.code)
	}
	return r
}

// until polls the status until ok returns true.
func (d *demo) until(what string, ok func(api.Status) bool) api.Status {
	d.t.Helper()
	var st api.Status
	testwait.Until(d.t, what, time.Minute, func() (bool, string) {
		ctx, cancel := context.WithTimeout(d.t.Context(), 20*time.Second)
		defer cancel()
		c := exec.CommandContext(ctx, filepath.Join(d.bin, "clusteradm"), "demo", "--dir", d.dir, "status", "-o", "json")
		if os.Geteuid() == 0 {
			c.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
		}
		out, err := c.Output()
		st = api.Status{}
		return err == nil && json.Unmarshal(out, &st) == nil && ok(st), string(out)
	})
	return st
}

// processes returns the PIDs whose environment or arguments contain the demo's directory.
func (d *demo) processes() []int {
	var pids []int
	ents, _ := os.ReadDir("/proc")
	for _, e := range ents {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		env, _ := os.ReadFile("/proc/" + e.Name() + "/environ")
		if strings.Contains(string(env), d.dir+"/n") || strings.Contains(cmdline(pid), d.dir+"/") {
			if st, _ := os.ReadFile("/proc/" + e.Name() + "/stat"); strings.Contains(string(st), ") Z ") {
				continue
			}
			pids = append(pids, pid)
		}
	}
	return pids
}

func cmdline(pid int) string {
	b, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline")
	return strings.ReplaceAll(string(b), "\x00", " ")
}

func online(st api.Status) (n int) {
	for _, x := range st.Nodes {
		if x.State == api.NodeOnline {
			n++
		}
	}
	return n
}

// problem returns the problem with the given code for the named object, or nil if there is none.
func problem(st api.Status, code api.ProblemCode, name string) *api.Problem {
	for _, p := range st.Problems {
		if p.Code == code && p.Name == name {
			return &p
		}
	}
	return nil
}

// TestDemo runs the demo from up to down, as the README describes it.
func TestDemo(t *testing.T) {
	testproc.Need(t, "iscsi-readcapacity16")
	d := newDemo(t)
	up := d.must("up")
	for _, want := range []string{
		`(?m)^n1\$ clusteradm init demo$`,
		`(?m)^n1\$ clusteradm token create `,
		`(?m)^n2\$ clusteradm join 127\.\S+:\d+ --token-file \S+$`,
		`(?m)^n3\$ clusteradm join 127\.\S+:\d+ --token-file \S+$`,
		`(?m)^n1\$ clusteradm target create `,
		`(?m)^n1\$ clusteradm lun create disk1 .* --replicas 3 --node n3`,
		`(?m)^n1\$ clusteradm acl open iqn\.`,
		`(?m)^\$ mkfs-gfs -p lock_dlm -t demo:fs -j 3 -O iscsi://127\.\S+/iqn\.\S+/\d+$`,
		`What to try next`, `demo write`, `demo kill n3`, `demo down`, `export BLOCKHOUSE_SOCKET=.*/clusterd.sock`,
	} {
		if !regexp.MustCompile(want).MatchString(up.err) {
			t.Errorf("up did not print %s", want)
		}
	}
	if n := strings.Count(up.err, "\n"); n > 30 || strings.Contains(up.err, "--socket") {
		t.Errorf("up printed %d lines besides the status, or the paths of sockets", n)
	}
	if !strings.Contains(up.out, "cluster: demo") || !strings.Contains(up.out, "quorum: ") {
		t.Error("up did not print the status")
	}
	if !regexp.MustCompile(`\nhttps://127\.\S+/enter#\w+\n$`).MatchString(up.out) {
		t.Error("up did not end with a link to the web console")
	}
	// On a busy machine a lease renewal may be late at that moment, which status reports.
	healthy := func(out string) bool { return strings.Contains(out, "state: ok") && !strings.Contains(out, "errors: ") }
	for begin, out := time.Now(), up.out; !healthy(out); out = d.adm("status").out {
		if time.Since(begin) > time.Minute {
			t.Fatal("the new demo has a problem that does not go away")
		}
		time.Sleep(200 * time.Millisecond)
	}
	if n := len(d.processes()); n < 9 {
		t.Errorf("%d processes, want three nodes of three", n)
	}
	st := d.until("three nodes quorate, the LUNs served", func(s api.Status) bool {
		return s.Quorum.Quorate && online(s) == 3 && len(s.LUNs) == 2 && s.LUNs[0].State == api.HealthOK
	})
	if len(st.Volumes) != 2 || st.Volumes[0].Primary != "n3" || len(st.Volumes[0].ISR) != 3 {
		t.Errorf("volumes %+v", st.Volumes)
	}
	d.filesystem(up.err)

	// Running up a second time is safe.
	if r := d.must("up"); !strings.Contains(r.err, "already up") || strings.Contains(r.err, "restarted") {
		t.Error("a second up did more than report that the demo is up")
	}

	// Kill a node. The other two keep the quorum, the target fences the node, and status suggests
	// what to do.
	d.runsOn("n1")
	d.must("kill", "n1")
	st = d.until("n1 fenced by the target, quorate with two", func(s api.Status) bool {
		return s.Quorum.Quorate && len(s.Quorum.Online) == 2 && len(s.Fences) == 0 &&
			problem(s, api.ProblemNodeFenced, "n1") != nil
	})
	if p := problem(st, api.ProblemNodeFenced, "n1"); !strings.Contains(p.Cause, "target: access revoked by n") ||
		p.Action == "" || p.Command == "" {
		t.Errorf("status lacks the cause or the remedy: %+v", p)
	}
	d.runsOn("n2")
	if r := d.adm("status"); r.code != 0 || !strings.Contains(r.out, "action: ") || !strings.Contains(r.err, "not running: n1") {
		t.Error("the text output lacks the remedy or the stopped node")
	}

	// Running up restarts the killed node.
	if r := d.must("up"); !strings.Contains(r.err, "restarted n1") {
		t.Error("up did not start n1")
	}
	d.until("three voters again, and all replicas", func(s api.Status) bool {
		return online(s) == 3 && len(s.Quorum.Online) == 3 && s.Health == api.HealthOK
	})

	// With --for the writer exits without a signal. On a busy machine the time may expire during the login.
	if r := d.adm("write", "--for", "1s"); r.code < 0 || r.code != 0 && !strings.Contains(r.err, "deadline exceeded") {
		t.Errorf("write --for: exit %d", r.code)
	}

	// Kill the node that serves the disk during writes. Another node must take over without losing
	// an acknowledged write.
	victim, r := d.killUnderWriter()
	var w struct {
		Writes, Checked, Lost uint64
		Pause                 time.Duration `json:"longest_pause_ns"`
	}
	if err := json.Unmarshal([]byte(r.out), &w); err != nil || r.code != 0 || w.Lost != 0 || w.Checked == 0 ||
		w.Checked > w.Writes {
		t.Errorf("%s was killed: %+v, %v", victim, w, err)
	}
	if w.Pause < 500*time.Millisecond || !strings.Contains(r.err, "I/O paused for") {
		t.Errorf("the writer did not notice that %s died: %+v", victim, w)
	}

	d.down()
	if r := d.must("down"); !strings.Contains(r.err, "there is no demo") {
		t.Error("a second down")
	}
}

// killUnderWriter runs demo write, kills the node that serves the disk, and interrupts the writer
// when another node has taken over. It returns the name of the killed node and the writer's result.
func (d *demo) killUnderWriter() (victim string, r result) {
	t := d.t
	t.Helper()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	var out bytes.Buffer
	c := d.as(filepath.Join(d.bin, "clusteradm"), "demo", "--dir", d.dir, "write", "-o", "json")
	c.Stdout, c.Stderr = &out, log
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if c.ProcessState == nil {
			_ = c.Process.Kill()
			_ = c.Wait()
		}
	}()
	printed := func() string {
		b, _ := os.ReadFile(log.Name())
		return string(b)
	}
	// await waits for a match of pattern after the first skip bytes, and returns its group.
	await := func(skip int, pattern string) string {
		t.Helper()
		re := regexp.MustCompile(pattern)
		var match []string
		testwait.Until(t, "demo write prints "+pattern, 2*time.Minute, func() (bool, string) {
			out := printed()
			match = re.FindStringSubmatch(out[skip:])
			return match != nil, out
		})
		return match[1]
	}

	victim = await(0, ` [1-9]\d* writes acknowledged; (n\d) serves the disk`)
	before := len(printed())
	d.must("kill", victim)
	others := strings.Replace("123", victim[1:], "", 1)
	await(before, ` (n[`+others+`]) serves the disk; I/O paused`)
	if err := c.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	_ = c.Wait() // the caller checks the exit code
	r = result{c.ProcessState.ExitCode(), out.String(), printed()}
	t.Logf("demo write: exit %d\n%s%s", r.code, r.out, r.err)
	return victim, r
}

// down stops the demo and checks that it leaves nothing behind.
func (d *demo) down() {
	d.t.Helper()
	d.must("down")
	if pids := d.processes(); len(pids) != 0 {
		d.t.Errorf("processes left: %v", pids)
	}
	if _, err := os.Lstat(d.dir); !errors.Is(err, fs.ErrNotExist) {
		d.t.Errorf("%s is left: %v", d.dir, err)
	}
	mounts, err := os.ReadFile("/proc/mounts")
	if err != nil || strings.Contains(string(mounts), d.dir) {
		d.t.Errorf("a mount is left (%v)", err)
	}
}

// runsOn waits until the demo's service logs that it runs on the given node.
func (d *demo) runsOn(node string) {
	d.t.Helper()
	testwait.Until(d.t, "the service runs on "+node, 2*time.Minute, func() (bool, string) {
		log, _ := os.ReadFile(filepath.Join(d.dir, "service.log"))
		return strings.HasSuffix(string(log), " running on "+node+"\n"), string(log)
	})
}

// filesystem checks the capacity of the filesystem's LUN with an initiator other than ours.
func (d *demo) filesystem(said string) {
	d.t.Helper()
	url := regexp.MustCompile(`iscsi://\S+`).FindString(said)
	const tool = "iscsi-readcapacity16"
	// The tool accepts only one portal. Keep the first, which serves the disk.
	url = regexp.MustCompile(`,[^/]*`).ReplaceAllString(url, "")
	out, err := exec.Command(tool, url).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "268435456") {
		d.t.Errorf("%s %s: %v\n%s", tool, url, err, out)
	}
}

// TestTwoDemos runs two demos at the same time. The second must choose other addresses.
func TestTwoDemos(t *testing.T) {
	a, b := newDemo(t), newDemo(t)
	a.must("up")
	b.must("up")
	b.must("kill", "n2")
	a.until("the other demo untouched", func(s api.Status) bool { return online(s) == 3 })

	// Stopping the demo must also stop its services, so that they release their resources on this
	// machine.
	has := filepath.Join(filepath.Dir(a.dir), "has")
	script := fmt.Sprintf("#!/bin/sh\ncase $1 in start) touch %[1]s ;; stop) rm %[1]s ;; status) test -e %[1]s ;; esac\n", has)
	if err := os.WriteFile(has+".sh", []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	if r := a.run("clusteradm", "--socket", filepath.Join(a.dir, "n1/run/clusterd.sock"), "service", "add", "own",
		"--script", has+".sh"); r.code != 0 {
		t.Error("no service was added")
	}
	a.down()
	if _, err := os.Stat(has); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the service was not stopped: %v", err)
	}
	b.until("still quorate", func(s api.Status) bool { return s.Quorum.Quorate })
	b.down()
}

// TestUpInterrupted checks that ^C during up leaves nothing behind.
func TestUpInterrupted(t *testing.T) {
	d := newDemo(t)
	c := exec.Command(filepath.Join(d.bin, "clusteradm"), "demo", "--dir", d.dir, "up")
	if os.Geteuid() == 0 {
		c.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	}
	var errs bytes.Buffer
	c.Stderr = &errs
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	for begin := time.Now(); len(d.processes()) < 4 && time.Since(begin) < 30*time.Second; {
		time.Sleep(10 * time.Millisecond)
	}
	if err := c.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	_ = c.Wait()
	if code := c.ProcessState.ExitCode(); code != 130 ||
		!strings.Contains(errs.String(), "stopping its processes and removing its files") {
		t.Errorf("exit %d: %s", code, errs.String())
	}
	if pids := d.processes(); len(pids) != 0 {
		t.Errorf("processes left: %v", pids)
	}
	if _, err := os.Lstat(d.dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%s is left: %v", d.dir, err)
	}
}
