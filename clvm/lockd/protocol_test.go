package lockd

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// LVM2 formats requests in more than one way.
func TestMessages(t *testing.T) {
	t.Parallel()
	text := "request = \"lock_lv\"\npid =42\nmode=\"ex\"\nvg_name =\"a \\\"b\\\\\"\nlv_name = \"none\"\n##\n"
	m, err := read(bufio.NewReader(strings.NewReader(text)))
	if err != nil || m["request"] != "lock_lv" || m.number("pid") != 42 || m["mode"] != "ex" ||
		m["vg_name"] != `a "b\` || m.text("lv_name") != "" {
		t.Errorf("%q %v", m, err)
	}
	again, err := read(bufio.NewReader(strings.NewReader(string(encode(field{"vg_name", m["vg_name"]}, field{"op", -2})))))
	if err != nil || again["vg_name"] != m["vg_name"] || again["op"] != "-2" {
		t.Errorf("what is written is read as %q %v", again, err)
	}
	for _, bad := range []string{"request\n##\n", "request = \"x\n##\n", strings.Repeat("a = 1\n", maxMessage/6+10)} {
		if m, err := read(bufio.NewReader(strings.NewReader(bad))); err == nil {
			t.Errorf("%.20q is read as %q", bad, m)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("request = \"lock_vg\"\npid = 1")
	f.Add("a =\"\\\\\"\n\nb=\"")
	f.Fuzz(func(t *testing.T, s string) {
		m, err := parse(s)
		if err != nil {
			return
		}
		for k, v := range m {
			if strings.ContainsAny(v, "\n\r") || strings.TrimSpace(k) == "" {
				continue
			}
			if got, err := read(bufio.NewReader(bytes.NewReader(encode(field{k, v})))); err != nil || got[k] != v {
				t.Errorf("%q = %q comes back as %q, %v", k, v, got, err)
			}
		}
	})
}

// client acts like an LVM2 command.
type client struct {
	t testing.TB
	c net.Conn
	r *bufio.Reader
}

func connect(t testing.TB, socket string) *client {
	t.Helper()
	var c net.Conn
	testwait.Until(t, "the server listens", time.Minute, func() (err error) {
		c, err = net.Dial("unix", socket)
		return err
	})
	t.Cleanup(func() { _ = c.Close() })
	return &client{t, c, bufio.NewReader(c)}
}

// ask sends a request of the form "request key=value …" and returns the response.
func (c *client) ask(text string) message {
	c.t.Helper()
	var fields []field
	for i, w := range strings.Fields(text) {
		k, v, ok := strings.Cut(w, "=")
		if i == 0 {
			k, v, ok = "request", w, true
		}
		if !ok {
			c.t.Fatal(text)
		}
		fields = append(fields, field{k, v})
	}
	if _, err := c.c.Write(encode(fields...)); err != nil {
		c.t.Fatal(err)
	}
	m, err := read(c.r)
	if err != nil {
		c.t.Fatalf("%s: %v", text, err)
	}
	return m
}

func (c *client) wants(text string, want result) message {
	c.t.Helper()
	m := c.ask(text)
	if m["response"] != "OK" || m["op_result"] != fmt.Sprint(int(want)) {
		c.t.Errorf("%s: %v (%v is expected)", text, m, int(want))
	}
	return m
}

// run serves LVM2 on one node of a test cluster and returns the socket path.
func run(t testing.TB, locks *dlmtest.Cluster, node int) string {
	t.Helper()
	return runWith(t, locks, node, nil)
}

func runWith(t testing.TB, locks *dlmtest.Cluster, node int, uses func(context.Context, string, bool) error) string {
	t.Helper()
	return runAs(t, locks, node, Options{Uses: uses})
}

func runAs(t testing.TB, locks *dlmtest.Cluster, node int, o Options) string {
	t.Helper()
	socket := filepath.Join(filepath.Dir(locks.Socket(1)), fmt.Sprintf("lvm%d.sock", node))
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		o.Socket, o.PidFile, o.DLM = socket, socket+".pid", locks.Socket(node)
		o.Node, o.Cluster = fmt.Sprintf("n%d", node), "test"
		ended <- Run(ctx, o)
	}()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return socket
}

// Requests get the same results as from lvmlockd.
func TestAnswers(t *testing.T) {
	t.Parallel()
	locks := dlmtest.New(t, 2)
	c := connect(t, run(t, locks, 1))
	if m := c.ask("hello"); m["result"] != "0" || m["protocol"] != "lvmlockd" || m["version"] != "1" {
		t.Errorf("hello: %v", m)
	}
	if m := c.wants("lock_vg mode=sh vg_name=vg0", notStarted); m["result_flags"] != "NO_LOCKSPACES," {
		t.Errorf("nothing is started: %v", m)
	}
	c.wants("running_lm", 2)
	c.wants("lock_gl mode=ex cmd=vgcreate", done)
	if m := c.wants("init_vg vg_name=vg0 vg_lock_type=dlm", done); m["vg_lock_args"] != "1.0.0:test" {
		t.Errorf("init_vg: %v", m)
	}
	c.wants("init_vg vg_name=vg0 vg_lock_type=sanlock", unsupported)
	c.wants("vg_update vg_name=vg0 version=1", notStarted)
	c.wants("start_vg vg_name=vg0 vg_lock_type=dlm vg_lock_args=1.0.0:other", badArgs)
	c.wants("start_vg vg_name=vg0 vg_lock_type=dlm vg_lock_args=2.0.0:test", badArgs)
	c.wants("start_vg vg_name=vg0 vg_lock_type=dlm vg_lock_args=1.0.0:test", done)
	c.wants("lock_gl mode=un", done)
	c.wants("lock_gl mode=un", notFound)
	c.wants("start_wait", done)
	c.wants("start_vg vg_name=vg0 vg_lock_type=dlm vg_lock_args=1.0.0:test", exists)
	c.wants("init_vg vg_name=vg0 vg_lock_type=dlm", exists)

	c.wants("lock_vg mode=nl vg_name=vg0", invalid)
	c.wants("lock_vg mode=sh vg_name=vg0", done)
	c.wants("lock_vg mode=sh vg_name=vg0", already)
	c.wants("vg_update vg_name=vg0 version=7", invalid)
	c.wants("lock_vg mode=ex vg_name=vg0", done)
	c.wants("vg_update vg_name=vg0 version=7", done)
	if m := c.wants("query_lock_vg vg_name=vg0", done); m["mode"] != "ex" {
		t.Errorf("the lock of the group: %v", m)
	}

	c.wants("lock_lv mode=un opts=persistent vg_name=vg0 lv_uuid=u1", notFound)
	c.wants("lock_lv mode=ex vg_name=vg0 lv_uuid=u1 lv_name=a", done)
	c.wants("lock_lv mode=sh opts=persistent vg_name=vg0 lv_uuid=u1 lv_name=a", exists)
	c.wants("lock_lv mode=ex opts=persistent vg_name=vg0 lv_uuid=u1 lv_name=a", done)
	c.wants("lock_lv mode=ex opts=persistent vg_name=vg0 lv_uuid=u1 lv_name=a", already)
	c.wants("lock_lv mode=ex vg_name=vg0 lv_uuid=u1 lv_name=a", done)
	c.wants("lock_lv mode=sh opts=persistent vg_name=vg0 lv_uuid=u1 lv_name=a", done)
	if m := c.wants("lock_lv mode=ex vg_name=vg0 lv_uuid=u1 lv_name=a", exists); m["result_flags"] != "SH_EXISTS," {
		t.Errorf("a volume that several hosts may have: %v", m)
	}
	if m := c.wants("query_lock_lv vg_name=vg0 lv_uuid=u1", done); m["mode"] != "sh" {
		t.Errorf("the lock of the volume: %v", m)
	}
	c.wants("stop_vg vg_name=vg0", inUse)
	c.wants("stop_all", 1)
	c.wants("lock_lv mode=un opts=persistent vg_name=vg0 lv_uuid=u1", done)
	c.wants("free_lv vg_name=vg0 lv_uuid=u1", done)
	c.wants("no_such_thing", cannot)
	c.wants("busy_vg vg_name=vg0", done)
	c.wants("stop_vg vg_name=vg0", done)
	c.wants("stop_vg vg_name=vg0", notStarted)
}

// A command that may not write to the group's disks gets no lock for writing, but it can still read
// and release locks.
func TestRefusedWriterGetsNoLock(t *testing.T) {
	t.Parallel()
	var may atomic.Bool
	uses := func(_ context.Context, group string, _ bool) error {
		if may.Load() && group == "vg0" {
			return nil
		}
		return errors.New("nobody could fence this node")
	}
	c := connect(t, runWith(t, dlmtest.New(t, 1), 1, uses))
	c.wants("lock_gl mode=ex", done)
	c.wants("start_vg vg_name=vg0 vg_lock_args=1.0.0:test opts=wait", done)
	for range 2 {
		want := cannot
		if may.Load() {
			want = done
		}
		m := c.wants("lock_vg mode=ex vg_name=vg0", want)
		if want == cannot && !strings.Contains(m["holder"], "fence this node") {
			t.Errorf("it is not said why: %v", m)
		}
		c.wants("lock_lv mode=ex opts=persistent vg_name=vg0 lv_uuid=u1", want)
		c.wants("lock_lv mode=sh vg_name=vg0 lv_uuid=u2", want)
		may.Store(true)
	}
	may.Store(false)
	c.wants("lock_vg mode=sh vg_name=vg0", done)
	c.wants("lock_lv mode=un opts=persistent vg_name=vg0 lv_uuid=u1", done)
}

// An evicted host holds no locks, but its volumes are still active. Stopping their group would lose
// track of them. The host would then be readmitted as if it wrote nothing, and another host could
// activate the volumes.
func TestAGroupWithActiveVolumesIsNotStopped(t *testing.T) {
	t.Parallel()
	locks, state := dlmtest.New(t, 1), filepath.Join(t.TempDir(), "lvm.json")
	var active atomic.Pointer[error]
	set := func(err error) { active.Store(&err) }
	set(nil)
	c := connect(t, runAs(t, locks, 1, Options{State: state, Active: func(of Started) ([]string, error) {
		if err := *active.Load(); of.UUID != "u-0" || err != nil {
			return nil, err
		}
		return []string{"vg0-data"}, nil
	}}))
	c.wants("start_vg vg_name=vg0 vg_uuid=u-0 vg_lock_args=1.0.0:test opts=wait", done)
	c.wants("lock_lv mode=ex opts=persistent vg_name=vg0 lv_uuid=u1", done)
	locks.Stop(1)
	testwait.Until(t, "the server notices the lost lock", time.Minute, func() bool {
		return c.ask("query_lock_lv vg_name=vg0 lv_uuid=u1")["mode"] == "un"
	})
	c.wants("stop_vg vg_name=vg0", inUse)
	set(errors.New("nobody can look"))
	c.wants("stop_vg vg_name=vg0", inUse)
	c.wants("stop_all", 1)
	if all, err := ReadStarted(state); err != nil || len(all) != 1 {
		t.Errorf("remembered are %v, %v", all, err)
	}
}

// While a command holds the group's lock, Options.Uses is called only once, and again after the
// command has changed the metadata.
func TestDisksAreScannedOnce(t *testing.T) {
	t.Parallel()
	var looks atomic.Int32
	uses := func(context.Context, string, bool) error {
		looks.Add(1)
		return nil
	}
	c := connect(t, runWith(t, dlmtest.New(t, 1), 1, uses))
	c.wants("start_vg vg_name=vg0 vg_lock_args=1.0.0:test opts=wait", done)
	c.wants("lock_vg mode=sh vg_name=vg0", done)
	for i := range 3 {
		c.wants(fmt.Sprintf("lock_lv mode=ex opts=persistent vg_name=vg0 lv_uuid=u%d", i), done)
	}
	if n := looks.Load(); n != 1 {
		t.Errorf("three volumes: %d looks", n)
	}
	c.wants("lock_vg mode=ex vg_name=vg0", done)
	c.wants("vg_update vg_name=vg0 version=7", done)
	c.wants("lock_lv mode=ex vg_name=vg0 lv_uuid=u7", done)
	c.wants("lock_vg mode=un vg_name=vg0", done)
	c.wants("lock_lv mode=ex vg_name=vg0 lv_uuid=u8", done)
	if n := looks.Load(); n != 3 {
		t.Errorf("after a change, and without the group's lock: %d looks", n)
	}
}

// A command on another host may have extended a locally active volume onto other disks. This host
// starts to write to them after "lvchange --refresh", which takes only the group's shared lock.
func TestRefreshScansDisks(t *testing.T) {
	t.Parallel()
	var looks atomic.Int32
	var no atomic.Bool
	c := connect(t, runWith(t, dlmtest.New(t, 1), 1, func(_ context.Context, _ string, data bool) error {
		if looks.Add(1); no.Load() && data {
			return errors.New("they are others'")
		}
		return nil
	}))
	c.wants("start_vg vg_name=vg0 vg_lock_args=1.0.0:test opts=wait", done)
	c.wants("lock_vg cmd=lvchange mode=sh vg_name=vg0", done)
	c.wants("lock_lv mode=sh opts=persistent vg_name=vg0 lv_uuid=u1", done)
	c.wants("lock_vg mode=un vg_name=vg0", done)
	if n := looks.Load(); n != 1 {
		t.Errorf("the first volume is activated: %d looks", n)
	}
	c.wants("lock_vg cmd=lvs mode=sh vg_name=vg0", done)
	c.wants("lock_vg mode=un vg_name=vg0", done)
	if n := looks.Load(); n != 1 {
		t.Errorf("volumes are listed: %d looks", n-1)
	}
	no.Store(true)
	c.wants("lock_vg cmd=lvchange mode=sh vg_name=vg0", cannot)
	c.wants("query_lock_vg vg_name=vg0", done)
	no.Store(false)
	c.wants("lock_vg cmd=lvchange mode=sh vg_name=vg0", done)
	if n := looks.Load(); n != 3 {
		t.Errorf("two refreshes: %d looks", n-1)
	}
}

// writer is a command that receives the response, or fails to, and exits immediately.
type writer struct {
	err error
	end func()
}

func (w *writer) Write(b []byte) (int, error) {
	w.end()
	return len(b), w.err
}

// A lock is released if its command exits before the response is delivered. A command that has
// received the response keeps the lock, no matter how quickly it exits.
func TestUndeliveredResponseIsUndone(t *testing.T) {
	t.Parallel()
	for _, x := range []struct {
		gone, undone bool
		err          error
	}{{false, false, nil}, {true, true, nil}, {false, true, io.ErrClosedPipe}} {
		ctx, cancel := context.WithCancel(t.Context())
		if x.gone {
			cancel()
		}
		undone := false
		a := response{undo: func() { undone = true }}
		if err := a.send(ctx, &writer{x.err, cancel}); undone != x.undone || (err != nil) != x.undone {
			t.Errorf("%+v: undone %v, %v", x, undone, err)
		}
	}
}

// "lvmlockctl --info" receives the locks of this host on its own socket.
func TestInfo(t *testing.T) {
	t.Parallel()
	ctl, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: dumpSocket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer ctl.Close()
	c := connect(t, run(t, dlmtest.New(t, 1), 1))
	c.wants("start_vg vg_name=vg0 vg_uuid=u-0 vg_lock_args=1.0.0:test opts=wait", done)
	c.wants("lock_vg cmd=lvcreate mode=ex vg_name=vg0", done)
	c.wants("lock_lv mode=sh opts=persistent vg_name=vg0 lv_name=a lv_uuid=u-1", done)
	size := c.wants("info", done).number("dump_len")

	b := make([]byte, maxDatagram)
	if err := ctl.SetReadDeadline(time.Now().Add(30 * time.Second)); err != nil {
		t.Fatal(err)
	}
	n, err := ctl.Read(b)
	if err != nil || int64(n) != size {
		t.Fatalf("%d bytes, and %d were told: %v", n, size, err)
	}
	for _, want := range []string{
		fmt.Sprintf("info=client pid=%d fd=0 pi=0 id=1 name=lvcreate\n", os.Getpid()),
		"info=ls ls_name=lvm_vg0 vg_name=vg0 vg_uuid=u-0 vg_sysid=. vg_args=1.0.0:test lm_type=dlm ",
		"info=r name=VGLK type=vg mode=ex sh_count=0 version=0\ninfo=lk mode=ex version=0 flags=0x0 client_id=1\n",
		"info=r name=u-1 type=lv mode=sh sh_count=0 version=0\ninfo=lk mode=sh ",
	} {
		if !strings.Contains(string(b[:n]), want) {
			t.Errorf("%q is missing in\n%s", want, b[:n])
		}
	}
}

// The next host receives the latest metadata sequence number, even if the command that changed the
// metadata was killed.
func TestSequenceNumbers(t *testing.T) {
	t.Parallel()
	locks := dlmtest.New(t, 2)
	c := connect(t, run(t, locks, 1))
	c.wants("start_vg vg_name=vg0 opts=wait", done)
	c.wants("lock_vg mode=ex vg_name=vg0", done)
	c.wants("vg_update vg_name=vg0 version=7", done)
	_ = c.c.Close()

	k, err := dlm.Open(t.Context(), locks.Socket(2))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	s, err := k.Space(t.Context(), Space("vg0"))
	if err != nil {
		t.Fatal(err)
	}
	l, err := s.Lock(t.Context(), GroupLock, dlm.PR, dlm.WithValue())
	if err != nil {
		t.Fatal(err)
	}
	if v := Version(l); v != 7 {
		t.Errorf("the metadata have number %d, and 7 was written", v)
	}
}

// A command that is running while clusterd restarts keeps its lock until it exits.
func TestACommandOutlivesItsConnection(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	t.Parallel()
	locks := dlmtest.New(t, 2)
	socket := run(t, locks, 1)
	c := connect(t, socket)
	c.wants("start_vg vg_name=vg0 opts=wait", done)
	p := process{os.Getpid(), startTime(os.Getpid())}
	dead := process{os.Getpid(), "1"} // an earlier process with the same PID

	for _, x := range []process{p, dead} {
		k, err := dlm.Open(t.Context(), locks.Socket(1))
		if err != nil {
			t.Fatal(err)
		}
		s, err := k.Space(t.Context(), Space("vg"+x.start))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Lock(t.Context(), GroupLock, dlm.EX, dlm.Persistent(x.owner(1))); err != nil {
			t.Fatal(err)
		}
		_ = k.Close()
	}
	c.wants("start_vg vg_name=vg"+dead.start+" opts=wait", done)
	c.wants("lock_vg mode=ex vg_name=vg"+dead.start, done)
	c.wants("start_vg vg_name=vg"+p.start+" opts=wait", done)
	if _, err := c.c.Write(encode(field{"request", "lock_vg"}, field{"mode", "ex"},
		field{"vg_name", "vg" + p.start})); err != nil {
		t.Fatal(err)
	}
	if m, err := read(c.r); err != nil || m.number("op_result") != int64(busy) {
		t.Errorf("a command still works under the lock: %v %v", m, err)
	}
}

// A lock that is requested while the lock manager restarts is granted shortly afterward.
func TestCommandsWaitForTheLockManager(t *testing.T) {
	t.Parallel()
	locks := dlmtest.New(t, 1)
	c := connect(t, run(t, locks, 1))
	c.wants("start_vg vg_name=vg0 opts=wait", done)
	locks.Stop(1)
	locks.Start(1)
	c.wants("lock_vg mode=ex vg_name=vg0", done)
	c.wants("lock_lv mode=ex opts=persistent vg_name=vg0 lv_uuid=u-1", done)
}

// If a real lvmlockd is running, the server does not interfere with it.
func TestARunningLvmlockdIsLeftAlone(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	o := Options{Socket: filepath.Join(dir, "s"), PidFile: filepath.Join(dir, "pid")}

	ln, err := net.Listen("unix", o.Socket)
	if err != nil {
		t.Fatal(err)
	}
	if err := Run(t.Context(), o); !errors.Is(err, ErrTaken) {
		t.Errorf("somebody listens on the socket: %v", err)
	}
	_ = ln.Close()

	f, err := os.OpenFile(o.PidFile, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}); err != nil {
		t.Fatal(err)
	}
	if err := Run(t.Context(), o); !errors.Is(err, ErrTaken) || !strings.Contains(err.Error(), "next: ") {
		t.Errorf("somebody has the pid file: %v", err)
	}
}

func TestSpaceNames(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("v", 127)
	seen := map[string]string{GlobalSpace: "the global lock"}
	for _, g := range []string{"vg0", "global", long, long[:126] + "w", strings.Repeat("v", 51), strings.Repeat("v", 52)} {
		n := Space(g)
		if len(n) > maxSpace || seen[n] != "" {
			t.Errorf("the lockspace of %s is %s, as that of %q", g, n, seen[n])
		}
		seen[n] = g
	}
	if Space("vg0") != "lvm_vg0" {
		t.Error(Space("vg0"))
	}
}
