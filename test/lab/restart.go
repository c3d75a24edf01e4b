package lab

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"regexp"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/test/lab/internal/agent"
)

// ErrKernelDied is the error of commands of a guest whose kernel panicked, lost one of its host
// processes, or stopped responding during boot or Setup. Such an error also matches ErrGone.
var ErrKernelDied = errors.New("guest kernel died")

const (
	consoleInterval = 200 * time.Millisecond
	pingInterval    = time.Second
	// defaultMissedPings counts pings and not time, so that a pause of the whole host does not
	// look like a wedged guest.
	defaultMissedPings = 30
)

var (
	// fatalLine matches a kernel panic, and the messages that user-mode Linux prints when it
	// can no longer control the host process that runs a process of the guest.
	fatalLine = regexp.MustCompile(`Kernel panic - not syncing|(userspace|handle_trap) - .*failed|` +
		`userspace - child stopped|wait_stub_done : |Failed to continue stub|_fp_registers returned`)
	// The kernel kills its own host processes between haltLine or resetLine and the next bootLine,
	// and it sometimes aborts there. Errors in that interval are not a death.
	haltLine  = regexp.MustCompile(`reboot: (System halted|Power down)`)
	resetLine = regexp.MustCompile(`reboot: Restarting system|softdog: Initiating system reboot|sysrq: Resetting`)
	bootLine  = regexp.MustCompile(`Linux version \d`)
	// selfFenceLine matches a reset that software in the guest caused.
	selfFenceLine = regexp.MustCompile(`softdog: Initiating|sysrq: Resetting`)
)

// kernelPhase is what a kernel is doing according to its console.
type kernelPhase int

const (
	kernelRunning kernelPhase = iota
	kernelHalting
	kernelResetting
)

// consoleScanner searches a growing console log for the death of the kernel.
type consoleScanner struct {
	mu     sync.Mutex
	offset int64 // offset is the end of the last complete line that was scanned.
	phase  kernelPhase
}

// scan reads the lines that were added to the file since the last call. It returns the first
// fatal line among them, if any, and the kernel's phase.
func (s *consoleScanner) scan(path string) (fatal string, phase kernelPhase) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f, err := os.Open(path)
	if err != nil {
		return "", s.phase // the watchdog still limits the guest's commands
	}
	defer f.Close()
	text, _ := io.ReadAll(io.NewSectionReader(f, s.offset, math.MaxInt64-s.offset)) // the next call reads the rest
	for line := range bytes.Lines(text[:bytes.LastIndexByte(text, '\n')+1]) {
		switch {
		case haltLine.Match(line):
			s.phase = kernelHalting
		case resetLine.Match(line):
			s.phase = kernelResetting
		case bootLine.Match(line):
			s.phase = kernelRunning
		case s.phase == kernelRunning && fatalLine.Match(line):
			// The offset stays here, so that a concurrent caller finds the line too.
			return string(bytes.TrimSpace(line)), s.phase
		}
		s.offset += int64(len(line))
	}
	return "", s.phase
}

// describeExit says how a kernel's host process ended. code is the result of Proc.ExitCode.
func describeExit(code int) string {
	if code > 128 {
		return fmt.Sprintf("its host process was killed by signal %d", code-128)
	}
	return fmt.Sprintf("its host process exited with code %d", code)
}

// kernelDied returns the error for a kernel that died of the given cause.
func (g *Guest) kernelDied(cause string) error {
	return fmt.Errorf("%s: %w: %w: %s; console: %s", g.cfg.Name, ErrGone, ErrKernelDied, cause, g.proc.LogPath())
}

// Err returns the reason why the guest is gone, or nil while it runs.
func (g *Guest) Err() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.reason
}

// checkKernel kills what remains of the guest if its kernel has died or has aborted during a reset.
// The guest's commands then fail with the cause.
func (g *Guest) checkKernel() {
	code := g.proc.ExitCode() // before the scan, so that the scan includes the kernel's last lines
	fatal, phase := g.console.scan(g.proc.LogPath())
	var reason error
	switch {
	case fatal != "":
		reason = g.kernelDied(fatal)
	case phase == kernelRunning && code > 128:
		reason = g.kernelDied(describeExit(code))
	case phase == kernelResetting && code >= 0:
		reason = g.resetAborted(code)
	}
	if reason == nil || g.Err() != nil {
		return
	}
	g.note("%v", reason)
	g.t.Log(reason) // the test may be waiting for something other than a command
	g.end(reason)
}

// watchKernel calls checkKernel periodically. The caller calls stop when the serial line has
// closed, and stop checks one last time.
func (g *Guest) watchKernel() (stop func()) {
	stopPolling := every(consoleInterval, g.checkKernel)
	return func() {
		stopPolling()
		// A process closes its descriptors shortly before its exit status is available.
		_ = g.proc.Wait(time.Minute)
		g.checkKernel()
	}
}

// pingAgent pings the agent until stop is called. If the agent misses too many pings in a row,
// the kernel counts as dead: the watchdog saves the state of the tasks and kills the guest.
func (g *Guest) pingAgent() (stop func()) {
	g.missedPings.Store(0)
	return every(pingInterval, func() {
		switch {
		case g.Err() != nil, g.proc.Frozen():
		case g.missedPings.Add(1) > g.maxMissedPings:
			g.fire(g.kernelDied(fmt.Sprintf("the agent did not respond to %d pings", g.maxMissedPings)))
		default:
			_ = g.send(agent.Request{Op: agent.Ping}) // a ping that cannot be sent is missed too
		}
	})
}

// every calls f at the given interval until stop is called. stop waits for a call in progress.
func every(interval time.Duration, f func()) (stop func()) {
	quit := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				f()
			case <-quit:
				return
			}
		}
	})
	return func() { close(quit); wg.Wait() }
}

// Setup runs the steps that prepare a guest for a test, and fails the test if they return an
// error. If the guest's kernel dies or stops responding meanwhile, Setup boots the guest again
// and repeats the steps. A guest is booted again at most once in its life, never after Freeze,
// Sysrq or Port was called, never after softdog or SysRq reset it, and never because of an error
// that leaves the kernel alive.
//
// Setup must precede the guest's first command. The steps must contain no assertions and no
// faults, and they must use Run, because MustRun fails the test. The second run finds an empty
// root, but the disks and the shared directory keep what the first run wrote.
func (g *Guest) Setup(steps func() error) {
	g.t.Helper()
	if err := g.setup(steps); err != nil {
		g.t.Fatalf("set up %s: %v", g.cfg.Name, err)
	}
}

func (g *Guest) setup(steps func() error) error {
	g.inSetup.Store(true)
	defer g.inSetup.Store(false)
	defer g.mayRestart.Store(false)
	run := func() error {
		defer g.pingAgent()()
		return steps()
	}
	err := run()
	restarted, bootErr := g.restartIfDead()
	switch {
	case bootErr != nil:
		return bootErr
	case restarted:
		err = run()
		g.checkKernel()
	}
	if gone := g.Err(); gone != nil && !errors.Is(err, gone) {
		return errors.Join(err, gone)
	}
	return err
}

// awaitFirstBoot waits for a guest that start has just powered on, and boots it again if its
// kernel dies during boot.
func (g *Guest) awaitFirstBoot() error {
	g.mayRestart.Store(true)
	err := g.awaitBoot()
	if restarted, bootErr := g.restartIfDead(); restarted {
		return bootErr
	}
	return err
}

// beforeCommand boots the guest again if its kernel died before the test's first command. After
// that command the guest has state that the harness cannot restore.
func (g *Guest) beforeCommand() (err error) {
	if !g.inSetup.Load() {
		g.firstCommand.Do(func() {
			_, err = g.restartIfDead()
			g.mayRestart.Store(false)
		})
	}
	return err
}

// restartIfDead boots the guest again in place if its kernel has died and a restart is still
// allowed. It reports whether it tried, and returns the error of the new boot.
func (g *Guest) restartIfDead() (bool, error) {
	g.checkKernel()
	reason := g.Err()
	if !errors.Is(reason, ErrKernelDied) || !g.mayRestart.Swap(false) {
		return false, nil
	}
	if selfFenceLine.MatchString(g.Console()) {
		return false, nil // the product may have caused this death, so the test must see it
	}
	g.powerDown(reason)
	// The artefacts of a test that passes are removed, so the evidence goes into the test's log.
	evidence, err := os.ReadFile(g.tasksFile())
	if err != nil {
		evidence = []byte(g.proc.Tail(4096))
	}
	g.t.Logf("PROOF booting guest %s again, because its kernel died before any fault was injected: %v\n%.20000s",
		g.cfg.Name, reason, evidence)
	if err := g.bootAgain(); err != nil {
		return true, fmt.Errorf("second boot: %w", err)
	}
	return true, nil
}

// bootAgain boots another kernel in place of one that was stopped with powerDown.
func (g *Guest) bootAgain() error {
	g.note("booting again")
	if err := g.powerOn(); err != nil {
		return err
	}
	return g.awaitBoot()
}
