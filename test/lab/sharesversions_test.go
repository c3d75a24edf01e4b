package lab

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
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
	n.check(n.servers[0].Guest, "the old node releases the snapshot", `none() { test "$(dmsetup ls; losetup)" = "No devices found"; }
eventually none`)
	n.checkRestore()
	n.step("restored after a move")

	n.admin("snapshot remove office first --yes", "volume resize office --size 1G")
	n.await("office", "has grown and has no version", func(s api.Share) bool { return len(s.Versions) == 0 && s.Usage.Free > 768<<20 })
	n.awaitVolumes("office")
	n.check(n.servers[1].Guest, "metrics", `curl -s --unix-socket /run/blockhouse/clusterd.sock http://localhost/metrics |
grep -x 'blockhouse_share_clients{protocol="nfs",share="office"} 1'`)

	n.admin("service snapshot office second")
	n.await("office", "has a version", func(s api.Share) bool { return len(s.Versions) == 1 })
	n.admin("share remove office --yes", "service stop office --timeout 4m", "service remove office --yes")
	n.awaitVolumes("office")
	n.admin("volume delete office --yes")
}

func (n *nasLab) deleteAfterSnapshot() {
	n.clients[0].MustRun("mkdir /mnt/office/dir; echo precious >/mnt/office/dir/file")
	n.admin("snapshot create office first") // the file is still only in the log of XFS
	n.clients[0].MustRun("rm /mnt/office/dir/file")
}

// checkRestore reads the file of deleteAfterSnapshot over both protocols.
func (n *nasLab) checkRestore() {
	label := n.await("office", "has a version", func(s api.Share) bool { return len(s.Versions) == 1 }).Versions[0]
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
