package lab

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// TestSharesHealth breaks single shares and Samba, fills a quota, and rolls the volume back under an SMB
// client. Only the rollback may interrupt the NFS client.
func TestSharesHealth(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "curl")
	n := newNASLab(t, "30s", 1)
	n.addUser("alice --uid 1001")
	n.admin(createOffice+" --smb --nfs3", "share create tiny --service office --nfs 10.99.0.0/24:rw --smb --quota 2M")
	n.clients[0].MustRun(mountNFS("office"))
	writer := n.hold(n.clients[0], "/mnt/office/locked")
	before := n.inspect("office", "locked")
	n.checkFullShare()
	n.checkBrokenShare()
	n.checkSambaUpgrade()
	n.checkVersionsLeaveTheCache()
	n.awaitLines(writer)
	if now := n.inspect("office", "locked"); now != before {
		t.Errorf("nfsd was restarted: %+v, then %+v", before, now)
	}
	n.checkSMBAcrossRollback()
}

// awaitProblem waits until status has a problem, or with want false until it does not.
func (n *nasLab) awaitProblem(code api.ProblemCode, want bool) (found api.Problem) {
	n.t.Helper()
	n.c.Wait("a change of the problem "+string(code), nasWait, func() (bool, string) {
		time.Sleep(300 * time.Millisecond)
		s, err := n.c.Leader().Status()
		found = api.Problem{}
		for _, p := range s.Problems {
			if p.Code == code {
				found = p
			}
		}
		return err == nil && (found.Code == code) == want, found.Cause
	})
	n.step("%s is %t: %s: %s", code, want, found.What, found.Cause)
	return found
}

func (n *nasLab) checkFullShare() {
	n.check(n.clients[0], "fill the share", mountNFS("tiny")+fill("/mnt/tiny/filler"))
	if p := n.awaitProblem(api.ProblemShareFull, true); p.Kind != "share" || p.Name != "tiny" || p.Severity != api.HealthDegraded {
		n.t.Errorf("the problem is %+v", p)
	}
	n.check(n.servers[0].Guest, "metrics", `curl -s --unix-socket /run/blockhouse/clusterd.sock http://localhost/metrics |
grep -Fx 'blockhouse_share_quota_bytes{share="tiny"} 2.097152e+06'`)
	n.admin("share edit tiny --quota 4M")
	n.awaitProblem(api.ProblemShareFull, false)
	n.clients[0].MustRun("umount /mnt/tiny")
}

// checkBrokenShare takes one share away from both servers, behind the file server's back.
func (n *nasLab) checkBrokenShare() {
	// Without -r, the command would leave the guest's chroot, and edit the files of the real machine.
	const inside = "nsenter -t $(pidof -s rpc.mountd) -m -n -r -w "
	n.servers[0].MustRun(inside + `sh -ec 'sed -i "s#path = .*/tiny\$#path = /missing#" /etc/samba/smb.conf
sed -i "\#^/tiny #d" /etc/exports; exportfs -r'`)
	p := n.awaitProblem(api.ProblemServiceSharesUnhealthy, true)
	if !strings.HasSuffix(p.What, ": tiny") {
		n.t.Errorf("only tiny is broken: %+v", p)
	}
	awaitOutput(n.t, n.c, "share show tiny", "over NFS fails")
	awaitOutput(n.t, n.c, "share show tiny", "over SMB fails")
	n.await("office", "still works", func(api.Share) bool { return true })
	n.admin("share edit tiny --nfs 10.99.0.0/24:ro")
	n.awaitProblem(api.ProblemServiceSharesUnhealthy, false)
}

// checkSambaUpgrade replaces smbd as a package manager does.
func (n *nasLab) checkSambaUpgrade() {
	const smbd = `grep -o '"smbd":[0-9]*' /run/blockhouse-nas/*/status.json`
	server := n.servers[0]
	old := server.MustRun(smbd)
	server.MustRun("cd /usr/sbin; cp smbd smbd.new; mv smbd.new smbd")
	testwait.Until(n.l.t, "Samba restarts", nasWait, func() bool {
		time.Sleep(time.Second)
		now, err := server.Run(smbd)
		return err == nil && now != old
	})
	n.await("office", "is back", func(api.Share) bool { return true })
	n.smb("alice", "office", "ls", "blocks available")
	n.step("Samba has restarted")
}

// checkVersionsLeaveTheCache checks that a snapshot flushes nothing, that a client of each NFS version
// can enter it, and that a client's use of a removed version does not keep its disk attached.
func (n *nasLab) checkVersionsLeaveTheCache() {
	const flushed = "nsenter --net=/run/blockhouse-nas/" + nasAddress + "/netns cat /proc/net/rpc/nfsd.{fh,export}/flush"
	before := n.servers[0].MustRun(flushed)
	n.admin("snapshot create office first")
	label := n.awaitVersions(1)[0]
	// The kernel prints a time that it derives from two clocks, so it can differ by a second.
	n.check(n.servers[0].Guest, "the caches are not flushed", "set -- "+strings.Join(strings.Fields(before), " ")+" $("+flushed+`)
test $(($3 - $1)) -le 1; test $(($4 - $2)) -le 1`)
	n.check(n.clients[0], "enter the version", `mkdir -p /mnt/old; for version in 4.2 3; do
mount -t nfs -o nolock,vers=$version `+nasAddress+`:/.snapshots/office /mnt/old; grep -x 1 /mnt/old/`+label+`/locked
umount -R /mnt/old; done`)
	n.admin("snapshot remove office first --yes")
	n.awaitVolumes("office")
	n.step("the version is gone")
}

// checkSMBAcrossRollback lets the kernel's client write to a file that it has opened before a rollback.
func (n *nasLab) checkSMBAcrossRollback() {
	client := n.clients[0]
	client.MustRun(strings.Replace(mountSMB, "echo_interval=10", "echo_interval=5,hard", 1) + "printf AAAAAAAA >/mnt/smb/db")
	n.admin("snapshot create office good")
	writer := client.Start(`exec 4<>/mnt/smb/db; printf BBBB >&4; touch /tmp/written; until [ -e /tmp/back ]; do sleep 0.5; done
until error=$(printf BBBB 2>&1 >&4) || [[ $error = *denied* ]]; do sleep 1; done; echo "$error"`)
	client.MustRun("until [ -e /tmp/written ]; do sleep 0.2; done")
	n.admin("service stop office --timeout 4m", "snapshot rollback office good --yes", "service start office --timeout 4m")
	client.MustRun("touch /tmp/back")
	if out, err := writer.Wait(nasWait); !strings.Contains(out, "denied") {
		n.t.Errorf("the write must be refused: %v: %s", err, out)
	}
	n.smb("alice", "office", "get db -; put password other", "AAAAAAAA") // other clients can write
	p := n.awaitProblem(api.ProblemServiceSMBReadOnly, true)
	if clients := regexp.MustCompile(`10\.99\.[0-9.]+`).FindAllString(p.Cause, -1); len(clients) != 1 || clients[0] != "10.99.0.101" {
		n.t.Errorf("the problem names the clients %v", clients)
	}
	client.MustRun("umount /mnt/smb")
	n.admin("service move office host2 --timeout 4m")
	n.check(client, "the restriction moves with the service", mountSMB+"grep -x AAAAAAAA /mnt/smb/db; fails denied touch /mnt/smb/new; umount /mnt/smb")
	n.admin(strings.TrimPrefix(p.Command, "clusteradm ") + " --timeout 4m")
	n.awaitProblem(api.ProblemServiceSMBReadOnly, false)
	n.check(client, "the advice lifts the restriction", mountSMB+"touch /mnt/smb/new")
}
