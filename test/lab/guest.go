package lab

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/cpu"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/lab/internal/agent"
)

// Config describes a guest. Name is required and unique in its lab; it becomes the host name.
type Config struct {
	Name    string
	MemMB   int      // zero means 512
	Links   []Link   // eth0, eth1, ... of the guest
	Modules []string // loaded after boot
	// Disks lists host files that become /dev/ubda, /dev/ubdb, and so on. An fsync on these disks
	// is not durable on the host.
	Disks   []string
	Timeout time.Duration // limit for one Run; zero means DefaultTimeout
	// Lifetime is the time after which the watchdog fires, regardless of what the guest is doing.
	// Zero means DefaultLifetime.
	Lifetime time.Duration
	// Nice is the priority of the guest's host processes, if the host permits it. A guest that must
	// renew a short lease needs it, because a priority inside the guest does not protect against
	// other processes on the host.
	Nice int
	// Systemd makes the guest a complete machine: systemd is its first process, and its root
	// filesystem survives a reboot. Disks[0] must hold an ext4 filesystem for that root.
	// systemd-networkd configures the links, and puts the address of the second link on a bridge
	// over its interface. Modules is not used.
	Systemd bool
	// Gateway is the segment whose hub is the default gateway of a guest with Systemd. Nil means
	// that the guest has no default route.
	Gateway *testnet.Bridge
}

// Link connects a guest to a network segment with the address CIDR.
type Link struct {
	Bridge *testnet.Bridge
	CIDR   string
}

// These are the watchdog's limits. They are generous because they only detect hangs and are not
// meant to check performance.
const (
	DefaultTimeout  = 3 * time.Minute
	DefaultLifetime = 5 * time.Minute
	bootTimeout     = 2 * time.Minute
)

// ErrTimeout is returned for a command that did not finish in time.
var ErrTimeout = errors.New("did not end in time")

// ErrGone is returned for commands of a guest that has exited or was killed.
var ErrGone = errors.New("guest is gone")

// noAVX is the environment of a guest's init on a host with AMX (see cmd/labuml). On such a host a
// page fault loses the upper halves of the vector registers, so no guest process may use them.
var noAVX = []string{
	"GLIBC_TUNABLES=glibc.cpu.hwcaps=-AVX,-AVX2,-AVX512F,-AVX512VL,-AVX512BW,-AVX512CD,-AVX512DQ,-AVX_Fast_Unaligned_Load,-XSAVE,-XSAVEC,-ERMS,-BMI2,-FMA",
	"GODEBUG=cpu.all=off", "OPENSSL_ia32cap=~0x1800000000000000:0",
}

// Guest is a booted kernel. Its methods may be called from several goroutines, but methods that
// fail the test may be called only from the test's own goroutine. No other goroutine may use the
// guest during AwaitReset.
type Guest struct {
	lab   *Lab
	t     testing.TB
	cfg   Config
	ports []*testnet.Port
	proc  *testproc.Proc
	line  net.Conn // the serial line to the agent
	hello chan struct{}
	anew  chan struct{} // signaled when the agent is back after a kernel reset
	done  chan struct{} // closed when the reader exits; no more events arrive
	timer *time.Timer   // fires the watchdog after Config.Lifetime
	fired sync.Once

	console        consoleScanner
	earlierConsole string      // earlierConsole is the output of the kernels that aborted during a reset.
	mayRestart     atomic.Bool // mayRestart is true while a dead kernel may be booted again (restart.go).
	inSetup        atomic.Bool
	firstCommand   sync.Once
	ticked         atomic.Bool // ticked is set by the agent's Tick, and cleared by watchTimer.
	missedPings    atomic.Int32
	maxMissedPings int32

	// kernelTimeout and agentTimeout limit each request of a task dump. Zero means mconsoleTimeout.
	kernelTimeout, agentTimeout time.Duration

	mu struct {
		sync.Mutex
		next       int
		cmds       map[int]*Cmd
		reason     error // why the guest is gone
		transcript *os.File
	}
}

// Cmd is a command that runs in a guest.
type Cmd struct {
	g    *Guest
	id   int
	done chan struct{}

	mu struct {
		sync.Mutex
		out  bytes.Buffer
		code int
		err  error // set if the command could not start or the guest is gone
	}
}

// Boot boots guests concurrently and returns them in the order of cfgs once all of them respond. If
// a guest's kernel dies during boot or before the guest's first command, the harness boots it
// again, once, and logs that. Setup extends this to the commands that prepare a test.
func (l *Lab) Boot(cfgs ...Config) []*Guest {
	l.t.Helper()
	var gs []*Guest
	for _, c := range cfgs {
		g, err := l.start(c, nil)
		if err != nil {
			l.t.Fatalf("boot %s: %v", c.Name, err)
		}
		gs = append(gs, g)
	}
	for _, g := range gs {
		if err := g.awaitFirstBoot(); err != nil {
			l.t.Fatalf("boot %s: %v", g.cfg.Name, err)
		}
	}
	return gs
}

// Reboot kills the guest as Kill does and boots another kernel in its place. The new guest has the
// same name, links and disks, a new boot ID and an empty root. The old Guest is no longer usable,
// so continue with the returned one.
func (g *Guest) Reboot() *Guest {
	g.t.Helper()
	if err := g.Kill(); err != nil {
		g.t.Fatalf("reboot %s: %v", g.cfg.Name, err)
	}
	fresh, err := g.lab.start(g.cfg, g.ports)
	if err == nil {
		err = fresh.awaitBoot()
	}
	if err != nil {
		g.t.Fatalf("reboot %s: %v", g.cfg.Name, err)
	}
	return fresh
}

// start powers on a guest. ports holds the ports of an earlier boot, or is nil.
func (l *Lab) start(c Config, ports []*testnet.Port) (*Guest, error) {
	if c.MemMB == 0 {
		c.MemMB = 512
	}
	if c.Timeout == 0 {
		c.Timeout = DefaultTimeout
	}
	if c.Lifetime == 0 {
		c.Lifetime = DefaultLifetime
	}
	g := &Guest{lab: l, t: l.t, cfg: c, ports: ports}
	g.mu.cmds = make(map[int]*Cmd)
	var err error
	g.mu.transcript, err = os.OpenFile(filepath.Join(l.Artefacts, c.Name+"-commands.log"),
		os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	if err := g.powerOn(); err != nil {
		g.mu.transcript.Close()
		return nil, err
	}
	return g, nil
}

// powerOn starts a kernel for the guest. An earlier kernel must have been stopped with powerDown.
func (g *Guest) powerOn() error {
	l, c := g.lab, g.cfg
	// A crashed kernel of this name leaves its directory behind.
	if err := os.RemoveAll(g.umlDir()); err != nil {
		return err
	}
	ours, theirs, err := serialLine()
	if err != nil {
		return err
	}
	defer theirs.Close()
	g.line, g.fired, g.console, g.maxMissedPings = ours, sync.Once{}, consoleScanner{}, defaultMissedPings
	g.hello, g.anew, g.done = make(chan struct{}), make(chan struct{}, 1), make(chan struct{})
	g.mu.Lock()
	g.mu.reason = nil
	g.mu.Unlock()
	args := []string{
		l.starter, "linux.uml", fmt.Sprintf("mem=%dM", c.MemMB), "umid=" + c.Name, "uml_dir=" + l.umls,
		"root=/dev/root", "rootfstype=hostfs", "rootflags=/", "rw", "init=" + l.init,
		"lab.share=" + l.Share, "lab.name=" + c.Name,
		"con=null", "con0=fd:0,fd:1", "ssl=null", "ssl0=fd:3,fd:3",
		// The sysrq-t dump is logged at level "info" and must reach the console log in full.
		"ignore_loglevel", "sysrq_always_enabled",
		// These options save two seconds of each boot. The kernel would spin in benchmarks of RAID
		// parity code, and start a hotplug helper for each of 512 BSD pseudo-terminals. As a
		// result, guests cannot use RAID 6.
		"initcall_blacklist=raid6_select_algo,calibrate_xor_blocks", "pty.legacy_count=0",
	}
	for i, link := range c.Links {
		if i == len(g.ports) {
			g.ports = append(g.ports, link.Bridge.Tap())
		}
		args = append(args, fmt.Sprintf("eth%d=tuntap,%s,%s", i, g.ports[i].Dev, g.ports[i].MAC))
	}
	for i, d := range c.Disks {
		args = append(args, fmt.Sprintf("ubd%c=%s", 'a'+i, d))
	}
	// The guest inherits the timer slack, as a child process does (SLACK in the Makefile).
	if slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err == nil {
		args = append(args, fmt.Sprint("lab.slack=", slack))
	}
	if c.Systemd {
		if err := g.writeNetworkFiles(); err != nil {
			return err
		}
		args = append(args, "lab.machine=1", "net.ifnames=0", "systemd.show_status=no")
	}
	if cpu.X86.HasAMXTile {
		for _, variable := range noAVX {
			args = append(args, variable, "systemd.setenv="+variable)
		}
	}
	hostCPU, release, err := cpus.take()
	if err != nil {
		return err
	}
	args = append([]string{"taskset", "-c", fmt.Sprint(hostCPU)}, args...)
	spec := testproc.Spec{Name: c.Name + "-console", Args: args, ExtraFiles: []*os.File{theirs}, Env: []string{"LANG=C"}}
	if unix.Access("/dev/shm", unix.W_OK) == nil {
		spec.Env = append(spec.Env, "TMPDIR=/dev/shm") // the guest's memory is a file; keep it off the disk
	}
	g.proc = l.Net.Hub().Start(spec)
	if c.Nice != 0 {
		g.renice(c.Nice)
	}
	// Leave time to write the task dump before `go test -timeout` aborts the test.
	if d, ok := l.t.(interface{ Deadline() (time.Time, bool) }); ok {
		if end, ok := d.Deadline(); ok {
			c.Lifetime = min(c.Lifetime, max(time.Until(end)-20*time.Second, time.Second))
		}
	}
	g.timer = time.AfterFunc(c.Lifetime, func() {
		g.fire(fmt.Errorf("watchdog of %s: lifetime of %v is over", c.Name, c.Lifetime))
	})
	go func() {
		defer release()
		g.read()
	}()
	// Register the cleanup after every Start, so that it runs before the process's own cleanup.
	l.t.Cleanup(g.close)
	return nil
}

// renice sets the priority of the guest's host processes. Later processes and a reset inherit it.
func (g *Guest) renice(nice int) {
	if err := unix.Setpriority(unix.PRIO_PGRP, g.proc.PID(), nice); err != nil {
		g.note("set nice value %d: %v", nice, err)
		return
	}
	// A host with autogroups divides the CPU between sessions first. Other hosts do not have this file.
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", g.proc.PID()), fmt.Append(nil, nice), 0)
}

// serialLine creates the two ends of a guest's serial port: a connection for the test, and a
// blocking descriptor for the kernel.
func serialLine() (net.Conn, *os.File, error) {
	fd, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("serial line: %w", err)
	}
	f := os.NewFile(uintptr(fd[0]), "serial line")
	defer f.Close()
	theirs := os.NewFile(uintptr(fd[1]), "serial line")
	c, err := net.FileConn(f)
	if err != nil {
		theirs.Close()
		return nil, nil, fmt.Errorf("serial line: %w", err)
	}
	return c, theirs, nil
}

func (g *Guest) awaitBoot() error {
	timer := time.NewTimer(bootTimeout)
	defer timer.Stop()
	select {
	case <-g.hello:
	case <-g.done:
		return fmt.Errorf("the agent never responded: %w", g.Err())
	case <-timer.C:
		g.fire(g.kernelDied(fmt.Sprintf("the agent did not respond within %v after power-on", bootTimeout)))
		return g.Err()
	}
	defer g.pingAgent()()
	return g.configure()
}

// configure assigns a booted guest's addresses and loads its modules.
func (g *Guest) configure() error {
	if g.cfg.Systemd {
		return nil // systemd units configure the guest
	}
	var s strings.Builder
	for i, l := range g.cfg.Links {
		fmt.Fprintf(&s, "ip addr add %s dev eth%d; ip link set eth%d up\n", l.CIDR, i, i)
	}
	for _, m := range g.cfg.Modules {
		fmt.Fprintf(&s, "modprobe %s\n", m)
	}
	if s.Len() == 0 {
		return nil
	}
	out, err := g.await(g.startScript(s.String()), g.cfg.Timeout)
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// close is the test cleanup. It kills the guest instead of shutting it down, because the guest's
// disks and root belong to the test and are discarded with it.
func (g *Guest) close() {
	g.timer.Stop()
	over := fmt.Errorf("%s: %w: its test is over", g.cfg.Name, ErrGone)
	select {
	case <-g.done:
	default:
		if g.t.Failed() {
			g.fire(over) // the task dump may explain the failure
		}
	}
	g.powerDown(over)
	g.mu.transcript.Close()
}

// powerDown kills the kernel and waits until no goroutine of the harness uses it.
func (g *Guest) powerDown(reason error) {
	g.timer.Stop()
	g.fired.Do(func() {}) // wait for a running watchdog, and prevent later runs
	g.end(reason)
	g.line.Close()
	<-g.done
}

// end kills the guest and records the reason, unless one is already recorded.
func (g *Guest) end(reason error) {
	g.mu.Lock()
	if g.mu.reason == nil {
		g.mu.reason = reason
	}
	g.mu.Unlock()
	if err := g.killProcesses(); err != nil {
		g.t.Errorf("kill guest %s: %v", g.cfg.Name, err)
	}
}

// killProcesses kills the kernel and then its other host processes. A signal to the whole process
// group reaches the kernel last. A busy kernel would notice the death of its children first, and
// print a failed ptrace call that looks like the cause of the test's failure.
func (g *Guest) killProcesses() error {
	_ = g.proc.Signal(syscall.SIGKILL) // it fails if the kernel has exited already
	return g.proc.Kill()
}

// read processes the agent's events until the serial line closes, which happens when all of the
// guest's processes have exited.
func (g *Guest) read() {
	defer close(g.done)
	stopWatching, stopTimer := g.watchKernel(), g.watchTimer()
	in := bufio.NewScanner(g.line)
	in.Buffer(nil, 1<<20)
	for in.Scan() {
		if len(in.Bytes()) == 0 {
			continue // the agent sends a line break before Hello
		}
		var e agent.Event
		if err := json.Unmarshal(in.Bytes(), &e); err != nil {
			g.note("agent sent %q: %v", in.Bytes(), err)
			continue
		}
		g.event(e)
	}
	stopTimer()
	stopWatching()
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.reason == nil {
		g.mu.reason = fmt.Errorf("%s: %w; console: %s", g.cfg.Name, ErrGone, g.proc.LogPath())
	}
	for id, c := range g.mu.cmds {
		c.finish(-1, g.mu.reason)
		delete(g.mu.cmds, id)
	}
}

func (g *Guest) event(e agent.Event) {
	switch e.Kind {
	case agent.Tick:
		g.ticked.Store(true)
		return
	case agent.Pong:
		g.missedPings.Store(0)
		return
	case agent.Hello:
		select {
		case <-g.hello:
			g.reset()
		default:
			close(g.hello)
		}
		return
	}
	g.mu.Lock()
	c := g.mu.cmds[e.ID]
	if e.Kind == agent.Exit || e.Kind == agent.Fail {
		delete(g.mu.cmds, e.ID)
	}
	g.mu.Unlock()
	switch e.Kind {
	case agent.Out:
		g.note("%d| %s", e.ID, bytes.ReplaceAll(bytes.TrimSuffix(e.Data, []byte("\n")), []byte("\n"),
			fmt.Appendf(nil, "\n%d| ", e.ID)))
		if c != nil {
			c.mu.Lock()
			c.mu.out.Write(e.Data)
			c.mu.Unlock()
		}
	case agent.Exit:
		g.note("%d: exit code %d", e.ID, e.Value)
		if c != nil {
			c.finish(e.Value, nil)
		}
	case agent.Fail:
		g.note("%d: could not start: %s", e.ID, e.Data)
		if c != nil {
			c.finish(-1, fmt.Errorf("start command in %s: %s", g.cfg.Name, e.Data))
		}
	}
}

// note writes a line of the transcript.
func (g *Guest) note(format string, args ...any) {
	g.mu.Lock()
	defer g.mu.Unlock()
	fmt.Fprintf(g.mu.transcript, time.Now().Format("15:04:05.000 ")+format+"\n", args...)
}

func (g *Guest) send(rq agent.Request) error {
	line, err := json.Marshal(rq)
	if err != nil {
		return err
	}
	// A frozen guest does not read, but the socket still buffers a request unless hundreds are
	// queued.
	if err := g.line.SetWriteDeadline(time.Now().Add(5 * time.Second)); err != nil {
		return err
	}
	_, err = g.line.Write(append(line, '\n'))
	return err
}

// Name returns the name from the guest's Config.
func (g *Guest) Name() string { return g.cfg.Name }

// Port returns the host's end of the guest's link i, for injecting faults.
func (g *Guest) Port(i int) *testnet.Port {
	g.mayRestart.Store(false)
	return g.ports[i]
}

// Start runs a bash script in the guest without waiting for it. The script stops at the first
// failing command or unset variable (bash -eu -o pipefail). Binaries built with Lab.Build are in
// its PATH.
func (g *Guest) Start(script string) *Cmd {
	if err := g.beforeCommand(); err != nil {
		c := &Cmd{g: g, done: make(chan struct{})}
		c.finish(-1, err)
		return c
	}
	return g.startScript(script)
}

func (g *Guest) startScript(script string) *Cmd {
	return g.submit(func(id int) (agent.Request, error) {
		g.note("%d: run\n%s", id, strings.TrimRight(script, "\n"))
		name := filepath.Join("cmd", fmt.Sprintf("%s-%d.sh", g.cfg.Name, id))
		text := "export PATH=" + guestDir + "/bin:$PATH " + testproc.NoDiskWarning + "\n" + script + "\n"
		err := os.WriteFile(filepath.Join(g.lab.Share, name), []byte(text), 0o644)
		return agent.Request{ID: id, Op: agent.Run, Script: filepath.Join(guestDir, name)}, err
	})
}

// submit registers a command and sends the request that prepare builds for the command's ID.
func (g *Guest) submit(prepare func(id int) (agent.Request, error)) *Cmd {
	c := &Cmd{g: g, done: make(chan struct{})}
	g.mu.Lock()
	c.id = g.mu.next
	g.mu.next++
	gone := g.mu.reason
	if gone == nil {
		g.mu.cmds[c.id] = c
	}
	g.mu.Unlock()
	if gone != nil {
		c.finish(-1, gone)
		return c
	}
	rq, err := prepare(c.id)
	if err == nil {
		err = g.send(rq)
	}
	if err != nil {
		g.mu.Lock()
		_, mine := g.mu.cmds[c.id] // if it is missing, the reader has already finished it
		delete(g.mu.cmds, c.id)
		g.mu.Unlock()
		if mine {
			c.finish(-1, fmt.Errorf("start command in %s: %w", g.cfg.Name, err))
		}
	}
	return c
}

// Run runs a script as Start does, waits for it, and returns its combined stdout and stderr. If the
// script takes longer than the guest's Timeout, the watchdog saves the state of every task and
// kills the guest. For commands that are expected to block, use Start and Cmd.Wait.
func (g *Guest) Run(script string) (string, error) { return g.RunTimeout(g.cfg.Timeout, script) }

// RunTimeout is like Run but uses the given time limit.
func (g *Guest) RunTimeout(limit time.Duration, script string) (string, error) {
	return g.await(g.Start(script), limit)
}

// await waits for a command, and fires the watchdog if the command exceeds the limit.
func (g *Guest) await(c *Cmd, limit time.Duration) (string, error) {
	out, err := c.Wait(limit)
	if errors.Is(err, ErrTimeout) {
		g.fire(fmt.Errorf("watchdog of %s: command %d: %w", g.cfg.Name, c.id, err))
		return c.Output(), fmt.Errorf("%s was killed by its watchdog, tasks are in %s: %w", g.cfg.Name, g.tasksFile(), err)
	}
	return out, err
}

// MustRun is like Run but fails the test on an error.
func (g *Guest) MustRun(script string) string {
	g.t.Helper()
	out, err := g.Run(script)
	if err != nil {
		g.t.Fatalf("%s: %v\nscript:\n%s\noutput:\n%s", g.cfg.Name, err, script, out)
	}
	return out
}

// Wait waits up to limit for the command to exit and returns its output so far. The error is nil
// after exit code 0, and otherwise ErrTimeout, ErrGone or an *ExitError. After a timeout the
// command keeps running.
func (c *Cmd) Wait(limit time.Duration) (string, error) {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-c.done:
	case <-timer.C:
		return c.Output(), fmt.Errorf("%w (%v)", ErrTimeout, limit)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.mu.err != nil:
		return c.mu.out.String(), c.mu.err
	case c.mu.code != 0:
		return c.mu.out.String(), &ExitError{Code: c.mu.code, Output: c.mu.out.String()}
	}
	return c.mu.out.String(), nil
}

// ExitError is the error of a command that failed in the guest.
type ExitError struct {
	Code   int // 128 + the signal number if a signal killed the command
	Output string
}

func (e *ExitError) Error() string {
	last := strings.TrimSpace(e.Output)
	if i := strings.LastIndexByte(last, '\n'); i >= 0 {
		last = last[i+1:]
	}
	return fmt.Sprintf("exit code %d: %s", e.Code, last)
}

// Done returns a channel that is closed when the command has finished.
func (c *Cmd) Done() <-chan struct{} { return c.done }

// Output returns what the command wrote so far.
func (c *Cmd) Output() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.out.String()
}

// Signal sends a signal to the command's process group in the guest.
func (c *Cmd) Signal(sig syscall.Signal) error {
	return c.g.send(agent.Request{ID: c.id, Op: agent.Signal, Value: int(sig)})
}

func (c *Cmd) finish(code int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.code, c.mu.err = code, err
	close(c.done)
}

// Freeze stops the guest's kernel like a paused virtual machine, so that it processes neither
// timers nor network traffic. Thaw resumes it.
func (g *Guest) Freeze() error {
	g.mayRestart.Store(false)
	return g.proc.Freeze()
}

// Thaw resumes a frozen guest.
func (g *Guest) Thaw() error { return g.proc.Thaw() }

// Kill immediately kills the guest, including all of its host processes. Data that the guest has
// already written to a disk file remains on the host, so Kill simulates a machine crash, not a
// power loss of the disk.
func (g *Guest) Kill() error {
	g.mayRestart.Store(false)
	g.timer.Stop()
	g.note("killed by the test")
	g.mu.Lock()
	if g.mu.reason == nil {
		g.mu.reason = fmt.Errorf("%s: %w: killed by the test", g.cfg.Name, ErrGone)
	}
	g.mu.Unlock()
	err := g.killProcesses()
	if err == nil {
		<-g.done
	}
	return err
}

// Poweroff syncs the guest's filesystems, powers it off and waits for it to exit.
func (g *Guest) Poweroff() error {
	g.mayRestart.Store(false)
	g.timer.Stop()
	if err := g.send(agent.Request{Op: agent.Poweroff}); err != nil {
		return fmt.Errorf("power off %s: %w", g.cfg.Name, err)
	}
	// Accept any exit status from a kernel that has halted, because UML 6.1 sometimes aborts then.
	if err := g.proc.Wait(g.cfg.Timeout); err != nil && !strings.Contains(g.Console(), "reboot: System halted") {
		return fmt.Errorf("power off: %w", err)
	}
	return g.Kill() // helper processes of the block device may be left
}

// Done returns a channel that is closed when the guest has exited.
func (g *Guest) Done() <-chan struct{} {
	g.mayRestart.Store(false) // a restart would replace the channel
	return g.done
}

// Console returns what the kernel and init wrote to the console so far.
func (g *Guest) Console() string { return g.earlierConsole + g.proc.Output() }

// WaitConsole waits for a console line that matches re. It searches the output since the harness
// last started a kernel.
func (g *Guest) WaitConsole(re string, limit time.Duration) ([]string, error) {
	return g.proc.WaitFor(re, limit)
}

func (g *Guest) tasksFile() string { return filepath.Join(g.lab.Artefacts, g.cfg.Name+"-tasks.txt") }

// fire runs the watchdog, which saves the state of every task and then kills the guest.
func (g *Guest) fire(reason error) {
	g.fired.Do(func() {
		g.note("%v", reason)
		if g.proc.Frozen() {
			_ = g.Thaw() // a stopped kernel cannot respond
		}
		dump := reason.Error() + "\n"
		tasks, err := g.Tasks()
		dump += tasks
		if err != nil {
			dump += fmt.Sprintf("the dump ends here: %v\nend of the console:\n%s", err, g.proc.Tail(16<<10))
		}
		if err := os.WriteFile(g.tasksFile(), []byte(dump), 0o644); err != nil {
			g.note("save the dump: %v", err)
		}
		g.end(reason)
	})
}
