package lab

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const (
	nasAddress = "10.99.0.60"
	// nasWait limits each wait. It only detects hangs.
	nasWait       = 4 * time.Minute
	sharePassword = "pass word 1"
	createOffice  = "share create office --size 512M --nodes host1,host2 --ip " + nasAddress + "/24 --nfs 10.99.0.0/24:rw"
)

// A guest without systemd cannot load modules on demand.
var (
	nasServerModules = append([]string{"nfsd", "ipvlan", "tcp_diag", "loop", "dm_snapshot"}, multipathModules...)
	nasClientModules = []string{"nfsv4", "nfsv3", "cifs", "nls_utf8", "cmac", "hmac", "md5", "sha256", "sha512", "gcm", "ccm", "aes",
		"ctr", "ghash"}
)

// shareTools defines shell functions: "as UID COMMAND", and "fails TEXT COMMAND" for a command that
// must fail with TEXT in its output.
const shareTools = eventually + `as() { setpriv --reuid "$1" --regid 100 --clear-groups "${@:2}"; }
fails() { local out; if out=$("${@:2}" 2>&1) || [[ $out != *$1* ]]; then echo "${*:2} must fail with '$1': $out"; return 1; fi; }
trap 'echo "failed: $BASH_COMMAND"' ERR
`

// nasLab is a storage node, guests that run NAS services, and guests that use the shares.
type nasLab struct {
	t       *testing.T
	l       *Lab
	c       *cluster.Cluster
	servers []*host
	clients []*Guest
	began   time.Time
}

func newNASLab(t *testing.T, lease string, clients int) *nasLab {
	t.Helper()
	return newNASLabWithServers(t, lease, 2, clients)
}

// newNASLabWithServers is for a test without a failover, because even an idle server needs much CPU time.
func newNASLabWithServers(t *testing.T, lease string, servers, clients int) *nasLab {
	t.Helper()
	testproc.Need(t, "iscsid", "multipathd", "udevadm", "mkfs.xfs", "rpc.nfsd", "smbd", "smbclient", "mount.cifs", "setfacl", "setfattr")
	n := &nasLab{t: t, l: New(t)}
	br := n.l.Bridge("10.99.0.254/24")
	n.l.Build("./test/lab/cmd/labnfs")
	n.c = cluster.New(t, 1, n.l.apart(br, 1), slow(lease)).Up()
	n.began = time.Now()
	n.servers = n.l.hosts(t, n.c, br, 1, servers, Config{Modules: nasServerModules, MemMB: 1024, Nice: -5, Lifetime: 2 * time.Hour})
	for _, h := range n.servers {
		prepareNASServer(h)
	}
	var configs []Config
	for i := 1; i <= clients; i++ {
		configs = append(configs, Config{Name: fmt.Sprint("client", i), Modules: nasClientModules, Nice: -5,
			Lifetime: 2 * time.Hour, Links: []Link{{br, fmt.Sprintf("10.99.0.%d/24", 100+i)}}})
	}
	n.clients = n.l.Boot(configs...)
	if err := os.WriteFile(filepath.Join(n.l.Share, "password"), []byte(sharePassword), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.logServers)
	n.step("the guests are up")
	return n
}

func prepareNASServer(h *host) {
	h.MustRun("mount --make-rshared /")
	h.StartMultipath()
}

func (n *nasLab) logServers() {
	if !n.t.Failed() {
		return
	}
	for _, h := range n.servers {
		out, _ := h.Run("dmesg | tail -n 8; tail -n 20 /run/blockhouse-nas/*/{log,status.json}")
		log := h.daemon.Output()
		n.t.Logf("%s:\n%s\n%s", h.Name(), log[max(0, len(log)-1500):], out)
	}
}

func (n *nasLab) step(format string, a ...any) {
	n.t.Helper()
	n.t.Logf("%5.1f s  %s", time.Since(n.began).Seconds(), fmt.Sprintf(format, a...))
}

// admin runs commands of clusteradm. Unlike mustAdminister, it lets each take more than a minute.
func (n *nasLab) admin(commands ...string) {
	n.t.Helper()
	for _, command := range commands {
		cmd := exec.CommandContext(n.t.Context(), filepath.Join(cluster.Bin(n.t), "clusteradm"), strings.Fields(command)...)
		cmd.Env = append(os.Environ(), "BLOCKHOUSE_SOCKET="+filepath.Join(n.c.Leader().Run, "clusterd.sock"))
		if out, err := cmd.CombinedOutput(); err != nil {
			n.t.Fatalf("clusteradm %s: %v\n%s", command, err, out)
		}
	}
}

func (n *nasLab) addUser(options string) {
	n.t.Helper()
	n.admin("share user create " + options + " --password-file " + n.l.Share + "/password")
}

// check runs a script in a guest. The test continues after a failure.
func (n *nasLab) check(g *Guest, what, script string) {
	n.t.Helper()
	if out, err := g.Run(shareTools + script); err != nil {
		n.t.Errorf("%s: %v\n%s", what, err, out)
	}
}

// smb runs smbclient on the test machine, and checks that it prints want. The user "" is a guest.
func (n *nasLab) smb(user, share, commands, want string) {
	n.t.Helper()
	login := "%"
	if user != "" {
		login = user + "%" + sharePassword
	}
	out, err := n.onHub("smbclient", "-s", "/dev/null", "-t", "120", "//"+nasAddress+"/"+share, "-U", login,
		"-c", "lcd "+n.l.Share+"; "+commands)
	if !strings.Contains(string(out), want) || err != nil && !strings.HasPrefix(want, "NT_STATUS") {
		n.t.Errorf("smbclient as %q on %s: %s: want %q: %v\n%s", user, share, commands, want, err, out)
	}
}

// mountNFS returns the script that mounts a share on /mnt/SHARE.
func mountNFS(share string) string {
	return fmt.Sprintf("mkdir -p /mnt/%s; mount -t nfs4 %s:/%[1]s /mnt/%[1]s\n", share, nasAddress)
}

// mountSMB is the script that mounts office on /mnt/smb as alice.
const mountSMB = "mkdir -p /mnt/smb; PASSWD_FILE=/lab/password mount -t cifs -o user=alice,iocharset=utf8,echo_interval=10 //" +
	nasAddress + "/office /mnt/smb\n"

// await waits until a share is online and fulfills a condition.
func (n *nasLab) await(share, what string, holds func(api.Share) bool) (s api.Share) {
	n.t.Helper()
	n.c.Wait("share "+share+" "+what, nasWait, func() (bool, string) {
		var err error
		s, err = api.Get[api.Share](n.t.Context(), n.c.Leader().API(), api.PathShares+"/"+share)
		if err == nil && s.State == api.ShareOnline && holds(s) {
			return true, ""
		}
		time.Sleep(300 * time.Millisecond)
		return false, fmt.Sprint(cluster.JSON(s), err)
	})
	return s
}

func (n *nasLab) awaitOn(h *host) {
	n.t.Helper()
	n.await("office", "is on "+h.Name(), func(s api.Share) bool { return s.Node == h.Name() })
}

func (n *nasLab) kill(h *host) {
	n.t.Helper()
	if err := h.Kill(); err != nil {
		n.t.Fatal(err)
	}
}

// revive boots a server that was killed.
func (n *nasLab) revive(h *host) {
	n.t.Helper()
	h.Guest = h.Reboot()
	prepareNASServer(h)
	h.start()
	h.online(n.c)
}

// awaitLines waits until a command that must keep running has printed two more lines. The first may
// have been on its way already.
func (n *nasLab) awaitLines(c *Cmd) {
	n.t.Helper()
	before := strings.Count(c.Output(), "\n")
	testwait.Until(n.l.t, "the client writes", nasWait, func() bool {
		out := c.Output()
		select {
		case <-c.Done():
			n.t.Fatalf("the client has failed: %s", out[max(0, len(out)-200):])
		default:
		}
		return strings.Count(out, "\n") >= before+2
	})
}

// hold starts a writer that keeps a file open and locked.
func (n *nasLab) hold(g *Guest, file string) *Cmd {
	n.t.Helper()
	c := g.Start("exec labnfs hold " + file)
	n.awaitLines(c)
	return c
}

// checkRecords checks that a file has every record that the writer of hold has reported as durable.
func (n *nasLab) checkRecords(g *Guest, writer *Cmd, file string) {
	n.t.Helper()
	n.check(g, "no record is lost", fmt.Sprintf("cmp <(seq %d) <(head -n %[1]d %s)", strings.Count(writer.Output(), "\n"), file))
}

// nfsView is the output of "labnfs inspect".
type nfsView struct{ Owner, Scope, Handle, Verifier, Reclaim string }

func (n *nasLab) inspect(share, file string) (v nfsView) {
	n.t.Helper()
	out, err := n.onHub(filepath.Join(n.l.Share, "bin/labnfs"), "inspect", nasAddress, share, file)
	if err != nil || json.Unmarshal(out, &v) != nil {
		n.t.Errorf("inspect %s/%s: %v: %s", share, file, err, out)
	}
	return v
}

// onHub runs a program on the test machine, in the lab's network.
func (n *nasLab) onHub(args ...string) ([]byte, error) {
	args = n.l.Net.Hub().Command(args...)
	return exec.CommandContext(n.t.Context(), args[0], args[1:]...).CombinedOutput()
}

// useInstantFencing gives the servers a power switch that only confirms, so that a failover does
// not wait for a second lease. The test must really kill a server.
func (n *nasLab) useInstantFencing() {
	testproc.Need(n.t, "fence_dummy")
	for _, h := range n.servers {
		n.admin(fmt.Sprintf("fence device add off-%s fence_dummy --from n1 --set status_file=%s/%[1]s.power", h.Name(), n.l.Share),
			fmt.Sprintf("fence method set %s power=off-%[1]s", h.Name()))
	}
}

// fill returns the script that grows a file until no block is left for it.
func fill(file string) string {
	return fmt.Sprintf(`touch %s; size=0
for step in 65536 4096 256 16 4; do while fallocate -o ${size}K -l ${step}K %[1]s 2>/dev/null; do size=$((size + step)); done; done
`, file)
}
