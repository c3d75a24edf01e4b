package lab

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestSharesFaults covers NFSv3 locks, a second service on the same node, a routed client, an absent
// client, the expiry of the server's lease, a hung daemon, a key rotation and a full volume.
func TestSharesFaults(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	n := newNASLab(t, "15s", 2)
	n.addUser("alice --uid 1001")
	n.admin(createOffice+" --smb --nfs3 --comment Büro[1]", "share create old --service office --nfs 10.99.0.0/24:rw",
		"share create other --size 512M --nodes host1 --ip 10.99.0.61/24 --interface eth0 --gateway 10.99.0.101 --nfs 10.98.0.1:rw")
	n.check(n.servers[0].Guest, "a service without NFSv3 and SMB has one port",
		`nsenter --net=/run/blockhouse-nas/10.99.0.61/netns cat /proc/net/{tcp,udp} | fails "" grep -P ':(?!0801)\w+ 0+:0000 '`)
	n.clients[0].MustRun(mountNFS("office") + `mkdir -p /mnt/{old,other} /run/rpcbind; rpcbind; rpc.statd
ip addr add 10.98.0.1/32 dev lo; ip route add 10.99.0.61 dev eth0 src 10.98.0.1 # this client is its own router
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
	// The first request starts Samba's RPC servers, which can take a guest longer than smbclient waits.
	n.c.Wait("Samba lists the shares", nasWait, func() (bool, string) {
		out, err := n.onHub("smbclient", "-s", "/dev/null", "-L", nasAddress, "-U", "alice%"+sharePassword)
		return strings.Contains(string(out), "Büro[1]"), fmt.Sprintf("%v\n%s", err, out)
	})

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
	smb := n.servers[1].Start("until pgrep -x smbd >/dev/null; do sleep 0.5; done; cat /run/blockhouse-nas/" + nasAddress + "/nfsd/v4_end_grace")
	n.clients[0].MustRun("touch /mnt/office/new")
	stall := time.Since(began)
	if stall > 20*time.Second {
		n.t.Errorf("an absent client has stalled the other one for %v", stall)
	}
	if out, err := moved.Wait(nasWait); err != nil {
		n.t.Fatalf("%v: %s", err, out)
	}
	if ended, err := smb.Wait(nasWait); ended != "Y\n" {
		n.t.Errorf("smbd has started while NFS clients could still reclaim their locks: %q, %v", ended, err)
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
	h.MustRun(fill("/srv/blockhouse-nas/office/filler") + "echo 0 >/run/blockhouse-nas/" + nasAddress + "/nfsd/threads")
	awaitOutput(n.t, n.c, "service show office", "NFS request")
	n.awaitOn(h)
	n.smb("alice", "office", "ls", "locked")
	h.MustRun("rm /srv/blockhouse-nas/office/filler")
	n.check(n.clients[1], "use the free space", "eventually dd if=/dev/zero of=/mnt/office/again count=1 conv=fsync")
	n.step("restarted on a full volume")
}

// TestSharesSlowReclaim moves a service whose client needs about 15 s to reclaim its locks. The
// grace period must be extended for it.
func TestSharesSlowReclaim(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	n := newNASLab(t, "15s", 1)
	n.admin(createOffice)
	client := n.clients[0]
	client.MustRun(mountNFS("office"))
	holder := client.Start(`for i in {1..30}; do exec {fd}>/mnt/office/$i; flock $fd; files+=($fd); done
while [ ! -e /lab/moved ]; do echo waiting; sleep 0.5; done
for fd in "${files[@]}"; do echo text | dd conv=fsync status=none >&$fd; done`)
	n.awaitLines(holder)
	client.MustRun("modprobe sch_netem; tc qdisc add dev eth0 root netem delay 210ms")
	n.admin("service move office host2 --timeout 4m")
	client.MustRun("touch /mnt/office/new; tc qdisc del dev eth0 root; touch /lab/moved")
	n.step("%s", n.servers[1].MustRun("dmesg | grep NFSD"))
	if out, err := holder.Wait(nasWait); err != nil {
		t.Errorf("the client has lost a lock: %v\n%s", err, strings.ReplaceAll(out, "waiting\n", ""))
	}
}

// TestSharesDegraded covers a full share, a server-side copy before a crash, a node without Samba, and
// a failure while the service is frozen.
func TestSharesDegraded(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	n := newNASLab(t, "20s", 1)
	n.useInstantFencing()
	n.addUser("alice --uid 1001")
	n.admin(createOffice + " --smb")
	n.servers[0].MustRun(fill("/srv/blockhouse-nas/office/shares/office/filler"))
	awaitOutput(t, n.c, "service show office", "almost full")
	n.clients[0].MustRun(mountNFS("office") + "rm /mnt/office/filler; head -c 3000001 /dev/urandom >/lab/large")
	n.await("office", "has free space", func(s api.Share) bool { return s.Usage.Free > 100<<20 })
	writer := n.hold(n.clients[0], "/mnt/office/locked")
	n.admin("service move office host2 --timeout 4m")
	n.awaitLines(writer)
	n.step("a client that mounted a full share has kept its lock")

	n.smb("alice", "office", "put large; scopy large copy", "putting")
	n.servers[0].MustRun("mv /usr/sbin/smbd /root/")
	n.kill(n.servers[1])
	awaitOutput(t, n.c, "share show office", "apt install samba")
	n.awaitLines(writer)
	n.check(n.clients[0], "a server-side copy is durable", "cmp /lab/large /mnt/office/copy")
	n.servers[0].MustRun("mv /root/smbd /usr/sbin/")
	n.awaitOn(n.servers[0])
	n.smb("alice", "office", "ls", "copy")

	if out, _ := administer(t, n.c, "service edit office --set fs:options=noatime"); !strings.Contains(out, "must include") {
		t.Errorf("an edit must not drop the required mount options: %s", out)
	}
	n.admin("service freeze office")
	n.servers[0].MustRun("echo 0 >/run/blockhouse-nas/" + nasAddress + "/nfsd/threads")
	awaitOutput(t, n.c, "share list", string(api.ShareUnhealthy))
}

// TestSharesPartition cuts the server off from the cluster while smbd waits for a write. The node must
// release its disks and rejoin without an operator.
func TestSharesPartition(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	n := newNASLab(t, "15s", 1)
	client, server := n.clients[0], n.servers[0]
	n.addUser("alice")
	n.admin(createOffice+" --smb", "snapshot create office first")
	n.awaitVersions(1)
	client.MustRun(mountNFS("office") + mountSMB)
	writer := n.hold(client, "/mnt/office/locked")
	server.MustRun("ip route add blackhole 10.99.0.1")
	client.Start("echo text >/mnt/smb/file")
	n.check(server.Guest, "smbd waits for the disk", "eventually pgrep --runstates D smbd")
	n.awaitOn(n.servers[1])
	n.awaitLines(writer)
	n.checkRecords(client, writer, "/mnt/office/locked")
	n.step("the service has moved")
	server.MustRun("ip route del blackhole 10.99.0.1")
	n.awaitNoDisks(server)
	server.online(n.c)
	n.admin("service move office host1 --timeout 4m")
	n.awaitLines(writer)
}
