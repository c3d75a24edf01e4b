package lab

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// TestNodeSecret checks how open-iscsi behaves when its node gets a new secret
// (docs/manual/hosts.md). A broken session is retried indefinitely with the old secret, regardless
// of the current records. Logging out and in again picks up the new secret.
func TestNodeSecret(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Soak) // TestScenario2Tutorial has the logins of open-iscsi
	testproc.Need(t, "iscsid", "iscsiadm")
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	s := serve(t, l, br)
	s.adm("clusteradm target create disks", "clusteradm lun create v1 --target disks --size 16M",
		"tgtadm --lld iscsi --op bind --mode target --tid 1 -I ALL", "clusteradm node chap on "+s.Name)
	iqn := strings.TrimSpace(s.adm("clusteradm target list -o name"))
	g := l.Boot(Config{Name: "host1", Links: []Link{{br, "10.99.0.11/24"}}})[0]
	// The records are stored in the shared directory, where clusteradm on the test machine can
	// write them.
	dir := filepath.Join(l.Share, "iscsi")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	write := func() { s.adm("clusteradm node secret --write --iscsi-dir " + dir) }
	g.MustRun("cp /etc/iscsi/iscsid.conf /lab/iscsi/; rm -rf /etc/iscsi; ln -s /lab/iscsi /etc/iscsi")
	g.StartInitiator("iqn.2026-11.io.blockhouse:node." + s.Name)
	g.Discover(br.IP())
	login := "iscsiadm -m node -T " + iqn + " -l"
	if out, err := g.Run(login); err == nil || !strings.Contains(out+err.Error(), "exit code 24") {
		t.Fatalf("login without the secret: %v\n%s", err, out)
	}
	write()
	g.Login(iqn, br.IP(), 1)

	// Generate a new secret, as each admission does. This also closes the session.
	s.adm("clusteradm node chap off "+s.Name, "clusteradm node chap on "+s.Name)
	write()
	rejected := func() int {
		return strings.Count(g.MustRun("cat /run/iscsid.log"), "login rejected: Initiator failed authentication with target")
	}
	first := rejected()
	testwait.Until(t, "the old secret is tried again", 60*time.Second, func() bool { return rejected() > first })
	if out := g.MustRun("cat /sys/class/iscsi_session/session*/state"); strings.TrimSpace(out) != "FAILED" {
		t.Errorf("the session is %s", out)
	}
	g.Logout(iqn, br.IP())
	g.Login(iqn, br.IP(), 1)
	g.Logout(iqn, br.IP())
}
