package lab

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestSharesReboot serves a replicated share from machines with systemd and the installed package.
// A client with a lock must see no error from a restart of clusterd, from a reboot of the server, or
// from the loss of a server that is also the volume's primary.
func TestSharesReboot(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "mkfs.xfs", "rpc.nfsd", "smbd", "smbclient", "setfacl")
	s := newCluster(t, 3)
	n := &nasLab{t: t, l: s.lab, began: time.Now()}
	n.l.Build("./test/lab/cmd/labnfs")
	client := n.l.Boot(Config{Name: "client", Modules: nasClientModules, Nice: -5, Lifetime: time.Hour,
		Links: []Link{{s.storage, "192.0.2.101/24"}}})[0]
	t.Log(s.nodes[0].MustRun(`clusteradm share create office --size 512M --ip 192.0.2.60/24 --nfs 192.0.2.0/24:rw --smb
echo correct-horse | clusteradm share user create alice --uid 1001`))
	client.MustRun("mkdir -p /mnt/office; mount -t nfs 192.0.2.60:/office /mnt/office")
	writer := n.hold(client, "/mnt/office/locked")
	s.nodes[0].MustRun("clusteradm snapshot create office first")
	versions := 1
	awaitShare := func(g *Guest, oldNode string) api.Share {
		return await(s, g, "share show office", func(sh api.Share) string {
			if sh.State != api.ShareOnline || sh.Node == oldNode || len(sh.Versions) != versions {
				return cluster.JSON(sh)
			}
			return ""
		})
	}
	server, other := s.named(awaitShare(s.nodes[0], "").Node)
	t.Log(server.MustRun("systemctl restart clusterd; clusteradm share edit office --comment 'Büro [1]'; clusteradm share list"))
	n.awaitLines(writer)

	n.step("rebooting %s", server.Name())
	s.reboot(server)
	awaitShare(other, server.Name())
	n.awaitLines(writer)
	n.step("the client still writes")
	if out := other.MustRun("clusteradm fence history"); !strings.Contains(out, "stopped in order") {
		t.Errorf("the reboot is not a planned stop:\n%s", out)
	}
	out, err := n.onHub("smbclient", "-s", "/dev/null", "-t", "120", "//192.0.2.60/office", "-U", "alice%correct-horse", "-c", "ls")
	if !strings.Contains(string(out), "locked") {
		t.Errorf("the files over SMB: %v\n%s", err, out)
	}

	s.awaitHealth()
	volume := await(s, other, "volume show office", func(api.Volume) string { return "" })
	server, other = s.named(volume.Primary)
	other.MustRun("clusteradm service move office " + server.Name() + " --timeout 5m")
	n.awaitLines(writer)
	n.step("killing %s", server.Name())
	if err := server.Kill(); err != nil {
		t.Fatal(err)
	}
	n.awaitLines(writer)
	n.step("the client writes again")
	lost := server
	server, _ = s.named(awaitShare(other, lost.Name()).Node)
	n.checkRecords(server, writer, "/srv/blockhouse-nas/office/shares/office/locked")

	server.MustRun("clusteradm snapshot create office second --timeout 2m")
	versions++
	awaitShare(server, lost.Name())
	s.powerOn(lost)
	s.awaitHealth() // this includes the version that was created with one replica down
}
