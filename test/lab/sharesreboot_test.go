package lab

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestSharesReboot serves a replicated share from machines with systemd and the installed package.
// A client with a lock must see no error from a restart of clusterd, from a reboot of the server, or
// from the loss of a server that is also the volume's primary.
func TestSharesReboot(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "mkfs.xfs", "rpc.nfsd", "smbd", "smbclient", "setfacl")
	m := newMachines(t, 3)
	n := &nasLab{t: t, l: m.lab, began: time.Now()}
	n.l.Build("./test/lab/cmd/labnfs")
	client := n.l.Boot(Config{Name: "client", Modules: nasClientModules, Nice: -5, Lifetime: time.Hour,
		Links: []Link{{m.all[0].cfg.Links[0].Bridge, "192.0.2.101/24"}}})[0]
	t.Log(m.all[0].MustRun(`clusteradm share create office --size 512M --ip 192.0.2.60/24 --nfs 192.0.2.0/24:rw --smb
echo correct-horse | clusteradm share user create alice --uid 1001`))
	client.MustRun("mkdir -p /mnt/office; mount -t nfs 192.0.2.60:/office /mnt/office")
	writer := n.hold(client, "/mnt/office/locked")
	m.all[0].MustRun("clusteradm snapshot create office first")
	versions := 1
	awaitShare := func(g *Guest, oldNode string) api.Share {
		return await(m, g, "share show office", func(s api.Share) string {
			if s.State != api.ShareOnline || s.Node == oldNode || len(s.Versions) != versions {
				return cluster.JSON(s)
			}
			return ""
		})
	}
	server, other := m.named(awaitShare(m.all[0], "").Node)
	t.Log(server.MustRun("systemctl restart clusterd; clusteradm share edit office --comment 'Büro [1]'; clusteradm share list"))
	n.awaitLines(writer)

	n.step("rebooting %s", server.Name())
	m.reboot(server)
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

	m.awaitHealth()
	volume := await(m, other, "volume show office", func(api.Volume) string { return "" })
	server, other = m.named(volume.Primary)
	other.MustRun("clusteradm service move office " + server.Name() + " --timeout 5m")
	n.awaitLines(writer)
	n.step("killing %s", server.Name())
	if err := server.Kill(); err != nil {
		t.Fatal(err)
	}
	n.awaitLines(writer)
	n.step("the client writes again")
	lost := server
	server, _ = m.named(awaitShare(other, lost.Name()).Node)
	n.checkRecords(server, writer, "/srv/blockhouse-nas/office/shares/office/locked")

	server.MustRun("clusteradm snapshot create office second --timeout 2m")
	versions++
	awaitShare(server, lost.Name())
	m.powerOn(lost)
	m.awaitHealth() // this includes the version that was created with one replica down
}
