package lab

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

// TestSharesFaults covers NFSv3 locks, a second service on the same node, an absent client, the
// expiry of the server's lease, a hung daemon, a key rotation and a full volume.
func TestSharesFaults(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	n := newNASLab(t, "15s", 2)
	n.addUser("alice --uid 1001")
	n.admin(createOffice+" --smb --nfs3", "share create old --service office --nfs 10.99.0.0/24:rw",
		"share create other --size 512M --nodes host1 --ip 10.99.0.61/24 --nfs 10.99.0.0/24:rw")
	n.check(n.servers[0].Guest, "a service without NFSv3 and SMB has one port",
		`nsenter --net=/run/blockhouse-nas/10.99.0.61/netns cat /proc/net/{tcp,udp} | fails "" grep -P ':(?!0801)\w+ 0+:0000 '`)
	n.clients[0].MustRun(mountNFS("office") + `mkdir -p /mnt/{old,other} /run/rpcbind; rpcbind; rpc.statd
mount -t nfs4 10.99.0.61:/other /mnt/other; mount -t nfs -o vers=3 ` + nasAddress + ":/old /mnt/old")
	n.clients[1].MustRun(mountNFS("office") + mountNFS("old"))
	n.check(n.clients[1], "SMB", mountSMB+"touch /mnt/smb/file; umount /mnt/smb")
	v3, v4 := n.hold(n.clients[0], "/mnt/old/locked"), n.hold(n.clients[0], "/mnt/office/locked")
	neighbor := n.hold(n.clients[0], "/mnt/other/locked")
	checkLocks := func(after string) {
		n.awaitLines(v3)
		n.awaitLines(v4)
		n.check(n.clients[1], "locks after "+after, "flock -n -E 0 /mnt/old/locked false; flock -n -E 0 /mnt/office/locked false")
		n.step("checked the locks after %s", after)
	}
	checkLocks("the start")

	n.moveWithAbsentClient(v4)
	n.awaitLines(neighbor)
	n.check(n.servers[0].Guest, "the other service keeps no mount of the volume", `fails "" grep -l nas/office /proc/*/mountinfo
test "$(dmsetup ls | wc -l)" = 1`)
	checkLocks("a move")

	n.admin("cluster rotate-keys --yes --timeout 3m")
	n.expireLease(n.servers[1])
	n.awaitOn(n.servers[0])
	checkLocks("the expiry of the lease")
	n.smb("alice", "office", "ls", "locked")

	for _, writer := range []*Cmd{v3, v4} {
		_ = writer.Signal(syscall.SIGKILL) // a writer that is left only gets an error from the full volume
	}
	n.restartWhenHungAndFull(n.servers[0])
}

// moveWithAbsentClient moves the service while a client with a lock is cut off. That client may
// delay the others only briefly, and must not get its lock back afterward.
func (n *nasLab) moveWithAbsentClient(present *Cmd) {
	absent := n.hold(n.clients[1], "/mnt/office/contested")
	cut := n.l.Net.Drop(n.clients[1].Port(0), nil)
	moved := n.servers[1].Start("clusteradm service move office host2 --timeout 4m")
	n.servers[1].MustRun("until dmesg | grep 'NFSD: starting'; do sleep 0.2; done")
	began := time.Now()
	n.clients[0].MustRun("touch /mnt/office/new")
	stall := time.Since(began)
	if stall > 20*time.Second {
		n.t.Errorf("an absent client has stalled the other one for %v", stall)
	}
	if out, err := moved.Wait(nasWait); err != nil {
		n.t.Fatalf("%v: %s", err, out)
	}
	n.awaitLines(present)
	n.check(n.clients[0], "the lock of the absent client is free", "flock -n /mnt/office/contested true")
	cut.Heal()
	if out, err := absent.Wait(nasWait); !strings.Contains(out, "input/output error") {
		n.t.Errorf("a client that reclaims too late must lose its lock: %v\n%s", err, out[max(0, len(out)-200):])
	}
	n.t.Logf("PROOF an absent client stalled the other one for %.1f s", stall.Seconds())
}

// expireLease suspends the control process and the services worker of a node, so that only the
// supervisor can silence nfsd. The other node takes the address only if nothing answers for it.
func (n *nasLab) expireLease(h *host) {
	pids := strings.Join(strings.Fields(h.MustRun(`pgrep -f '^\S*clusterd (--config|worker services)'`)), " ")
	h.MustRun("kill -STOP " + pids)
	n.awaitOn(n.servers[0])
	n.check(h.Guest, "nfsd still runs, but has no interface", `pgrep -x nfsd >/dev/null
fails "does not exist" nsenter --net=/run/blockhouse-nas/`+nasAddress+"/netns ip link show nas0")
	n.check(h.Guest, "the node cleans up", "kill -CONT "+pids+`
eventually fails "" grep -q blockhouse-nas /proc/mounts >/dev/null; fails "" pgrep -x nfsd`)
	h.online(n.c)
}

// restartWhenHungAndFull fills the volume and makes nfsd unreachable without stopping any process.
// Only a request can reveal that, and the restart must work without free space.
func (n *nasLab) restartWhenHungAndFull(h *host) {
	h.MustRun(`cd /srv/blockhouse-nas/office/shares/office; touch filler; size=0
for step in 65536 4096 256 16 4; do while fallocate -o ${size}K -l ${step}K filler 2>/dev/null; do size=$((size + step)); done; done
echo 0 >/run/blockhouse-nas/` + nasAddress + "/nfsd/threads")
	awaitOutput(n.t, n.c, "service show office", "NFS request")
	n.await("office", "has restarted", func(s api.Share) bool { return s.Usage.Free > 1<<20 })
	n.smb("alice", "office", "ls", "filler")
	n.check(n.clients[1], "free the space", "rm /mnt/office/filler; echo text >/mnt/office/again")
	n.step("restarted on a full volume")
}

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
		counts = append(counts, len(strings.Fields(closed)))
		n.check(n.servers[kills%2].Guest, "closed files are complete", fmt.Sprintf(`cd /srv/blockhouse-nas/office/shares/office
sum=$(md5sum </lab/original); printf "${sum%%-}%%s\n" %s | md5sum --quiet -c`, strings.Join(strings.Fields(closed), " ")))
	}
	if !t.Failed() {
		t.Logf("PROOF after %d kills, all %d files closed over NFS and all %d closed over SMB are complete", kills, counts[0], counts[1])
	}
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
