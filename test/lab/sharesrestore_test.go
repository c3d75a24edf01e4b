package lab

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestSharesRestore rolls a share back, switches its service to a clone, and serves the old volume from
// a new service, as the manual describes.
func TestSharesRestore(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	n := newNASLab(t, "20s", 1)
	client := n.clients[0]
	n.admin(createOffice)
	const overwrite = "dd if=/dev/urandom of=/mnt/office/data bs=1M count=24 conv=notrunc,fsync\n"
	client.MustRun(mountNFS("office") + overwrite + "md5sum /mnt/office/data >/tmp/sum")
	writer := n.hold(client, "/mnt/office/locked")
	n.admin("snapshot create office good")
	n.awaitVersions(1)
	n.admin("snapshot quota office 16M --force") // only its view now keeps the snapshot
	client.MustRun(overwrite)
	n.admin("service stop office --timeout 4m")
	n.awaitNoDisks(n.servers[0])
	client.MustRun("sleep 10") // the time in which the view and then the snapshot would be deleted
	if out, err := administer(t, n.c, "snapshot rollback office good --yes"); err != nil || !strings.Contains(out, "these shares: office") {
		t.Fatalf("the rollback must succeed and name the shares: %v\n%s", err, out)
	}
	n.admin("service start office --timeout 4m")
	n.remountAfterRestore(writer)
	n.step("rolled back")

	writer = n.hold(client, "/mnt/office/locked")
	n.admin("snapshot clone office good copy")
	n.servers[1].MustRun("clusteradm disk attach copy --mount /mnt/copy; test -s /mnt/copy/shares/office/data")
	if out, _ := administer(t, n.c, "service edit office --set fs:volume=copy"); !strings.Contains(out, "is attached to host2") {
		t.Fatalf("a volume that is in use must be refused: %s", out)
	}
	n.awaitLines(writer)
	n.servers[1].MustRun("clusteradm disk detach copy")
	n.admin("service edit office --set fs:volume=copy --timeout 4m")
	n.remountAfterRestore(writer)
	n.step("switched to a clone")

	n.admin("share remove office --yes",
		"share create office --service second --volume office --nodes host1 --ip 10.99.0.61/24 --nfs 10.99.0.0/24:rw")
	n.check(client, "a new service has the files", "umount -lc /mnt/office; mount -t nfs4 10.99.0.61:/office /mnt/office; md5sum -c /tmp/sum")
}

// remountAfterRestore checks that a writer gets an error, because its file has changed under its lock.
func (n *nasLab) remountAfterRestore(writer *Cmd) {
	if out, _ := writer.Wait(nasWait); !strings.Contains(out, "input/output error") {
		n.t.Fatalf("the writer must lose its lock: %s", out[max(0, len(out)-200):])
	}
	n.check(n.clients[0], "the data is restored", "fails Stale touch /mnt/office/new; umount /mnt/office\n"+
		mountNFS("office")+"md5sum -c /tmp/sum")
}
