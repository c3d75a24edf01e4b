package resource

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/leasefile"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

const holdEnv = "BLOCKHOUSE_TEST_HOLD" // makes the test binary run as a supervisor

func TestMain(m *testing.M) {
	if dir := os.Getenv(holdEnv); dir != "" {
		if err := supervisor.Run(context.Background(), dir, 1); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	validationTime = time.Minute // the machine may be busy
	goleak.VerifyTestMain(m)
}

// writeScript writes an executable file. No process is forked meanwhile, because a child that
// inherits the open file makes its execution fail with ETXTBSY.
func writeScript(path string, text []byte) error {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return os.WriteFile(path, text, 0o755)
}

// claim removes a file or an empty directory that the product creates at a fixed place, even if the test
// is killed.
func claim(t *testing.T, path string) {
	t.Helper()
	if err := testreaper.Claim(path); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Remove(path) })
}

// card is a fake network.
type card struct{ has map[netip.Addr]bool }

func (c *card) Take(_ context.Context, a netip.Addr) error { c.has[a] = true; return nil }
func (c *card) Has(a netip.Addr) (bool, error)             { return c.has[a], nil }
func (c *card) Drop(a netip.Addr) error                    { delete(c.has, a); return nil }
func (c *card) Remove(a netip.Addr) error                  { return c.Drop(a) }

// rig is a node with test agents and a supervisor for one service.
type rig struct {
	*Machine
	supervisor.Holder
	t    *testing.T
	card *card
	dir  string
}

// agents imitate third-party agents and their faults. Each logs the actions that it runs.
var agents = map[string]string{
	"good": `case $1 in
start) touch $S.up;; stop) rm -f $S.up;; monitor) test -e $S.up || exit 7;;
meta-data) echo '<actions><action name="start" timeout="90s"/><action name="stop" timeout="100"/></actions>';; esac`,
	// liar reports a successful stop without stopping. Its daemon keeps the output open and ignores
	// SIGTERM.
	"liar": `case $1 in start) setsid sh -c 'trap "" TERM; echo $$ >'$S.pid'; while :; do sleep 0.1; done' & while ! test -s $S.pid; do sleep 0.01; done;; monitor) ;; esac`,
	"poor": `test $1 = start && { echo "ocf-exit-reason:mariadbd is missing" >&2; exit 5; }; exit 0`,
	"weak": `test $1 = monitor && exit 190; exit 0`,
	"sick": `test $1 = monitor && { echo "no answer"; exit 1; }; exit 0`,
	// stays fails to stop, and its monitor action exits with the code in the parameter "says".
	"stays": `case $1 in stop) exit 1;; monitor) exit $OCF_RESKEY_says;; esac`,
}

// newRig starts a supervisor. wrap is an optional command that wraps it.
func newRig(t *testing.T, wrap ...string) *rig {
	t.Helper()
	dir, err := os.MkdirTemp("", "res") // short, for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	c := &card{map[netip.Addr]bool{}}
	r := &rig{Machine: &Machine{OCF: filepath.Join(dir, "ocf"), Addresses: c},
		Holder: supervisor.Holder{Dir: filepath.Join(dir, "s")}, t: t, card: c, dir: dir}
	for n, body := range agents {
		f := agent{"test", n}.file(r.Machine)
		head := "#!/bin/sh\nS=" + dir +
			"/$OCF_RESOURCE_INSTANCE\necho $OCF_RESOURCE_INSTANCE $1 $OCF_RESKEY_size $OCF_RESKEY_CRM_meta_timeout >>" +
			dir + "/asked\n"
		if err := errors.Join(os.MkdirAll(filepath.Dir(f), 0o755), writeScript(f, []byte(head+body+"\n"))); err != nil {
			t.Fatal(err)
		}
	}
	l, err := leasefile.Open(supervisor.LeasePath(dir))
	if err != nil {
		t.Fatal(err)
	}
	l.Set(1, env.Real{}.Now().Add(30*time.Minute))
	wrap = append(wrap, os.Args[0])
	cmd := exec.Command(wrap[0], wrap[1:]...)
	cmd.Env = append(os.Environ(), holdEnv+"="+r.Dir)
	t.Cleanup(func() {
		l.Set(0, 0) // makes the supervisor exit
		testwait.Until(t, "the supervisor exits", 5*time.Minute, func() bool { return syscall.Kill(cmd.Process.Pid, 0) != nil })
		_ = l.Close()
		_ = os.RemoveAll(dir)
	})
	if err := r.Begin(t.Context(), cmd, nil); err != nil {
		t.Fatal(err)
	}
	return r
}

// asked returns the actions that have run so far, except for meta-data.
func (r *rig) asked() (out []string) {
	b, err := os.ReadFile(filepath.Join(r.dir, "asked"))
	if err != nil {
		r.t.Fatal(err)
	}
	for l := range strings.Lines(string(b)) {
		if !strings.Contains(l, "meta-data") {
			out = append(out, strings.Join(strings.Fields(l), " "))
		}
	}
	return out
}

func spec(rs ...service.Resource) *service.Spec { return &service.Spec{Name: "db", Resources: rs} }

func one(kind, name string, more ...service.Resource) service.Resource {
	return service.Resource{Type: kind, Name: name, Params: map[string]string{"size": "3"}, Children: more}
}

func address() service.Resource {
	return service.Resource{Type: "ip", Name: "address", Params: map[string]string{"address": "192.0.2.50/24"}}
}

func TestAServiceStartsAndStopsInOrder(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := spec(one("ocf:test:good", "web"), address(), one("ocf:test:good", "data", one("ocf:test:good", "log")))
	if got := Text(s); got != "ip:address, ocf:test:good:web, ocf:test:good:data, ocf:test:good:log" {
		t.Errorf("order: %s", got)
	}
	if f := r.Monitor(t.Context(), r, s); f == nil || f.Why != errStopped.Error() {
		t.Errorf("before it has started: %+v", f)
	}
	if f := r.Start(t.Context(), r, s); f != nil {
		t.Fatal(f.Text())
	}
	if f := r.Monitor(t.Context(), r, s); f != nil {
		t.Error(f.Text())
	}
	if len(r.card.has) != 1 {
		t.Error("its address is missing")
	}
	if err := r.Machine.Stop(t.Context(), r, s); err != nil {
		t.Error(err)
	}
	if f := r.Clear(t.Context(), s, false); f != nil || len(r.card.has) != 0 {
		t.Errorf("something is left: %+v %v", f, r.card.has)
	}
	want := []string{
		"db_web start 3 90000", "db_data start 3 90000", "db_log start 3 90000",
		"db_web monitor 3 60000", "db_data monitor 3 60000", "db_log monitor 3 60000",
		"db_log stop 3 100000", "db_data stop 3 100000", "db_web stop 3 100000",
	}
	if got := r.asked(); !slices.Equal(got, want) {
		t.Errorf("asked %q\nwant  %q", got, want)
	}
}

// A daemon is killed even if its agent falsely reports a successful stop.
func TestAgentResultsAreVerified(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := spec(one("ocf:test:liar", "x"))
	if f := r.Start(t.Context(), r, s); f != nil {
		t.Fatal(f.Text())
	}
	b, err := os.ReadFile(filepath.Join(r.dir, "db_x.pid"))
	if err != nil {
		t.Fatal(err)
	}
	alive := func() bool { _, err := os.Stat("/proc/" + strings.TrimSpace(string(b))); return err == nil }
	if err := r.Machine.Stop(t.Context(), r, s); err != nil || !alive() {
		t.Fatalf("it stops: %v, and lives: %v", err, alive())
	}
	if left, err := r.End(t.Context()); err != nil || len(left) > 0 || alive() {
		t.Errorf("after the end: %v %v, it lives: %v", left, err, alive())
	}
}

func TestAgentExitCodes(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	for _, c := range []struct {
		agent, start, monitor string
		hard                  bool
	}{
		{"poor", "mariadbd is missing", "", true},
		{"weak", "", "", false},
		{"sick", "", "monitor failed (exit 1): no answer", false},
		{"none", "agent is not installed", "", true},
	} {
		s := spec(one("ocf:test:"+c.agent, "x"))
		f := r.Start(t.Context(), r, s)
		if c.start == "" && f != nil || c.start != "" &&
			(f == nil || !strings.Contains(f.Why, c.start) || f.Hard != c.hard || f.During != service.Starting) {
			t.Errorf("start of %s: %+v", c.agent, f)
		}
		if c.start != "" {
			continue
		}
		if f := r.Monitor(t.Context(), r, s); c.monitor == "" && f != nil || c.monitor != "" && (f == nil || f.Why != c.monitor) {
			t.Errorf("monitor of %s: %+v", c.agent, f)
		}
	}
}

// A service without processes has stopped only if its agents confirm that. An agent that cannot
// determine its state may have left something in the kernel.
func TestRemainsAfterAFailedStop(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	lsb := filepath.Join(r.dir, "lsb")
	if err := writeScript(lsb, []byte("#!/bin/sh\ntest $1 = status && exit $(cat "+r.dir+"/says); exit 1\n")); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		says    string
		ran     bool
		ocf     string // "": nothing remains
		ofAnLSB string
	}{
		{"7", true, "", "cannot determine"},
		{"0", true, "still running", "still running"},
		{"190", true, "still running", "cannot determine"},
		{"1", true, "cannot determine", ""}, // LSB: dead, but the PID file exists
		{"1", false, "cannot determine", ""},
		{"3", true, "cannot determine", ""},
		{"4", true, "cannot determine", "cannot determine"},
		{"5", true, "cannot determine", "cannot determine"},
		{"5", false, "", "cannot determine"}, // its program is not installed, so it has never run
	} {
		if err := os.WriteFile(filepath.Join(r.dir, "says"), []byte(c.says), 0o600); err != nil {
			t.Fatal(err)
		}
		for want, x := range map[*string]service.Resource{
			&c.ocf:     {Type: "ocf:test:stays", Name: "x", Params: map[string]string{"says": c.says}},
			&c.ofAnLSB: {Type: "script", Name: "x", Params: map[string]string{"path": lsb}},
		} {
			f := r.Remains(t.Context(), r, spec(x), c.ran)
			if *want == "" && f != nil || *want != "" && (f == nil || !strings.Contains(f.Why, *want)) {
				t.Errorf("%s says %s, it ran: %v; remains %+v, want %q", x.Type, c.says, c.ran, f, *want)
			}
		}
	}
}

// Two services with conflicting claims do not run on the same node.
func TestConflictsWithOtherServices(t *testing.T) {
	t.Parallel()
	m := &Machine{}
	dir := t.TempDir()
	link := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink(dir, link); err != nil {
		t.Fatal(err)
	}
	with := func(kind, key, value string) service.Resource {
		return service.Resource{Type: kind, Name: "x", Params: map[string]string{key: value, "device": ""}}
	}
	own := with("ocf:heartbeat:Filesystem", "directory", filepath.Join(dir, "own"))
	for _, c := range []struct {
		theirs, ours service.Resource
		want         string
	}{
		{with("ocf:heartbeat:Filesystem", "directory", dir), with("ocf:heartbeat:Filesystem", "directory", link),
			service.Claim{Kind: "folder", Name: dir}.String()},
		{with("fs", "directory", dir), with("ocf:heartbeat:Filesystem", "directory", dir),
			service.Claim{Kind: "folder", Name: dir}.String()},
		{with("ip", "address", "192.0.2.50/24"), with("ocf:heartbeat:IPaddr2", "ip", "192.0.2.50"), "the address 192.0.2.50"},
		{with("volume", "volume", "db"), with("fs", "volume", "db"), "the volume db"},
		{with("volume", "volume", "db"), with("volume", "volume", "log"), ""},
		{with("fs", "directory", dir), own, ""},
	} {
		other := spec(c.theirs)
		other.Name = "other"
		f := m.Taken(spec(own, c.ours), []*service.Spec{other})
		if c.want == "" && f != nil ||
			c.want != "" && (f == nil || !strings.Contains(f.Why, "service other already uses "+c.want)) {
			t.Errorf("%s beside %s: %+v, want %q", c.ours.Type, c.theirs.Type, f, c.want)
		}
	}
}

func TestFilesystemIsMountedAndUnmounted(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to mount a filesystem")
	r := newRig(t)
	dir := filepath.Join(r.dir, "srv db")
	f := service.Resource{Type: "fs", Name: "data",
		Params: map[string]string{"device": "none", "fstype": "tmpfs", "directory": dir, "options": "size=1m"}}
	s := spec(f)
	if f := r.Start(t.Context(), r, s); f != nil {
		t.Fatal(f.Text())
	}
	if f := r.Start(t.Context(), r, s); f == nil || !strings.Contains(f.Why, "already mounted on "+dir) {
		t.Errorf("a second mount: %+v", f)
	}
	if f := r.Monitor(t.Context(), r, s); f != nil {
		t.Error(f.Text())
	}
	busy, err := os.Create(filepath.Join(dir, "file"))
	if err != nil {
		t.Fatal(err)
	}
	if f := r.Clear(t.Context(), s, false); f == nil || f.During != service.Stuck || !strings.Contains(f.Why, "busy") {
		t.Errorf("a busy filesystem is gone: %+v", f)
	}
	if err := busy.Close(); err != nil {
		t.Fatal(err)
	}
	if f := r.Clear(t.Context(), s, false); f != nil {
		t.Error(f.Text())
	}
	if n, err := mounted(dir); err != nil || n != 0 {
		t.Errorf("%d mounts are left, %v", n, err)
	}
}

// Mounts and addresses that agents set up outlive their processes. They must be removed, or two
// nodes would have them.
func TestKernelStateOfAgentsIsCleared(t *testing.T) {
	t.Parallel()
	c := &card{map[netip.Addr]bool{netip.MustParseAddr("192.0.2.50"): true}}
	m := &Machine{Addresses: c}
	s := spec(service.Resource{Type: "ocf:heartbeat:IPaddr2", Name: "address", Params: map[string]string{"ip": "192.0.2.50"}})
	if f := m.Clear(t.Context(), s, false); f != nil || len(c.has) > 0 {
		t.Errorf("the address is left: %+v", f)
	}

	testproc.NeedRoot(t, "to mount a filesystem")
	dir := t.TempDir()
	link := filepath.Join(t.TempDir(), "link") // /srv is often a symbolic link
	if err := os.Symlink(dir, link); err != nil {
		t.Fatal(err)
	}
	for _, r := range []service.Resource{
		{Type: "ocf:heartbeat:Filesystem", Name: "data", Params: map[string]string{"directory": dir}},
		{Type: "fs", Name: "data", Params: map[string]string{"directory": link}},
	} {
		if err := unix.Mount("none", dir, "tmpfs", 0, "size=1m"); err != nil {
			t.Fatal(err)
		}
		if f := m.Clear(t.Context(), spec(r), false); f != nil {
			t.Error(f.Text())
		}
		if n, err := mounted(dir); err != nil || n != 0 {
			t.Errorf("%s: %d mounts are left, %v", r.Type, n, err)
			_ = unix.Unmount(dir, unix.MNT_DETACH)
		}
	}
}

// shelf is a fake Disks that records its calls.
type shelf struct {
	on    []Disk
	asked []string
	stuck error // error of a detach that is not forced
}

func (d *shelf) Attach(_ context.Context, x Disk) error { d.on = append(d.on, x); return nil }
func (d *shelf) Attached(v string) (bool, error) {
	return slices.ContainsFunc(d.on, func(x Disk) bool { return x.Volume == v }), nil
}
func (d *shelf) Detach(_ context.Context, v string, force bool) error {
	d.asked = append(d.asked, fmt.Sprint(v, " ", force))
	if !force && d.stuck != nil {
		return d.stuck
	}
	d.on = slices.DeleteFunc(d.on, func(x Disk) bool { return x.Volume == v })
	return nil
}

// A volume is attached with its filesystem, and a service that cannot detach the volume has not
// stopped.
func TestVolumeIsAttachedAndDetached(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	disks := &shelf{}
	s := spec(service.Resource{Type: "fs", Name: "data",
		Params: map[string]string{"volume": "db", "directory": "/srv/db", "mkfs": "ext4", "options": "noatime"}},
		service.Resource{Type: "volume", Name: "raw", Params: map[string]string{"volume": "log"}})
	if f := r.Start(t.Context(), r, s); f == nil || !f.Hard {
		t.Errorf("a machine without disks starts it: %+v", f)
	}
	r.Disks = disks
	if f := r.Start(t.Context(), r, s); f != nil {
		t.Fatal(f.Text())
	}
	if want := []Disk{{Volume: "log"}, {Volume: "db", Mount: "/srv/db", Options: "noatime",
		Mkfs: "ext4"}}; !slices.Equal(disks.on, want) {
		t.Errorf("attached: %+v", disks.on)
	}
	disks.stuck = errors.New("no path to the disk is up")
	if err := r.Machine.Stop(t.Context(), r, s); err == nil {
		t.Error("it stops, and has its disks")
	}
	if f := r.Clear(t.Context(), s, false); f == nil || f.During != service.Stuck || f.Resource != "fs:data" {
		t.Errorf("nothing is left of it: %+v", f)
	}
	if f := r.Clear(t.Context(), s, true); f != nil || len(disks.on) > 0 {
		t.Errorf("another node's, and still here: %+v %+v", f, disks.on)
	}
	if want := "[db false log false db false log false db true log true]"; fmt.Sprint(disks.asked) != want {
		t.Errorf("asked %v", disks.asked)
	}
}

func TestWrongConfigurations(t *testing.T) {
	t.Parallel()
	with := func(kind string, params ...string) service.Resource {
		r := service.Resource{Type: kind, Name: "x", Params: map[string]string{}}
		for i := 0; i < len(params); i += 2 {
			r.Params[params[i]] = params[i+1]
		}
		return r
	}
	vol := with("volume", "volume", "db")
	vol.Children = []service.Resource{{Type: "fs", Name: "y", Params: map[string]string{"directory": "/srv/db"}}}
	for want, r := range map[string]service.Resource{
		"": vol,
		`unknown type "nfs": must be ip, fs, volume, mariadb, mysql, nas, script or ocf:PROVIDER:AGENT`: with("nfs"),
		`unknown type "ocf:../x:y"`:                                   with("ocf:../x:y"),
		`"fe80::1" is not an IPv4 address or a global IPv6`:           with("ip", "address", "fe80::1"),
		`needs exactly one of device and volume, unless it is nested`: with("fs", "directory", "/srv"),
		`invalid directory "srv"`:                                     with("fs", "device", "/dev/sda", "directory", "srv"),
		`needs the parameter volume`:                                  with("volume"),
		`needs exactly one of device and volume`: with("fs", "device", "/dev/sda", "volume", "db",
			"directory", "/srv"),
		`invalid mkfs type "gfs2": must be ext4 or xfs`:  with("fs", "volume", "db", "mkfs", "gfs2", "directory", "/srv"),
		`needs the parameter datadir`:                    with("mariadb"),
		`"Max connections" is not a valid server option`: with("mariadb", "datadir", "/srv/db/mysql", "Max connections", "7"),
		`invalid path "/etc/../x"`:                       with("script", "path", "/etc/../x"),
	} {
		if err := Check(spec(r)); want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
