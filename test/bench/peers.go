package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/bench/load"
)

const (
	iqnDefault   = "iqn.2026-01.org.blockhouse:tgtd-default"
	iqnTuned     = "iqn.2026-01.org.blockhouse:tgtd-tuned"
	iqnPlain     = "iqn.2026-01.org.blockhouse:ours"
	iqnIntegrity = "iqn.2026-01.org.blockhouse:ours-integrity"
)

// tuned holds the parameters of a carefully tuned tgtd.
var tuned = []string{"MaxRecvDataSegmentLength=262144", "MaxXmitDataSegmentLength=262144", "FirstBurstLength=262144",
	"MaxBurstLength=1048576", "MaxOutstandingR2T=8", "InitialR2T=No"}

// proc is a target's process.
type proc struct {
	cmd    *exec.Cmd
	stdin  io.Closer
	portal string
	log    strings.Builder
}

func (p *proc) pid() int { return p.cmd.Process.Pid }

// stop stops the process, which it addresses by PID.
func (p *proc) stop() error {
	if p.stdin != nil { // our target exits when its stdin closes
		_ = p.stdin.Close()
		done := make(chan error, 1)
		go func() { done <- p.cmd.Wait() }()
		select {
		case err := <-done:
			return err
		case <-time.After(10 * time.Second):
			_ = p.cmd.Process.Kill()
			return errors.Join(errors.New("the Blockhouse target did not exit"), <-done)
		}
	}
	_ = p.cmd.Process.Kill() // tgtd ignores SIGTERM while a target exists
	_ = p.cmd.Wait()
	return nil
}

// startSelf starts this binary with a subcommand that serves a portal.
func startSelf(self []string, args ...string) (*proc, error) {
	p := &proc{}
	p.cmd = exec.Command(self[0], slices.Concat(self[1:], args)...)
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	p.cmd.Stderr = &p.log
	var err error
	if p.stdin, err = p.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := p.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := p.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start bench %s: %w", args[0], err)
	}
	line, err := bufio.NewReader(out).ReadBytes('\n')
	var s served
	if err == nil {
		err = json.Unmarshal(line, &s)
	}
	if err != nil {
		err = errors.Join(fmt.Errorf("start bench %s: %w", args[0], err), p.stop())
		return nil, fmt.Errorf("%w: %s", err, p.log.String())
	}
	p.portal = s.Portal
	return p, nil
}

// tgtd is Debian's target daemon, running with a private control socket.
type tgtd struct {
	proc
	dir, ctl string
}

func startTgtd(dir string) (*tgtd, error) {
	prog, err := testproc.Find("tgtd")
	if err != nil {
		return nil, err
	}
	var last string
	// Another process can take the port before tgtd binds it. tgtd then silently falls back to port
	// 3260, so check its portals.
	for range 5 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		port := l.Addr().(*net.TCPAddr).Port
		_ = l.Close()
		g := &tgtd{dir: dir, ctl: fmt.Sprint(port % 32768)}
		g.portal = fmt.Sprintf("127.0.0.1:%d", port)
		g.cmd = exec.Command(prog, "-f", "-C", g.ctl, "--iscsi", "portal="+g.portal)
		g.cmd.Env = append(os.Environ(), "TGT_IPC_SOCKET="+filepath.Join(dir, "s"))
		g.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		g.cmd.Stdout, g.cmd.Stderr = &g.log, &g.log
		if err := g.cmd.Start(); err != nil {
			return nil, fmt.Errorf("start tgtd: %w", err)
		}
		for range 150 {
			if last, err = g.adm("--mode", "portal", "--op", "show"); err == nil {
				break
			}
			time.Sleep(20 * time.Millisecond)
		}
		if strings.TrimSpace(last) == "Portal: "+g.portal+",1" {
			return g, nil
		}
		_ = g.stop()
		last += g.log.String()
	}
	return nil, fmt.Errorf("tgtd did not start on a separate port: %s", last)
}

func (g *tgtd) adm(args ...string) (string, error) {
	prog, err := testproc.Find("tgtadm")
	if err != nil {
		return "", err
	}
	c := exec.Command(prog, append([]string{"-C", g.ctl, "--lld", "iscsi"}, args...)...)
	c.Env = append(os.Environ(), "TGT_IPC_SOCKET="+filepath.Join(g.dir, "s"))
	out, err := c.CombinedOutput()
	if err != nil {
		return string(out), fmt.Errorf("tgtadm %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return string(out), nil
}

// target creates a target that is open to all initiators, with one LUN backed by path. store holds
// tgtadm's options for the backing store.
func (g *tgtd) target(tid int, iqn, path string, params []string, store ...string) error {
	id := strconv.Itoa(tid)
	steps := [][]string{{"--mode", "target", "--op", "new", "--tid", id, "-T", iqn}}
	// tgtd offers digests only if they are configured. The client decides whether to use them.
	for _, p := range append([]string{"HeaderDigest=CRC32C,None", "DataDigest=CRC32C,None"}, params...) {
		k, v, _ := strings.Cut(p, "=")
		steps = append(steps, []string{"--mode", "target", "--op", "update", "--tid", id, "-n", k, "-v", v})
	}
	steps = append(steps,
		append([]string{"--mode", "logicalunit", "--op", "new", "--tid", id, "--lun", "1", "-b", path}, store...),
		[]string{"--mode", "target", "--op", "bind", "--tid", id, "-I", "ALL"})
	for _, s := range steps {
		if _, err := g.adm(s...); err != nil {
			return err
		}
	}
	return nil
}

// cpuTime returns the CPU time of all threads of a process. It reads the process's CPU clock, as
// clock_getcpuclockid(3) does, because the 10 ms ticks of /proc are zero for a short run.
func cpuTime(pid int) (time.Duration, error) {
	const schedClock = 2 // CPUCLOCK_SCHED
	var ts unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|schedClock), &ts); err != nil {
		return 0, fmt.Errorf("read the CPU time of pid %d: %w", pid, err)
	}
	return time.Duration(ts.Nano()), nil
}

// withCPUTime calls run, and also returns the CPU time that the processes used between run's calls
// of begin and end. A run in which no command completed is an error.
func withCPUTime(pids []int, run func(begin, end func()) (load.Result, error)) (load.Result, time.Duration, error) {
	var used time.Duration
	var failure error
	add := func(sign time.Duration) {
		for _, pid := range pids {
			d, err := cpuTime(pid)
			used, failure = used+sign*d, errors.Join(failure, err)
		}
	}
	r, err := run(func() { add(-1) }, func() { add(1) })
	if err == nil && r.IOs == 0 {
		err = fmt.Errorf("no command completed in %v", r.Took)
	}
	return r, used, errors.Join(err, failure)
}

func loadAverage() string {
	b, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return "?"
	}
	return strings.Join(strings.Fields(string(b))[:1], " ")
}
