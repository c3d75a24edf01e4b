package lab

import (
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestShares serves NFS and SMB to two kernels. It changes shares under a client that holds a lock,
// moves the service, and then kills the new server, so that the service moves back.
func TestShares(t *testing.T) {
	t.Parallel()
	n := newNASLab(t, "15s", 2)
	n.useInstantFencing()
	n.checkRefusedCreation()
	n.admin("share group create staff --gid 3000")
	n.addUser("alice --uid 1001 --groups staff")
	n.admin(createOffice+" --smb", createOffice+" --smb") // repeating the command changes nothing
	n.step("the share is online")
	n.clients[0].MustRun(mountNFS("office"))
	writer := n.hold(n.clients[0], "/mnt/office/locked")
	before := n.inspect("office", "locked")

	n.addUser("bob --uid 1002 --quota 1M")
	n.admin("share create small --service office --nfs 10.99.0.0/24:rw --smb --guest ro --quota 2M",
		"share create private --service office --nfs 10.99.0.0/24:rw --smb --allow @staff:rw")
	n.clients[1].MustRun(mountNFS("office") + mountNFS("small") + mountNFS("private") + "head -c 3M /dev/urandom >/lab/large")
	n.checkBothProtocols()
	if now := n.inspect("office", "locked"); now != before {
		t.Errorf("changes of shares have restarted nfsd: %+v, then %+v", before, now)
	}
	n.checkRules()
	n.step("both protocols work")

	before = n.inspect("office", "locked") // a failed write also changes the verifier
	n.admin("service move office host2 --timeout 4m")
	n.step("the service has moved")
	n.deleteAfterSnapshot()
	n.checkFailover(n.servers[1], writer, before)
	n.check(n.servers[0].Guest, "nothing is left on the old node", `fails "" pgrep 'nfsd$|smbd|mountd|nfsdcld'
fails "" grep blockhouse-nas /proc/mounts; test -z "$(ls /run/blockhouse-nas)"`)

	n.check(n.clients[1], "close files before the crash", "echo nfs >/mnt/office/last-nfs")
	n.smb("alice", "office", "put large last-smb", "putting")
	before = n.inspect("office", "locked")
	n.kill(n.servers[1])
	n.step("host2 is killed")
	n.checkFailover(n.servers[0], writer, before)
	n.check(n.clients[1], "closed files are complete", "grep -x nfs /mnt/office/last-nfs; cmp /lab/large /mnt/office/last-smb")
	n.checkRestore()
	n.checkRevocation()
	n.awaitLines(writer)
	n.step("done")
}

// checkRefusedCreation checks that a missing package and a used address are found before anything
// is created.
func (n *nasLab) checkRefusedCreation() {
	n.servers[1].MustRun("mv /usr/sbin/smbd /root/")
	out, err := administer(n.t, n.c, strings.Replace(createOffice, nasAddress, "10.99.0.101", 1)+" --smb")
	if err == nil || !strings.Contains(out, "host2 is missing samba") || !strings.Contains(out, "on host1: 10.99.0.101") {
		n.t.Errorf("creation without Samba and with a client's address: %v\n%s", err, out)
	}
	if out := mustAdminister(n.t, n.c, "volume list -o name"); strings.Contains(out, "office") {
		n.t.Errorf("the refused creation has left a volume: %s", out)
	}
	n.servers[1].MustRun("mv /root/smbd /usr/sbin/")
}

func (n *nasLab) checkBothProtocols() {
	n.check(n.clients[1], "write over NFS", `cd /mnt/office
as 1001 sh -c 'echo hello >report; chmod 600 report; setfattr -n user.color -v blue report'`)
	n.check(n.servers[0].Guest, "set an ACL", "setfacl -m u:1003:r /srv/blockhouse-nas/office/shares/office/report")
	n.check(n.clients[1], "the kernel's SMB client", mountSMB+`grep -x hello /mnt/smb/report
echo reply >/mnt/smb/reply; grep -x reply /mnt/office/reply; test "$(stat -c %u /mnt/office/reply)" = 1001`)
	out, err := n.onHub("smbcacls", "-s", "/dev/null", "//"+nasAddress+"/office", "report", "--numeric",
		"-U", "alice%"+sharePassword)
	if !strings.Contains(string(out), "-3002\nGROUP") { // Samba's RID is twice the user ID plus 1000
		n.t.Errorf("alice must own the file over SMB: %v\n%s", err, out)
	}
	if !n.t.Failed() {
		n.await("office", "lists its clients", func(s api.Share) bool {
			return slices.Contains(s.Clients, api.ShareClient{Protocol: "nfs", Address: "10.99.0.101"}) &&
				slices.Contains(s.Clients, api.ShareClient{Protocol: "smb", Address: "10.99.0.102", User: "alice"})
		})
	}
	n.check(n.clients[1], "unmount", "umount /mnt/smb")
}

// checkRules checks the lock, permissions, guests and quotas.
func (n *nasLab) checkRules() {
	n.check(n.clients[1], "the lock is held", "flock -n -E 0 /mnt/office/locked false")
	n.check(n.clients[1], "ACLs and attributes", `cd /mnt/office; as 1003 grep -x hello report; fails denied as 1002 cat report
as 1001 getfattr -n user.color report | grep blue
fails denied setpriv --reuid 1002 --regid 100 --groups 3000 ls /mnt/private; as 1001 touch /mnt/private/file`)
	n.check(n.clients[1], "quotas", `fails "No space" dd if=/lab/large of=/mnt/small/f bs=1M conv=fsync
fails quota as 1002 dd if=/dev/zero of=/mnt/office/f bs=1M count=2 conv=fsync; rm /mnt/{small,office}/f`)
	n.smb("alice", "office", "get report -", "hello")
	n.smb("alice", "private", "put password file", "putting")
	n.smb("bob", "private", "ls", "NT_STATUS_ACCESS_DENIED")
	n.smb("", "office", "ls", "NT_STATUS_ACCESS_DENIED")
	n.smb("", "small", "ls", "blocks available")
	n.smb("", "small", "put password", "NT_STATUS_ACCESS_DENIED")
	n.smb("alice", "small", "put large; rm large", "NT_STATUS_DISK_FULL")
	n.smb("bob", "office", "put large; rm large", "NT_STATUS_DISK_FULL")
}

// checkFailover checks a new server. Only its write verifier may differ from that of the previous
// one, and it must, so that clients repeat their uncommitted writes.
func (n *nasLab) checkFailover(to *host, writer *Cmd, before nfsView) {
	n.awaitOn(to)
	n.awaitLines(writer)
	n.step("the client writes to %s", to.Name())
	n.checkRecords(n.clients[1], writer, "/mnt/office/locked")
	n.step("the grace period is over: %s", to.MustRun("dmesg | grep NFSD | tail -n 2"))
	const noGrace = "NFS error 10033"
	now := n.inspect("office", "locked")
	if now.Verifier == before.Verifier || now != (nfsView{before.Owner, before.Scope, before.Handle, now.Verifier, noGrace}) {
		n.t.Errorf("before the failover: %+v\nafter it: %+v", before, now)
	}
	n.checkRules()
}

// checkRevocation checks that changes also reach the clients that are connected.
func (n *nasLab) checkRevocation() {
	n.check(n.clients[1], "write as a member", "as 1001 touch /mnt/private/before")
	n.admin("share user edit alice --groups none")
	n.check(n.clients[1], "leaving a group applies to NFS", "fails denied as 1001 touch /mnt/private/after")
	n.admin("share user edit alice --groups staff")
	n.check(n.clients[1], "connect", strings.Replace(mountSMB, "/office", "/small", 1)+"touch /mnt/smb/a")
	n.admin("share edit small --allow bob:rw --guest none --nfs 10.99.0.0/24:rw,10.99.0.102:ro", "share remove private --yes")
	n.check(n.clients[1], "rights are revoked", `fails "" touch /mnt/smb/b; fails Read-only as 1002 touch /mnt/small/c
fails "" setpriv --reuid 1001 --regid 100 --groups 3000 touch /mnt/private/other`)
	n.smb("", "small", "ls", "NT_STATUS_ACCESS_DENIED")
	n.smb("alice", "private", "ls", "NT_STATUS_BAD_NETWORK_NAME")
}
