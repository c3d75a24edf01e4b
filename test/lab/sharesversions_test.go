package lab

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestSharesVersions restores a deleted file from a snapshot over both protocols, before and after a
// move. It then grows the volume, and removes everything as the manual describes.
func TestSharesVersions(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "curl")
	n := newNASLab(t, "20s", 1)
	n.addUser("alice --uid 1001")
	n.admin(createOffice + " --smb")
	n.clients[0].MustRun(mountNFS("office"))
	n.deleteAfterSnapshot()
	n.checkRestore()
	n.step("restored")

	n.admin("service move office host2 --timeout 4m")
	n.awaitNoDisks(n.servers[0])
	n.checkRestore()
	n.step("restored after a move")

	n.admin("snapshot remove office first --yes", "volume resize office --size 1G")
	n.await("office", "has grown and has no version", func(s api.Share) bool { return len(s.Versions) == 0 && s.Usage.Free > 768<<20 })
	n.awaitVolumes("office")
	n.check(n.servers[1].Guest, "metrics", `curl -s --unix-socket /run/blockhouse/clusterd.sock http://localhost/metrics |
grep -x 'blockhouse_share_clients{protocol="nfs",share="office"} 1'`)

	n.admin("service snapshot office second")
	n.awaitVersions(1)
	n.admin("share remove office --yes", "service stop office --timeout 4m", "service remove office --yes")
	n.awaitVolumes("office")
	n.admin("volume delete office --yes")
}

// TestSharesVersionFaults covers a previous version that cannot be mounted, and one whose disk is lost
// while a client reads it.
func TestSharesVersionFaults(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	n := newNASLab(t, "20s", 1)
	client, server := n.clients[0], n.servers[0]
	n.admin(createOffice)
	client.MustRun(mountNFS("office") + "head -c 1M /dev/urandom >/mnt/office/file")
	server.MustRun("mv /usr/sbin/losetup /root/")
	n.admin("snapshot create office first")
	awaitOutput(t, n.c, "share show office", "losetup")
	server.MustRun("mv /root/losetup /usr/sbin/")
	old := "/mnt/.snapshots/office/" + n.awaitVersions(1)[0] + "/file"
	client.MustRun(mountNFS(".snapshots/office") + "stat " + old)

	writer := n.hold(client, "/mnt/office/locked")
	server.MustRun("echo offline >/sys/block/sdb/device/state")
	reader := client.Start("cat " + old + " >/dev/null")
	if out, err := reader.Wait(3 * time.Second); !errors.Is(err, ErrTimeout) {
		t.Fatalf("the read must wait for the lost disk: %v: %s", err, out)
	}
	awaitOutput(t, n.c, "share show office", "no path")
	n.step("a version hangs")
	n.admin("service move office host2 --timeout 2m")
	n.awaitLines(writer)
	n.step("the service has moved")
	n.awaitVersions(1)
	n.awaitNoDisks(server)
}

func (n *nasLab) awaitVersions(count int) []string {
	return n.await("office", "has its versions", func(s api.Share) bool { return len(s.Versions) == count }).Versions
}

func (n *nasLab) awaitNoDisks(h *host) {
	n.check(h.Guest, "the node releases its disks", `none() { test "$(dmsetup ls; losetup)" = "No devices found"; }
eventually none`)
}

func (n *nasLab) deleteAfterSnapshot() {
	n.clients[0].MustRun("mkdir /mnt/office/dir; echo precious >/mnt/office/dir/file")
	n.admin("snapshot create office first") // the file is still only in the log of XFS
	n.clients[0].MustRun("rm /mnt/office/dir/file")
}

// checkRestore reads the file of deleteAfterSnapshot over both protocols.
func (n *nasLab) checkRestore() {
	label := n.awaitVersions(1)[0]
	token := "@GMT-" + strings.NewReplacer("-", ".", "_", "-").Replace(label)
	n.smb("alice", "office", "allinfo dir", token)
	n.smb("alice", "office", "get "+token+"/dir/file -", "precious")
	n.smb("alice", "office", "get dir/file -", "NT_STATUS_OBJECT_NAME_NOT_FOUND")
	n.check(n.clients[0], "restore over NFS", mountNFS(".snapshots/office")+"old=/mnt/.snapshots/office/"+label+`
ls /mnt/.snapshots/office | grep `+label+`; grep -x precious $old/dir/file; fails Read-only touch $old/new
umount -R /mnt/.snapshots/office`)
}

func (n *nasLab) awaitVolumes(want string) {
	n.c.Wait("the only volume is "+want, nasWait, func() (bool, string) {
		time.Sleep(time.Second)
		out := strings.TrimSpace(mustAdminister(n.t, n.c, "volume list -o name"))
		return out == want, out
	})
}
