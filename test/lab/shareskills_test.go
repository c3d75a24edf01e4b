package lab

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// copyLoop copies a file to the directory $dir until /lab/enough exists, and prints the name of each
// copy that was closed without an error.
const copyLoop = `for ((i = 0; ; i++)); do
	test ! -e /lab/enough || exit 0
	if dd if=/lab/original of=/mnt/$dir/$dir-$i bs=64K 2>/dev/null; then echo $dir-$i; else test $dir = smb; sleep 1; fi
	sleep 0.1
done`

// TestSharesKills kills the server N times while a kernel copies files over both protocols. An SMB
// copy may fail, but an NFS copy must not, and every file that was closed must be complete.
func TestSharesKills(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	kills := testproc.Count(t, 2)
	n := newNASLab(t, "8s", 1)
	n.useInstantFencing()
	n.addUser("alice")
	n.admin(strings.Replace(createOffice, "512M", "8G", 1) + " --smb")
	client := n.clients[0]
	client.MustRun(mountNFS("office") + mountSMB + "head -c 300K /dev/urandom >/lab/original")
	copies := []*Cmd{client.Start("dir=office\n" + copyLoop), client.Start("dir=smb\n" + copyLoop)}
	for i := 0; ; i++ {
		h := n.servers[i%2]
		n.awaitOn(h)
		n.awaitLines(copies[0])
		n.awaitLines(copies[1])
		if n.step("both copies run after %d kills", i); i == kills {
			break
		}
		n.kill(h)
		n.await("office", "has moved", func(s api.Share) bool { return s.Node != h.Name() })
		n.revive(h)
	}
	client.MustRun("touch /lab/enough")
	var counts []int
	for _, c := range copies {
		closed, err := c.Wait(nasWait)
		if err != nil {
			t.Fatal(err)
		}
		client.MustRun("sync -f /mnt/office") // see TestSharesUncommittedWrite
		counts = append(counts, len(strings.Fields(closed)))
		n.check(n.servers[kills%2].Guest, "closed files are complete", fmt.Sprintf(`cd /srv/blockhouse-nas/office/shares/office
sum=$(md5sum </lab/original); printf "${sum%%-}%%s\n" %s | md5sum --quiet -c`, strings.Join(strings.Fields(closed), " ")))
	}
	if !t.Failed() {
		t.Logf("PROOF after %d kills, all %d files closed over NFS and all %d closed over SMB are complete", kills, counts[0], counts[1])
	}
}

// TestSharesUncommittedWrite kills the server during a close, between two unstable writes. The new
// write verifier must make the client send the first write again. Linux does that in its background
// writeback, after close has returned.
func TestSharesUncommittedWrite(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	n := newNASLab(t, "15s", 1)
	n.useInstantFencing()
	n.admin(createOffice)
	const file = officeShares + "/office/copy"
	client := n.clients[0]
	client.MustRun(mountNFS("office") + `head -c 1M /dev/urandom >/lab/original
modprobe sch_netem; tc qdisc add dev eth0 root netem rate 1mbit`)
	copying := client.Start("dd if=/lab/original of=/mnt/office/copy bs=64K")
	n.servers[0].MustRun("until test -s " + file + "; do sleep 0.2; done; sleep 0.5")
	n.kill(n.servers[0])
	client.MustRun("tc qdisc del dev eth0 root")
	if out, err := copying.Wait(nasWait); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	n.step("after close: %s%s", client.MustRun("grep Dirty /proc/meminfo"), n.servers[1].MustRun("cmp /lab/original "+file+" || true"))
	n.check(n.servers[1].Guest, "the client repeats the write without a sync", "eventually cmp -s /lab/original "+file)
	n.step("the file is complete")
}
