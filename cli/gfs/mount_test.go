package gfs

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// loop attaches an image to a loop device.
func loop(t *testing.T, img string) string {
	t.Helper()
	testproc.NeedRoot(t, "to attach a loop device")
	out, err := exec.Command("losetup", "--find", "--show", img).CombinedOutput()
	if err != nil {
		t.Fatalf("no loop device here: %s", out)
	}
	dev := strings.TrimSpace(string(out))
	t.Cleanup(func() {
		if out, err := exec.Command("losetup", "-d", dev).CombinedOutput(); err != nil {
			t.Errorf("losetup -d %s: %s", dev, out)
		}
	})
	return dev
}

// TestMountRefusals covers each reason for refusing to mount a cluster filesystem, and its hint.
// mount(2) must be called only if no reason applies.
func TestMountRefusals(t *testing.T) {
	t.Parallel()
	dev := loop(t, gfstest.Make(t, 64<<20, mkfs.Config{LockTable: "gfscluster:gfslv", LockProto: "lock_dlm"}))
	ok := func() api.Status {
		return api.Status{Health: api.HealthOK, Cluster: "gfscluster", Node: "n1", Quorum: api.Quorum{Quorate: true},
			Nodes: []api.Node{{Name: "n1", State: api.NodeOnline}}}
	}
	for _, c := range []struct {
		name, args string
		change     func(s *api.Status)
		err        error // from clusterd
		kernel     error
		rc         int
		text, data string
	}{
		{name: "ok", args: "-o rw,acl", rc: 0, data: "acl,errors=panic"},
		{name: "withdraw", args: "-o errors=withdraw", rc: 0, data: "errors=withdraw",
			text: "this host is immediately evicted from the cluster"},
		{name: "debug", args: "-o debug", rc: 0, data: "debug"},
		{name: "barriers", args: "-o barrier,acl", rc: 0, data: "acl,errors=panic"},
		{name: "no barriers", args: "-o nobarrier", rc: 0, data: "errors=panic", text: "nobarrier is ignored"},
		{name: "nolock", args: "-o lockproto=lock_nolock", err: errors.New("down"), rc: 0, data: "lockproto=lock_nolock"},
		{name: "no clusterd", err: errors.New("down"), rc: 32, text: "next: systemctl start clusterd"},
		{name: "no member", change: func(s *api.Status) { s.Health = api.HealthUninit }, rc: 32, text: "next: clusteradm join"},
		{name: "other cluster", change: func(s *api.Status) { s.Cluster = "b" }, rc: 32, text: "next: tunegfs2 -L b:NAME"},
		{name: "no quorum", change: func(s *api.Status) { s.Stale = true }, rc: 32, text: "next: clusteradm quorum show"},
		{name: "lost", change: func(s *api.Status) {
			s.Nodes[0].State = api.NodeLost
		}, rc: 32, text: "next: clusteradm node show n1"},
		{name: "open fence", change: func(s *api.Status) {
			s.Fences = []api.Fence{{Node: "n2",
				Waiting: "an operator"}}
		}, rc: 32, text: "node n2 is lost and not yet fenced"},
		{name: "too few journals", kernel: unix.EUSERS, rc: 32, text: "next: gfs2_jadd"}, // row 21 of gfs/fsck/testdata/known-problems.md
		{name: "no module", kernel: unix.ENODEV, rc: 32, text: "next: modprobe gfs2"},
		{name: "unknown option", args: "-o acll", rc: 1, text: "GFS2 has no such option"},
		{name: "sloppy", args: "-s -o acll", rc: 0, data: "errors=panic", text: "ignoring mount option acll"},
		{name: "gulm", args: "-o lockproto=lock_gulm", rc: 1, text: "use lock_dlm"},
		{name: "fake", args: "-f", rc: 0},
		{name: "usage", args: "x", rc: 1, text: "Usage"},
	} {
		var o, e bytes.Buffer
		var got string
		a := &App{In: strings.NewReader(""), Out: &o, Err: &e, Now: time.Now, RunDir: t.TempDir(),
			Status: func(context.Context) (api.Status, error) {
				s := ok()
				if c.change != nil {
					c.change(&s)
				}
				return s, c.err
			},
			Mount: func(source, target, fstype string, _ uintptr, data string) error {
				if source != dev || target != "/mnt/a b" || fstype != "gfs2" {
					t.Errorf("%s: mount %s %s %s", c.name, source, target, fstype)
				}
				got = data
				return c.kernel
			}}
		rc := a.Run(t.Context(), "mount.gfs", append([]string{dev, "/mnt/a b"}, strings.Fields(c.args)...))
		if rc != c.rc || !strings.Contains(e.String(), c.text) || c.kernel == nil && got != c.data {
			t.Errorf("%s: exit %d, data %q, %s", c.name, rc, got, e.String())
		}
	}
}

// TestMountInterrupted checks that a signal during the kernel's wait for the other nodes fails the
// mount only if the signal was meant to stop the command.
func TestMountInterrupted(t *testing.T) {
	t.Parallel()
	dev := loop(t, gfstest.Make(t, 64<<20, mkfs.Config{}))
	for _, c := range []struct {
		meant     bool
		rc, tries int
	}{{false, 0, 3}, {true, mountFail, 1}} {
		ctx, interrupt := context.WithCancel(t.Context())
		var e bytes.Buffer
		tries := 0
		a := &App{Out: &e, Err: &e, Now: time.Now, RunDir: t.TempDir(), Mount: func(_, _, _ string, _ uintptr, _ string) error {
			if tries++; tries == 3 {
				return nil
			}
			if c.meant {
				interrupt()
			}
			return unix.EINTR
		}}
		if rc := a.Run(ctx, "mount.gfs2", []string{dev, "/mnt"}); rc != c.rc || tries != c.tries {
			t.Errorf("%+v: exit %d after %d tries: %s", c, rc, tries, &e)
		}
		interrupt()
	}
}

// TestMargs checks that saved arguments apply to the next successful mount and to no later one.
func TestMargs(t *testing.T) {
	t.Parallel()
	dev := loop(t, gfstest.Make(t, 64<<20, mkfs.Config{}))
	dir := filepath.Join(t.TempDir(), "run")
	var data []string
	var e bytes.Buffer
	fail := error(unix.EBUSY)
	a := &App{In: strings.NewReader(""), Out: &e, Err: &e, Now: time.Now, RunDir: dir,
		Mount: func(_, _, _ string, flags uintptr, d string) error {
			if flags&unix.MS_NOATIME != 0 {
				d += " noatime"
			}
			data = append(data, d)
			return fail
		}}
	run := func(want int, args ...string) {
		t.Helper()
		if rc := a.Run(t.Context(), args[0], args[1:]); rc != want {
			t.Errorf("%q: exit %d\n%s", args, rc, e.String())
		}
	}
	run(0, "mount.gfs", dev, "/x", "-f") // the directory does not exist yet
	run(1, "gfs_tool", "margs", "nosuch=1")
	run(1, "gfs_tool", "margs")
	run(0, "gfs_tool", "margs", "lockproto=lock_nolock,noacl,noatime")
	run(32, "mount.gfs", dev, "/x", "-o", "acl")
	fail = nil
	run(0, "mount.gfs2", dev, "/x", "-o", "acl")
	run(0, "mount.gfs", dev, "/x", "-o", "acl")
	run(0, "gfs_tool", "margs", "acl")
	run(0, "gfs_tool", "margs", "")
	run(0, "mount.gfs", dev, "/x")
	if got, want := strings.Join(data,
		"; "), "lockproto=lock_nolock,noacl noatime; lockproto=lock_nolock,noacl noatime; acl; "; got != want {
		t.Errorf("%q, want %q", got, want)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
		t.Error(left, err)
	}
}

// On a host of a corosync cluster, mount(8) gets the arguments unchanged. It runs its helpers without a PATH.
func TestMountHelperPassesForeignMountsOn(t *testing.T) {
	t.Setenv("PATH", "")
	var out, complaint strings.Builder
	a := &App{Out: &out, Err: &complaint, foreignLocks: func() bool { return true }}
	missing := filepath.Join(t.TempDir(), "missing")
	status := a.mountHelper(t.Context(), "mount.gfs2", []string{missing, missing, "-o", "an-option-of-a-newer-kernel"})
	if status == 0 || !strings.HasPrefix(complaint.String(), "mount: ") {
		t.Errorf("the helper exits with %d: %s", status, complaint.String())
	}
}
