package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// tgtd is Debian's target, running in its own network namespace with its default portals.
type tgtd struct {
	t   *testing.T
	at  *testnet.Node
	ipc string
}

func startTgtd(t *testing.T, l *Lab, br *testnet.Bridge, cidr string) *tgtd {
	t.Helper()
	x := &tgtd{t: t, at: l.Net.Node("array"), ipc: "TGT_IPC_SOCKET=" + filepath.Join(l.umls, "tgtd")}
	br.Attach(x.at, cidr)
	x.at.Start(testproc.Spec{Name: "tgtd", Env: []string{x.ipc}, Grace: time.Millisecond, Args: []string{"tgtd", "-f"}})
	testwait.Until(t, "tgtd answers", 20*time.Second, func() bool {
		_, err := x.try("--op show --mode target")
		return err == nil
	})
	return x
}

func (x *tgtd) try(args string) (string, error) {
	return x.at.Run(append([]string{"env", x.ipc, "timeout", "10", mustFind(x.t, "tgtadm"), "--lld", "iscsi"},
		strings.Fields(args)...)...)
}

// adm runs tgtadm command lines. Their timeout is part of the test, because Debian's tgtd hangs if
// an iSNS server sends it change notifications over two connections.
func (x *tgtd) adm(lines ...string) (out string) {
	x.t.Helper()
	for _, s := range lines {
		o, err := x.try(s)
		if err != nil {
			x.t.Fatalf("tgtadm %s: %v\n%s", s, err, o)
		}
		out += o
	}
	return out
}

// TestISNS makes tgtd register with our iSNS server and use it for access control. open-iscsi must
// discover the targets of both there, and isnsdd keeps a host registered.
func TestISNS(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "tgtd", "tgtadm", "iscsid", "iscsiadm", "isnsadm", "isnsdd")
	const host, tape, disk = "iqn.2026-11.lab.blockhouse:host1", "iqn.2026-11.lab.array:tape",
		"iqn.2026-11.lab.array:disk"
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	s := serve(t, l, br)
	s.adm("clusteradm target create disks", "clusteradm lun create db --target disks --size 16M",
		"clusteradm acl add disks "+host, "clusteradm isns enable")
	ours := strings.TrimSpace(s.adm("clusteradm target list -o name"))

	image := filepath.Join(t.TempDir(), "tape")
	if err := os.WriteFile(image, make([]byte, 16<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	array := startTgtd(t, l, br, "10.99.0.5/24")
	array.adm("--op new --mode target --tid 1 -T "+tape, "--op new --mode logicalunit --tid 1 --lun 1 -b "+image,
		"--op bind --mode target --tid 1 -I ALL",
		"--op update --mode sys --name iSNSServerIP -v "+br.IP(),
		"--op update --mode sys --name iSNSAccessControl -v On",
		"--op update --mode sys --name iSNS -v On",
		"--op new --mode target --tid 2 -T "+disk, "--op bind --mode target --tid 2 -I ALL")

	g := l.Boot(Config{Name: "host1", Links: []Link{{br, "10.99.0.11/24"}}})[0]
	g.StartInitiator(host)
	found := func() []string {
		t.Helper()
		out := strings.Split(strings.TrimSpace(g.MustRun("iscsiadm -m discovery -t isns -p "+br.IP()+" || test $? = 21")), "\n")
		slices.Sort(out)
		return out
	}
	all := []string{"10.99.0.1:3260,1 " + ours, "10.99.0.5:3260,1 " + disk, "10.99.0.5:3260,1 " + tape}
	// tgtd registers its targets after it has responded to tgtadm.
	s.c.Wait("open-iscsi finds "+strings.Join(all, "; "), 60*time.Second, func() (bool, string) {
		got := found()
		return slices.Equal(got, all), strings.Join(got, "; ")
	})
	g.Login(ours, br.IP(), 1)

	// tgtd admits only initiators that the iSNS server has reported to it.
	login := "iscsiadm -m node -T " + tape + " -p 10.99.0.5 -l"
	if out, err := g.Run(login); err == nil {
		t.Errorf("tgtd admits a host that has not registered:\n%s", out)
	}
	g.MustRun(fmt.Sprintf(`cat >/run/isnsdd.conf <<END
SourceName = %[1]s
ServerAddress = %[2]s
Security = 0
LocalRegistry = /run/isns.registry
ESIMinInterval = 10
END
cat >/run/isns.registry <<END
portal=10.99.0.11:860/tcp owner=iscsid
iscsi-name=%[1]s iscsi-node-type=initiator owner=iscsid
END
isnsdd -4 -f -d all -c /run/isnsdd.conf >/lab/isnsdd.log 2>&1 &`, host, br.IP()))
	testwait.Until(t, "tgtd admits the host", 60*time.Second, func() bool { _, err := g.Run(login); return err == nil })
	g.Disks(tape, "10.99.0.5", 1)
	g.Logout(tape, "10.99.0.5")

	// A client cannot remove another client's registration.
	out, err := g.Run("isnsadm -c /run/isnsdd.conf --deregister eid=10.99.0.5")
	if err == nil || !strings.Contains(out, "unauthorized") {
		t.Errorf("a host takes the array out: %v\n%s", err, out)
	}
	if got := found(); !slices.Equal(got, all) {
		t.Errorf("after that open-iscsi finds\n%s", strings.Join(got, "\n"))
	}

	g.Logout(ours, br.IP())

	// If the host shares a discovery domain with one of tgtd's targets, it discovers only that
	// target, and tgtd admits it only there.
	s.adm("clusteradm isns domain add night "+tape+" "+host, "clusteradm isns domain add day "+disk)
	if got := found(); !slices.Equal(got, all[2:]) {
		t.Errorf("in a domain with a tape open-iscsi finds\n%s", strings.Join(got, "\n"))
	}
	other := strings.Replace(login, tape, disk, 1)
	testwait.Until(t, "tgtd refuses the host at a target of another domain", 60*time.Second, func() bool {
		_, err := g.Run(other)
		if err == nil {
			g.Logout(disk, "10.99.0.5")
		}
		return err != nil
	})
	g.Login(tape, "10.99.0.5", 1)
	g.Logout(tape, "10.99.0.5")

	// The server sends the host entity status inquiries (ESI), and deregisters the host once it
	// stops responding.
	testwait.Until(t, "isnsdd is asked", 60*time.Second, func() bool {
		b, err := os.ReadFile(filepath.Join(l.Share, "isnsdd.log"))
		return err == nil && strings.Contains(string(b), "func=ESI")
	})
	g.MustRun("kill $(cat /run/isnsdd.pid)")
	s.c.Wait("the host is out", 90*time.Second, func() (bool, string) {
		out := s.adm("clusteradm isns clients")
		return !strings.Contains(out, host), out
	})
	testwait.Until(t, "tgtd refuses the host", 60*time.Second, func() bool {
		_, err := g.Run(login)
		if err == nil {
			g.Logout(tape, "10.99.0.5")
		}
		return err != nil
	})
	array.adm("--op delete --mode target --tid 2", "--op show --mode target")
	// tgtd notifies the iSNS server after it has responded to tgtadm.
	s.c.Wait("the target that tgtd has deleted is out, and no other", 30*time.Second, func() (bool, string) {
		got := s.adm("clusteradm isns clients")
		return !strings.Contains(got, disk) && strings.Contains(got, tape), got
	})
}
