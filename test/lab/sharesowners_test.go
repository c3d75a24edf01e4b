package lab

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestSharesOwners serves a volume after its users were created again in the other order, as on a new
// cluster. It does that with the volume's record, and without one, as release 0.3.0 left the volume.
func TestSharesOwners(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "iscsid", "multipathd", "udevadm", "mkfs.xfs", "smbd", "smbclient", "setfacl")
	n := &nasLab{t: t, l: New(t)}
	br := n.l.Bridge("10.99.0.254/24")
	n.c = cluster.New(t, 1, n.l.apart(br, 1), slow("20s")).Up()
	n.servers = n.l.hosts(t, n.c, br, 1, 1, Config{Modules: nasServerModules, MemMB: 1024, Nice: -5, Timeout: nasWait,
		Lifetime: 5 * nasWait})
	server := n.servers[0]
	prepareNASServer(server)
	t.Cleanup(n.logServers)
	if err := os.WriteFile(filepath.Join(n.l.Share, "password"), []byte(sharePassword), 0o600); err != nil {
		t.Fatal(err)
	}
	const flags = " --nodes host1 --ip " + nasAddress + "/24 --smb"
	const createOnVolume = "share create office --volume office" + flags
	refused := func(command, want string) string {
		t.Helper()
		out, err := server.Run("clusteradm " + command + " 2>&1")
		if err == nil || !strings.Contains(out, want) {
			t.Fatalf("clusteradm %s must fail with %q: %v\n%s", command, want, err, out)
		}
		return out
	}
	removeService := func() {
		n.admin("service stop office --timeout 4m", "share remove office --yes", "service remove office --yes")
	}
	checkPrivate := func() {
		t.Helper()
		n.smb("boss", "office", "get salaries -", sharePassword)
		n.smb("intern", "office", "get salaries -", "NT_STATUS_ACCESS_DENIED")
	}
	n.addUser("boss")
	n.addUser("intern")
	n.admin("share create office --size 512M --allow boss:rw,intern:rw" + flags)
	n.smb("boss", "office", "put password salaries", "putting file")
	server.MustRun("chmod 600 " + officeShares + "/office/salaries")

	removeService()
	n.admin("share user remove boss --yes", "share user remove intern --yes")
	n.addUser("intern --uid 20000")
	n.addUser("boss --uid 20001")
	refused(createOnVolume, "share user intern would get the files of boss (ID 20000)")
	n.admin("share user remove boss --yes", "share user remove intern --yes", createOnVolume, createOnVolume)
	for _, user := range []string{"boss", "intern"} {
		n.admin("share user edit " + user + " --password-file " + n.l.Share + "/password")
	}
	checkPrivate()
	if out := server.MustRun("clusteradm share list -o wide"); !strings.Contains(out, "boss:rw,intern:rw") {
		t.Errorf("the share has lost its allow list: %s", out)
	}

	// A service that has shares also checks the owners, whenever it starts.
	n.admin("service stop office --timeout 4m", "share edit office --allow intern:rw", "share user remove boss --yes")
	n.addUser("visitor --uid 20000")
	n.admin("service start office --timeout 4m")
	refused("share edit office --allow everyone", "no share is served: share user visitor would get the files of boss")
	n.smb("visitor", "office", "get salaries -", "NT_STATUS_")
	n.admin("share user remove visitor --yes")
	n.addUser("boss --uid 20000")
	checkPrivate()

	server.MustRun("rm " + officeShares + "/../state/owners.json")
	removeService()
	out := refused(createOnVolume, "share user boss would get the files with ID 20000, whose owner is not recorded")
	n.admin(regexp.MustCompile(`service edit office --set \S+=\w+`).FindString(out)+" --timeout 4m", createOnVolume)
	checkPrivate()
}
