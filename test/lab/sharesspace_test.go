package lab

import (
	"regexp"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const officeShares = "/srv/blockhouse-nas/office/shares"

// TestSharesSpace covers the XFS projects of two shares on one volume.
func TestSharesSpace(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	n := newNASLab(t, "20s", 1)
	n.admin(createOffice)
	n.checkAdoptedDirectory()
	n.checkSpaceOfOtherShare()
}

// checkAdoptedDirectory shares a directory that already has files, as a volume of --volume may.
func (n *nasLab) checkAdoptedDirectory() {
	client := n.clients[0]
	n.servers[0].MustRun("cd " + officeShares + "; umask 0; mkdir -p old/dir; echo text >old/file")
	out, err := administer(n.t, n.c, "share create old --service office --nfs 10.99.0.0/24:rw --quota 1M --reuse-files")
	advice := regexp.MustCompile(`xfs_quota .*`).FindString(out)
	if err == nil || advice == "" {
		n.t.Fatalf("files without a project must be reported: %v\n%s", err, out)
	}
	n.servers[0].MustRun(advice)
	n.await("old", "is online", func(api.Share) bool { return true })
	client.MustRun(mountNFS("old"))
	n.check(client, "an existing file can be renamed", `perl -e 'rename "/mnt/old/file", "/mnt/old/renamed" or die "$!\n"'`)
	n.check(client, "the quota covers an existing directory", `fails "No space" fallocate -l 50M /mnt/old/dir/large`)
	client.MustRun("rm -f /mnt/old/dir/large")
	n.admin("share edit old --quota none")
}

// checkSpaceOfOtherShare writes 52 of 60 free MiB, while XFS has preallocated space in another share.
func (n *nasLab) checkSpaceOfOtherShare() {
	n.check(n.servers[0].Guest, "a write fits into the free space", "cd "+officeShares+`; sleep 2
fallocate -l $(($(df -m --output=avail . | tail -n 1) - 76))M ../filler
exec 5>old/log; dd if=/dev/zero bs=1M count=17 status=none >&5; sleep 2; du -m old/log; df -m . office
dd if=/dev/zero of=office/new bs=1M count=35 || { sleep 2; du -m old/log; df -m . office; false; }`)
}
