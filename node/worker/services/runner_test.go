package services

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap/zaptest"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/leasefile"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

const holdEnv = "BLOCKHOUSE_TEST_HOLD" // makes the test binary run as a supervisor: DIR INCARNATION

func TestMain(m *testing.M) {
	if dir, inc, ok := strings.Cut(os.Getenv(holdEnv), " "); ok {
		n, _ := strconv.ParseUint(inc, 10, 64)
		if err := supervisor.Run(context.Background(), dir, n); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	goleak.VerifyTestMain(m)
}

const patience = time.Minute

// writeScript writes an executable file. No process is forked meanwhile, because a child that inherits the
// open file makes its execution fail with ETXTBSY.
func writeScript(path string, text []byte) error {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return os.WriteFile(path, text, 0o755)
}

// card is a fake network interface.
type card struct{ has sync.Map }

func (c *card) Take(_ context.Context, a netip.Addr) error { c.has.Store(a, true); return nil }
func (c *card) Has(a netip.Addr) (bool, error)             { _, ok := c.has.Load(a); return ok, nil }
func (c *card) Drop(a netip.Addr) error                    { c.has.Delete(a); return nil }
func (c *card) Remove(a netip.Addr) error                  { return c.Drop(a) }

// rig is a node whose control process and Raft log are simulated by the test.
type rig struct {
	t    *testing.T
	dir  string
	c    *ipc.Control
	stop func() // stops the worker

	mu     sync.Mutex // guards the rest
	index  uint64
	s      service.Service
	others map[string]*service.Service // services on other nodes
	key    seal.Key                    // the sealing key that control sends
	said   []string
	next   uint64 // ownership that begins as soon as this one ends; 0 for none

	holders []*exec.Cmd
	card    card
	disks   resource.Disks             // used by the next worker
	ended   atomic.Bool                // the last worker has exited
	broken  atomic.Bool                // new supervisors fail to start
	report  atomic.Pointer[ipc.Report] // the worker's last report
}

// page calls f with the lease file that the supervisors read.
func (r *rig) page(f func(*leasefile.Lease)) {
	l, err := leasefile.Open(supervisor.LeasePath(filepath.Join(r.dir, "services.d")))
	if err != nil {
		r.t.Fatal(err)
	}
	f(l)
	_ = l.Close()
}

func newRig(t *testing.T) *rig {
	t.Helper()
	dir, err := os.MkdirTemp("", "run") // short, for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	r := &rig{t: t, dir: dir, stop: func() {}}
	script := filepath.Join(dir, "init")
	// The daemon appends to a file for as long as it runs, and records it if a second instance is
	// running.
	body := `#!/bin/sh
D=` + dir + `
case $1 in
start) test ! -e $D/hang || { touch $D/hangs; exec sleep 1000; }
	setsid sh -c 'echo $$ >'$D/pid'; mkdir '$D/alone' || echo two >>'$D/two'; while :; do echo >>'$D/count'; sleep 0.02; done' >/dev/null 2>&1 &
	while ! test -s $D/count; do sleep 0.01; done ;;
stop) touch $D/stopped; kill $(cat $D/pid) && touch $D/gently; rmdir $D/alone; rm $D/count ;;
status) test -e $D/count || exit 3; test ! -e $D/sick ;;
esac
`
	if err := writeScript(script, []byte(body)); err != nil {
		t.Fatal(err)
	}
	r.s = service.Service{Spec: service.Spec{Name: "db",
		Resources: []service.Resource{{Type: "script", Name: "count", Params: map[string]string{"path": script}}}}}
	t.Cleanup(func() {
		r.stop()
		r.page(func(l *leasefile.Lease) { l.Set(0, 0) })
		r.until("the holders end with the test", func() bool {
			return !slices.ContainsFunc(r.holders, func(c *exec.Cmd) bool {
				return c.Process != nil && syscall.Kill(c.Process.Pid, 0) == nil
			})
		})
		_ = os.RemoveAll(dir)
	})
	r.work()
	return r
}

// work starts the worker and connects a fake control process to it.
func (r *rig) work() {
	r.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	r.ended.Store(false)
	wg.Go(func() {
		defer r.ended.Store(true)
		begin := func() error {
			m := &resource.Machine{OCF: r.dir, Addresses: &r.card, Disks: r.disks}
			return runWith(ctx, r.dir, m, func(dir string, inc uint64) *exec.Cmd {
				cmd := exec.Command(os.Args[0])
				cmd.Env = append(os.Environ(), holdEnv+"="+dir+" "+strconv.FormatUint(inc, 10))
				if r.broken.Load() {
					return exec.Command("/bin/false")
				}
				r.mu.Lock()
				r.holders = append(r.holders, cmd)
				r.mu.Unlock()
				return cmd
			}, zaptest.NewLogger(r.t))
		}
		err := begin()
		// A child that another test has just forked can briefly hold the last worker's lock.
		for ; errors.Is(err, os.ErrExist) && ctx.Err() == nil; err = begin() {
			time.Sleep(time.Millisecond)
		}
		if err != nil {
			r.t.Error(err)
		}
	})
	r.until("the worker answers", func() bool {
		c, err := ipc.Connect(ctx, ipc.Socket(r.dir, ipc.Services), ipc.ControlHello{Incarnation: 1, Node: "n1"})
		r.c = c
		return err == nil
	})
	c := r.c
	wg.Go(func() { _ = c.Run(func(report ipc.Report) { r.report.Store(&report) }, r.asked) })
	r.stop = func() {
		r.stop = func() {}
		cancel()
		_ = c.Close()
		wg.Wait()
	}
}

// asked plays the Raft log by applying the node's reports.
func (r *rig) asked(q ipc.Request) {
	var b ipc.ServiceReportBody
	if err := json.Unmarshal(q.Body, &b); err != nil || q.Kind != ipc.ServiceReport {
		r.t.Errorf("asked for %s: %v", q.Kind, err)
	}
	b.Report.Now = time.Now()
	if err := b.Report.Validate(); err != nil {
		r.t.Errorf("the log refuses it: %v", err)
	}
	r.mu.Lock()
	o := r.s.Owner
	if o != nil && o.Previous != nil && b.Report.Applied == r.s.Version {
		o.Previous, r.said = nil, append(r.said, "edited")
	}
	if o != nil && o.Seq == b.Report.Seq && o.Phase != b.Report.Phase {
		r.said = append(r.said, fmt.Sprintf("%d %s", o.Seq, b.Report.Phase))
		if o.Phase = b.Report.Phase; o.Phase == service.Stopped {
			r.s.Owner = nil
			if r.next != 0 {
				r.s.Owner, r.next = &service.Owner{Node: "n1", Incarnation: 1, Seq: r.next, Phase: service.Starting}, 0
			}
		}
	}
	r.mu.Unlock()
	r.tell(1)
	_ = r.c.Reply(ipc.Reply{Seq: q.Seq}) // fails if the worker is gone
}

// tell sends the cluster state to the worker.
func (r *rig) tell(incarnation uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.index++
	all := map[string]*service.Service{"db": &r.s}
	maps.Copy(all, r.others)
	b, err := json.Marshal(service.State{Last: 1, Services: all})
	if err != nil {
		r.t.Error(err)
	}
	_ = r.c.State(ipc.State{Stamp: ipc.Stamp{Index: r.index}, Node: "n1", Incarnation: incarnation, Services: b,
		SealingKey: r.key})
}

func (r *rig) lease(d time.Duration) {
	_ = r.c.Lease(ipc.Lease{Stamp: ipc.Stamp{Index: 1}, End: env.Real{}.Now().Add(d)})
}

// own makes the node the owner with number seq, sets the stop reason, and notifies the worker.
func (r *rig) own(seq uint64, stop string) {
	r.mu.Lock()
	if r.s.Owner == nil || r.s.Owner.Seq != seq {
		r.s.Owner = &service.Owner{Node: "n1", Incarnation: 1, Seq: seq, Phase: service.Starting}
	}
	r.s.Owner.Stop = stop
	r.mu.Unlock()
	r.tell(1)
}

func (r *rig) until(what string, ok func() bool) {
	r.t.Helper()
	testwait.Until(r.t, what, patience, func() (bool, string) {
		return ok(), fmt.Sprintf("%q", r.words())
	})
}

func (r *rig) words() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]string(nil), r.said...)
}

func (r *rig) says(want ...string) {
	r.t.Helper()
	r.until(fmt.Sprintf("it says %q", want), func() bool { return fmt.Sprint(r.words()) == fmt.Sprint(want) })
}

func (r *rig) has(file string) bool {
	_, err := os.Stat(filepath.Join(r.dir, file))
	return !errors.Is(err, os.ErrNotExist)
}

func (r *rig) pid() string {
	b, _ := os.ReadFile(filepath.Join(r.dir, "pid"))
	return strings.TrimSpace(string(b))
}

func (r *rig) lives() bool {
	_, err := os.Stat("/proc/" + r.pid())
	return r.pid() != "" && err == nil
}

// A service starts, outlives its worker, is adopted by the next worker, and stops.
func TestAServiceOutlivesItsWorker(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.tell(1)
	r.lease(patience)
	r.own(1, "")
	r.says("1 started")
	pid := r.pid()
	files, err := os.ReadDir(filepath.Join(r.dir, "services.d"))
	if err != nil || len(files) < 3 {
		t.Fatalf("the worker's folder: %v %v", files, err)
	}
	for _, f := range files { // a service with that name would overwrite the node's lease or state file
		if f.Name() != "db" && fsm.PlainName(f.Name()) == f.Name() {
			t.Errorf("%s is a name that a service may have", f.Name())
		}
	}

	r.stop()
	if !r.lives() {
		t.Fatal("it ended with its worker")
	}
	r.work()
	r.tell(1)
	r.lease(patience)
	r.own(1, "it moves")
	r.says("1 started", "1 stopped")
	if r.lives() || !r.has("stopped") || r.has("two") {
		t.Errorf("it lives: %v, was asked to stop: %v, was started twice: %v", r.lives(), r.has("stopped"), r.has("two"))
	}
	r.tell(1) // repeating the state starts nothing
	r.own(2, "")
	r.says("1 started", "1 stopped", "2 started")
	if r.pid() == pid || r.has("two") {
		t.Error("the next ownership has not started it anew")
	}
}

// A service is killed when the lease expires, whether or not a worker is running (SAFETY §8.4).
func TestAServiceEndsWithTheLease(t *testing.T) {
	t.Parallel()
	for _, worker := range []bool{true, false} {
		t.Run(fmt.Sprintf("worker=%v", worker), func(t *testing.T) {
			t.Parallel()
			r := newRig(t)
			r.tell(1)
			r.lease(patience)
			r.own(1, "")
			r.says("1 started")
			r.lease(patience + time.Second)
			if !worker {
				r.stop()
				r.page(func(l *leasefile.Lease) {
					if left := l.End(1).Sub(env.Real{}.Now()); left < patience/2 {
						t.Errorf("holders see a lease for %v", left)
					}
					l.Set(1, env.Real{}.Now())
				})
			} else {
				r.tell(2) // the node was readmitted and has no lease yet
			}
			r.until("it is killed", func() bool { return !r.lives() })
			if r.has("gently") {
				t.Error("it was asked to stop, which takes its time")
			}
		})
	}
}

// A node that shuts down reports its services as stopped before its worker exits, so that they can
// start elsewhere immediately. It starts no service that is placed on it meanwhile.
func TestLeavingNodeReportsStoppedServices(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.tell(1)
	r.lease(patience)
	r.own(1, "")
	r.says("1 started")
	r.mu.Lock()
	r.next = 2
	r.mu.Unlock()
	if err := r.c.Shutdown(); err != nil {
		t.Fatal(err)
	}
	r.says("1 started", "1 stopped", "2 stopped")
	r.until("the worker ends", r.ended.Load)
	if r.lives() || !r.has("stopped") || r.has("two") {
		t.Errorf("it lives: %v, was asked to stop: %v, was started again: %v", r.lives(), r.has("stopped"), r.has("two"))
	}
}

func TestAStartThatFails(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.s.Resources[0].Params = map[string]string{"path": "/no/such/" + strings.Repeat("ä", 300)}
	r.tell(1)
	r.lease(patience)
	r.own(1, "")
	r.says("1 stopped")
}

// An existing mount on a service's mount point does not belong to the service, and survives the
// failed start.
func TestAStartLeavesTheMountsOfOthers(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to mount a tmpfs")
	r := newRig(t)
	dir := filepath.Join(r.dir, "data")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("none", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }()
	if err := os.WriteFile(filepath.Join(dir, "theirs"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	params := map[string]string{"device": "none", "fstype": "tmpfs", "directory": dir}
	r.s.Resources = []service.Resource{{Type: "fs", Name: "data", Params: params}}
	r.tell(1)
	r.lease(patience)
	r.own(1, "")
	r.says("1 stopped")
	r.s.Resources[0].Type = "ocf:heartbeat:Filesystem" // this agent would report success, and its stop would unmount
	r.own(2, "")
	r.says("1 stopped", "2 stopped")
	if !r.has("data/theirs") {
		t.Error("the mount of another one is gone")
	}
}

// Kernel state that an agent has set up outlives its processes. A service has not stopped while the
// agent reports that it is running.
func TestWhatAnAgentLeavesInTheKernel(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for _, broken := range []bool{false, true} { // if broken, the agent cannot be run again
		t.Run(fmt.Sprintf("broken=%v", broken), func(t *testing.T) {
			t.Parallel()
			leavesInTheKernel(t, broken)
		})
	}
}

// exports returns a node on which an agent has set up kernel state. The agent removes that state
// only if the file "free" exists.
func exports(t *testing.T) *rig {
	t.Helper()
	r := newRig(t)
	agent := filepath.Join(r.dir, "resource.d", "test", "export")
	body := "#!/bin/sh\ncase $1 in start) touch " + r.dir + "/exported;; stop) test -e " + r.dir +
		"/free || exit 1; rm -f " + r.dir + "/exported;;\n" +
		"monitor) test -e " + r.dir + "/exported || exit 7;; esac\n"
	if err := errors.Join(os.MkdirAll(filepath.Dir(agent), 0o755), writeScript(agent, []byte(body))); err != nil {
		t.Fatal(err)
	}
	r.s.Resources[0] = service.Resource{Type: "ocf:test:export", Name: "x"}
	r.tell(1)
	r.lease(patience)
	r.own(1, "")
	r.says("1 started")
	return r
}

func leavesInTheKernel(t *testing.T, broken bool) {
	t.Helper()
	r := exports(t)
	r.broken.Store(broken)
	r.own(1, "it moves")
	r.says("1 started", "1 stuck")
	r.broken.Store(false)
	if err := os.WriteFile(filepath.Join(r.dir, "free"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r.says("1 started", "1 stuck", "1 stopped")
	if r.has("exported") {
		t.Error("it is still exported")
	}
}

// An agent's leftovers also count when the service is killed because the lease expired. A node that
// reported "stopped" then would let the service start elsewhere, and could rejoin without a reset.
func TestWhatAnAgentLeavesWhenTheLeaseEnds(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for _, stuck := range []bool{false, true} { // stuck before the lease expires
		t.Run(fmt.Sprintf("stuck=%v", stuck), func(t *testing.T) {
			t.Parallel()
			r := exports(t)
			if stuck {
				r.own(1, "it moves")
				r.says("1 started", "1 stuck")
			}
			asked := func() int {
				r.mu.Lock()
				defer r.mu.Unlock()
				return len(r.holders)
			}
			before := asked()
			r.tell(2) // the node was readmitted and has no lease yet
			r.until("it tries again and again, or has stopped", func() bool {
				return asked() > before+2 || slices.Contains(r.words(), "1 stopped")
			})
			if slices.Contains(r.words(), "1 stopped") {
				t.Fatalf("it says %q, and is exported: %v", r.words(), r.has("exported"))
			}
			if err := os.WriteFile(filepath.Join(r.dir, "free"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			r.says("1 started", "1 stuck", "1 stopped")
			if r.has("exported") {
				t.Error("it is still exported")
			}
		})
	}
}

// A script may be stored on a filesystem of its service and disappear with that filesystem. This
// does not require a reset of the node.
func TestAScriptThatIsGoneWithTheLease(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.tell(1)
	r.lease(patience)
	r.own(1, "")
	r.says("1 started")
	r.stop() // so that no check sees the missing script
	if err := os.Remove(filepath.Join(r.dir, "init")); err != nil {
		t.Fatal(err)
	}
	r.work()
	r.tell(2)
	r.says("1 started", "1 stopped")
}

// A stop request does not wait for a hanging start to time out.
func TestAStopDuringAStartThatHangs(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	if err := os.WriteFile(filepath.Join(r.dir, "hang"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r.tell(1)
	r.lease(patience)
	r.own(1, "")
	r.until("the start hangs", func() bool { return r.has("hangs") })
	began := time.Now()
	r.own(1, "it is disabled")
	r.says("1 stopped")
	if took := time.Since(began); took > patience/2 || !r.has("stopped") {
		t.Errorf("it took %v, and was asked to stop: %v", took, r.has("stopped"))
	}
}

// An address needs no process, but it still needs a supervisor that removes it when the lease
// expires.
func TestAnAddressWithoutItsHolder(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.s.Resources[0] = service.Resource{Type: "ip", Name: "a", Params: map[string]string{"address": "127.0.0.77"}}
	r.tell(1)
	r.lease(patience)
	r.own(1, "")
	r.says("1 started")
	r.stop()
	if err := r.holders[0].Process.Kill(); err != nil {
		t.Fatal(err)
	}
	r.until("the holder is dead", func() bool { return syscall.Kill(r.holders[0].Process.Pid, 0) != nil })
	r.work() // a new worker checks immediately
	r.tell(1)
	r.lease(patience)
	r.says("1 started", "1 failed")
}
