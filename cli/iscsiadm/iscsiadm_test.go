package iscsiadm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/target"
)

// TestMain also acts as the holder process.
func TestMain(m *testing.M) {
	if len(os.Args) > 3 && os.Args[1] == "compat" {
		ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
		defer stop()
		os.Exit(Main(ctx, os.Args[3:], IO{Out: os.Stdout, Err: os.Stderr})) //nolint:gocritic // the process is over
	}
	goleak.VerifyTestMain(m)
}

const (
	iqn      = "iqn.2010-8.com.example.ts:disk1"
	hostName = "iqn.2026-01.x:host"
)

// host runs iscsiadm with its own record directory.
type host struct {
	*testing.T
	dir string
}

func newHost(t *testing.T) *host {
	// t.TempDir is not used, because its path may be too long for a socket.
	dir, err := os.MkdirTemp("", "ia")
	if err != nil {
		t.Fatal(err)
	}
	h := &host{t, dir}
	if err := os.WriteFile(filepath.Join(dir, "initiatorname.iscsi"), []byte("InitiatorName=iqn.2026-01.x:Host\n"),
		0o600); err != nil {
		t.Fatal(err)
	}
	h.write("iscsid.conf", "") // The machine's own file must not apply.
	t.Cleanup(func() {
		h.run("-m session -u")
		pids, _ := filepath.Glob(filepath.Join(dir, "disks", "*", "pid")) // holders that did not stop cleanly
		for _, f := range pids {
			b, _ := os.ReadFile(f)
			if pid, err := strconv.Atoi(strings.TrimSpace(string(b))); err == nil {
				t.Errorf("process %d is left", pid)
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
		}
		_ = os.RemoveAll(dir)
	})
	return h
}

// run returns all output of the tool, followed by its exit code if that is not 0.
func (h *host) run(line string) string {
	var out bytes.Buffer
	if code := Main(context.WithoutCancel(h.Context()), strings.Fields(line), IO{Out: &out, Err: &out, Dir: h.dir}); code != 0 {
		fmt.Fprintf(&out, "(exit status %d)\n", code)
	}
	return out.String()
}

// exec runs the tool with arguments that may be empty or contain spaces.
func (h *host) exec(args ...string) result {
	var stdout, stderr strings.Builder
	code := Main(context.WithoutCancel(h.Context()), args, IO{Out: &stdout, Err: &stderr, Dir: h.dir})
	return result{stdout.String(), stderr.String(), code}
}

// write stores a file in the record directory.
func (h *host) write(name, text string) {
	h.Helper()
	must(h, write(filepath.Join(h.dir, name), text))
}

// expect runs a command line, in which ” is an empty argument. It checks the exit code, and that
// the output contains each of the texts. It returns the output.
func (h *host) expect(line string, code int, texts ...string) string {
	h.Helper()
	args := strings.Fields(line)
	for i := range args {
		args[i] = strings.TrimPrefix(args[i], "''")
	}
	r := h.exec(args...)
	out := r.out + r.err
	if r.code != code || slices.ContainsFunc(texts, func(s string) bool { return !strings.Contains(out, s) }) {
		h.Fatalf("iscsiadm %s: exit code %d, want %d and %q in\n%s", line, r.code, code, texts, out)
	}
	return out
}

// does runs a command line and checks its exact output.
func (h *host) does(line, want string) {
	h.Helper()
	if got := h.run(line); got != want {
		h.Errorf("iscsiadm %s:\n%s\nwant\n%s", line, got, want)
	}
}

// TestRecords checks that the output about records matches open-iscsi's.
func TestRecords(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	const none = "iscsiadm: No records found\n(exit status 21)\n"
	for _, c := range [][2]string{
		{"", "Try `iscsiadm --help' for more information.\n(exit status 7)\n"},
		{"-x", "iscsiadm: option requires an argument -- 'x'\n(exit status 7)\n"},
		{"-m node", none},
		{"-m session", "iscsiadm: No active sessions.\n(exit status 21)\n"},
		{"-m session -s", "iscsiadm: No session found.\n(exit status 21)\n"},
		{"-m session -r 3",
			"iscsiadm: could not read session targetname: 5\niscsiadm: Could not get session info for sid 3\n(exit status 22)\n"},
		{"-m node -u", "iscsiadm: No matching sessions found\n(exit status 21)\n"},
		{"-m host", "iscsiadm: No iSCSI hosts.\n(exit status 21)\n"},
		{"-m discovery -t st", "iscsiadm: Please specify portal as <ipaddr>[:<ipport>]\n(exit status 7)\n"},
		{"-m node -o frob",
			"iscsiadm: can not recognize operation: 'frob'\nnext: use new, delete, update, show or nonpersistent\n(exit status 7)\n"},
		{"-m node -T iqn.2026-01.x:t -p 127.0.0.1:3260,1 -o new",
			"New iSCSI node [tcp:[hw=,ip=,net_if=,iscsi_if=default] 127.0.0.1,3260,1 iqn.2026-01.x:t] added\n"},
		{"-m node --targetname=iqn.2026-01.x:u -p [::1]:3261,4 -o new",
			"New iSCSI node [tcp:[hw=,ip=,net_if=,iscsi_if=default] ::1,3261,4 iqn.2026-01.x:u] added\n"},
		{"-m node", "127.0.0.1:3260,1 iqn.2026-01.x:t\n[::1]:3261,4 iqn.2026-01.x:u\n"},
		{"-m node -P 1",
			"Target: iqn.2026-01.x:t\n\tPortal: 127.0.0.1:3260,1\n\t\tIface Name: default\nTarget: " +
				"iqn.2026-01.x:u\n\tPortal: [::1]:3261,4\n\t\tIface Name: default\n"},
		{"-m node -T iqn.2026-01.x:t -o update -n node.nonsense -v joe",
			"iscsiadm: Cannot modify node.nonsense. Invalid param name.\niscsiadm: Could not execute operation on " +
				"all records: invalid parameter\n(exit status 7)\n"},
		{"-m node -T iqn.2026-01.x:t -o update -n node.startup",
			"iscsiadm: update requires name and value\nnext: give each setting as -n NAME -v VALUE\n(exit status 7)\n"},
		{"-m node -T iqn.2026-01.x:t -p 127.0.0.1 -o update -n node.startup -v automatic", ""},
		{"-m node -T iqn.2026-01.x:zz -o delete", none},
		{"-m discoverydb -t isns -p 127.0.0.1 -o new", "New discovery record for [127.0.0.1,3205] added.\n"},
		{"-m discoverydb -t st -p 127.0.0.1 -o new", "New discovery record for [127.0.0.1,3260] added.\n"},
		{"-m discovery", "127.0.0.1:3260 via sendtargets\n127.0.0.1:3205 via isns\n"},
		{"-m discoverydb -t st -p 127.0.0.1 -o delete", ""},
		{"-m discoverydb -t st -p 127.0.0.1 -o delete",
			"iscsiadm: Discovery record [127.0.0.1,3260] not found.\n(exit status 6)\n"},
	} {
		h.does(c[0], c[1])
	}
	if got := h.run("-m node -T iqn.2026-01.x:t"); !strings.Contains(got, "node.startup = automatic\n") ||
		!strings.Contains(got, "node.session.auth.username = <empty>\n") {
		t.Errorf("the record is\n%s", got)
	}
	h.does("-m node -o delete", "")
	h.does("-m node -o delete", none)
	for _, bad := range []string{"../x", "iqn.x:a/../../b"} {
		if got := h.run("-m node -p 127.0.0.1 -o new -T " + bad); !strings.HasSuffix(got, "(exit status 7)\n") {
			t.Errorf("a record of %q: %s", bad, got)
		}
	}
}

// serveDisk serves a 1 MiB disk to the host as LUN 1. It requires CHAP if secret is not empty.
func serveDisk(t *testing.T, secret string) (portal string, read func(off int64, n int) []byte) {
	return serveGated(t, secret, target.Open{})
}

func serveGated(t *testing.T, secret string, g target.Gate) (portal string, read func(off int64, n int) []byte) {
	dev, err := mem.New(1<<20, 512)
	if err != nil {
		t.Fatal(err)
	}
	s, err := target.New(target.Options{NopInterval: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(s.Close(), dev.Close()); err != nil {
			t.Error(err)
		}
	})
	any := netip.MustParseAddrPort("127.0.0.1:0")
	conf := target.Target{IQN: iqn, TPGT: 3, RelPort: 1, Portals: []netip.AddrPort{any},
		ACL: target.ACL{Names: []string{"iqn.2026-01.x:host"}}, LUNs: []target.LUN{{Number: 1, Volume: "v",
			Generation: 1, Device: dev, Gate: g, Identity: target.Identity{Product: "disk", Serial: "1"}}}}
	if secret != "" {
		conf.Auth.Accounts = []target.Account{{Name: "u", Secret: target.Secret(secret)}}
	}
	if err := s.Apply(target.Config{Targets: []target.Target{conf}}); err != nil {
		t.Fatal(err)
	}
	at, _ := s.Addr(any)
	return at.String(), func(off int64, n int) []byte {
		b := make([]byte, n)
		if err := dev.ReadAt(t.Context(), b, off); err != nil {
			t.Error(err)
		}
		return b
	}
}

// TestSession covers discovery, login, use of the disk and logout, all without a kernel initiator.
func TestSession(t *testing.T) {
	t.Parallel()
	portal, read := serveDisk(t, "")
	h := newHost(t)
	host, port, _ := strings.Cut(portal, ":")
	on := fmt.Sprintf("[iface: default, target: %s, portal: %s,%s]", iqn, host, port)
	sid := func(n int) string { return fmt.Sprintf("[sid: %d, target: %s, portal: %s,%s]", n, iqn, host, port) }
	node := "-m node -T " + iqn + " -p " + portal

	h.does("-m discovery -t sendtargets -p "+portal, portal+",3 "+iqn+"\n")
	h.does(node+" -l", "Logging in to "+on+"\nLogin to "+on+" successful.\n")
	h.does(node+" -l",
		"iscsiadm: default: 1 session requested, but 1 already present.\niscsiadm: Could not log into all portals\n(exit status 15)\n")
	h.does("-m session", "tcp: [1] "+portal+",3 "+iqn+" (non-flash)\n")
	tree := h.run("-m session -P 3")
	m := regexp.MustCompile(`Lun: 1\n\t\t\tAttached scsi disk (\S+)\t\tState: running\n$`).FindStringSubmatch(tree)
	if m == nil || !strings.Contains(tree, "\t\tSID: 1\n\t\tiSCSI Connection State: LOGGED IN\n") ||
		!strings.Contains(tree, "Iface IPaddress: 127.0.0.1\n") {
		t.Fatalf("-P 3:\n%s", tree)
	}

	if !strings.HasSuffix(m[1], ".sock") { // FUSE is available
		f, err := os.OpenFile(m[1], os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		_, err = f.WriteAt([]byte("hello"), 4096)
		if err := errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
	}
	if s := h.run("-m session -s"); !strings.HasPrefix(s,
		"Stats for session "+sid(1)+"\niSCSI SNMP:\n\ttxdata_octets: ") || strings.Contains(s, "octets: 0\n") {
		t.Errorf("-s: %s", s)
	}
	h.does("-m session -r 1 -u", "Logging out of session "+sid(1)+"\nLogout of "+sid(1)+" successful.\n")
	if b := read(4096, 512); !strings.HasSuffix(m[1], ".sock") && string(b[:5]) != "hello" {
		t.Errorf("the disk has %q", b)
	}
	if left, _ := filepath.Glob(filepath.Join(h.dir, "disks", "*")); len(left) > 0 {
		t.Errorf("%v are left", left)
	}
	h.does("-m session", "iscsiadm: No active sessions.\n(exit status 21)\n")

	// A killed holder leaves no session behind, and the next login gets a new session ID.
	h.does("-m node -L manual", "Logging in to "+on+"\nLogin to "+on+" successful.\n")
	b, err := os.ReadFile(filepath.Join(h.dir, "disks", "2", "pid"))
	if err != nil {
		t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	var none syscall.WaitStatus
	if _, err := syscall.Wait4(pid, &none, 0, nil); err != nil { // it is the test's child
		t.Fatal(err)
	}
	// Its fusermount3 has inherited the lock, and exits only after it has tried to unmount the disk.
	records := &tool{IO: IO{Dir: h.dir}}
	for end := time.Now().Add(time.Minute); records.held(2) && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
	}
	h.does("-m session", "iscsiadm: No active sessions.\n(exit status 21)\n")
	// Unless the holder was root, fusermount3 3.14 has left the mount in place. Otherwise this command fails.
	_ = exec.CommandContext(t.Context(), "fusermount3", "-uz", filepath.Join(h.dir, "disks", "2", "lun1")).Run()
	must(t, os.RemoveAll(filepath.Join(h.dir, "disks", "2")))
}

// standby is a port that is in standby until serves is set.
type standby struct {
	target.Open
	serves atomic.Bool
}

func (g *standby) Enter(target.Incarnation, target.Op, target.Boot) error {
	if g.serves.Load() {
		return nil
	}
	return target.ErrStandby
}

// A login to a node that does not serve the disk succeeds, as with the kernel's initiator, and
// reports why the disk is missing. The disk is attached once it is served.
func TestDisksOfAnotherNode(t *testing.T) {
	t.Parallel()
	g := &standby{}
	portal, _ := serveGated(t, "", g)
	h := newHost(t)
	h.run("-m discovery -t st -p " + portal)
	out := h.run("-m node -l")
	if !strings.Contains(out, "successful.\n") || !strings.Contains(out, "LUN 1: ") || !strings.Contains(out, "STANDBY") {
		t.Errorf("login:\n%s", out)
	}
	if s := h.run("-m session -P 3"); strings.Contains(s, "Attached scsi disk") || strings.Contains(s, "?") {
		t.Errorf("-P 3:\n%s", s)
	}
	g.serves.Store(true)
	h.run("-m session -R")
	testwait.Until(t, "the disk is attached", time.Minute, func() (bool, string) {
		out := h.run("-m session -P 3")
		return strings.Contains(out, "Attached scsi disk"), out
	})
}

func TestRefusals(t *testing.T) {
	t.Parallel()
	portal, _ := serveDisk(t, "a secret of ours")
	h := newHost(t)
	if out := h.run("-m discovery -t st -p 127.0.0.1:1"); !strings.Contains(out, "connection refused") ||
		!strings.HasSuffix(out, "encountered connection failure\n(exit status 4)\n") {
		t.Errorf("nobody listens: %s", out)
	}
	h.does("-m discovery", "(exit status 21)\n") // no record was stored

	if out := h.run("-m discovery -t st -l -p " + portal); !strings.Contains(out,
		"initiator reported error (24 - iSCSI login failed due to authorization failure)\n") ||
		!strings.HasSuffix(out, "(exit status 24)\n") {
		t.Errorf("without a secret: %s", out)
	}
	for k, v := range map[string]string{"authmethod": "CHAP", "username": "u", "password": "wrong"} {
		h.does("-m node -o update -n node.session.auth."+k+" -v "+v, "")
	}
	if out := h.run("-m node -l"); !strings.HasSuffix(out, "(exit status 24)\n") {
		t.Errorf("with a wrong one: %s", out)
	}
	if out := h.run("-m node -T " + iqn); strings.Contains(out, "wrong") {
		t.Errorf("the secret is shown: %s", out)
	}
	h.exec("-m", "node", "-o", "update", "-n", "node.session.auth.password", "-v", "a secret of ours")
	if out := h.run("-m node -l"); !strings.HasSuffix(out, "successful.\n") {
		t.Errorf("with the right one: %s", out)
	}
}

func TestIname(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	if code := Iname([]string{"-p", "iqn.2013-05.com.magedu"}, IO{Out: &out, Err: &out}); code != 0 ||
		!regexp.MustCompile(`^iqn\.2013-05\.com\.magedu:[0-9a-f]{12}\n$`).MatchString(out.String()) {
		t.Errorf("%d: %s", code, out.String())
	}
	if code := Iname([]string{"-p"}, IO{Out: &out, Err: &out}); code != 1 {
		t.Errorf("-p without a prefix: %d", code)
	}
}
