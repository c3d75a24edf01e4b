package lab

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestClassicSetup follows docs/manual/coming-from-tgt-and-cman.md on three machines with systemd and
// the installed package. The hosts log in under the names of open-iscsi, which clusterd.toml does not
// mention. One host then pauses and resumes, reboots, and finally fails with a duplicate name.
func TestClassicSetup(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "iscsi-iname", "vgcreate")
	begin := time.Now()
	passed := func(what string) { t.Logf("%4.0f s: %s", time.Since(begin).Seconds(), what) }
	s := newCluster(t, 3)
	n1, n2, n3 := s.nodes[0], s.nodes[1], s.nodes[2]
	passed("the cluster is up")
	const (
		shell  = "compat=/usr/lib/clusterd/compat; export PATH=$compat:$PATH\n" + eventually
		target = "iqn.2013-05.com.magedu:tsan.disk1"
		mount  = shell + `eventually test -b /dev/sda; eventually vgchange --lockstart vg0; lvchange -asy vg0/gfslv
modprobe gfs
mount -o lockproto=lock_dlm,locktable=demo:gfslv,upgrade,acl -t gfs /dev/vg0/gfslv /mnt/gfs
`
		overwrite = "yes %s | head -c 65536 | dd of=/mnt/gfs/file bs=64k iflag=fullblock conv=notrunc,fsync status=none || " +
			"test ${PIPESTATUS[2]} = 0"
		intact = `test "$(dd if=/mnt/gfs/file bs=64k iflag=direct status=none | cut -c1-2 | grep .. | uniq)" = n2`
	)
	s.onEach(shell + `clusteradm compat install $compat
ln -sf $compat/mount.gfs $compat/mount.gfs2 /sbin/; mkdir -p /mnt/gfs`)
	n1.MustRun(shell + `truncate -s 400M /srv/sda5
tgtadm --lld iscsi --op new --mode target --tid 1 -T ` + target + `
tgtadm --lld iscsi --op new --mode logicalunit --tid 1 --lun 1 -b /srv/sda5
tgtadm --lld iscsi --op bind --mode target --tid 1 -I 192.0.2.0/24`)
	s.onEach(shell + `echo "InitiatorName=$(iscsi-iname -p iqn.2013-05.com.magedu)" >/etc/iscsi/initiatorname.iscsi
systemctl restart iscsid
iscsiadm -m discovery -t sendtargets -p 192.0.2.1
iscsiadm -m node -T ` + target + ` -p 192.0.2.1:3260 -o update -n node.startup -v automatic
iscsiadm -m node -T ` + target + ` -p 192.0.2.1:3260 -l
lvmconf --enable-cluster; eventually test -b /dev/sda; sync`)
	n1.MustRun(shell + `vgcreate --shared vg0 /dev/sda; lvcreate -L 256M -n gfslv vg0
echo y | gfs_mkfs -p lock_dlm -t demo:gfslv -j 3 -J 8 /dev/vg0/gfslv; lvchange -asy vg0/gfslv`)
	s.onEach(mount)
	s.awaitInitiatorProblems()
	passed("the filesystem is mounted on all machines")

	// n3 holds the lock of the file when it pauses, and its next write goes straight to the disk.
	n3.MustRun(fmt.Sprintf(overwrite, "n3") + "\ncp /mnt/gfs/file /tmp/old")
	writer := n3.Start(`while dd if=/tmp/old of=/mnt/gfs/file bs=64k oflag=direct conv=notrunc status=none; do
touch /tmp/writing; sleep 1; done`)
	n3.MustRun(eventually + "eventually test -e /tmp/writing")
	if err := n3.Freeze(); err != nil {
		t.Fatal(err)
	}
	n2.MustRun(fmt.Sprintf(overwrite, "n2"))
	n1.MustRun("clusteradm fence history | grep 'n3 *fenced *target'")
	passed("the targets have fenced the paused host, and another host has taken over")

	if err := n3.Thaw(); err != nil {
		t.Fatal(err)
	}
	n1.MustRun(eventually + `refused() { clusteradm session refused -o wide >/tmp/refused; grep 192.0.2.3 /tmp/refused; }
eventually refused`)
	_, _ = writer.Wait(5 * time.Second) // the write blocks or fails
	n2.MustRun(intact)
	passed("the resumed host cannot log in, and the file is intact")

	s.pullPlug(n3)
	n1.MustRun("clusteradm fence_manual n3 --yes-i-reset-it n3")
	s.powerOn(n3)
	n3 = s.nodes[2]
	n3.MustRun(mount + intact)
	s.awaitInitiatorProblems()
	passed("after a reset, the host logs in automatically and mounts again")

	name := strings.TrimSpace(n2.MustRun("cut -d= -f2 /etc/iscsi/initiatorname.iscsi"))
	n3.MustRun("echo InitiatorName=" + name + " >/etc/iscsi/initiatorname.iscsi")
	s.awaitInitiatorProblems("n2", "n3")
	s.pullPlug(n3)
	await(s, n1, "fence list", func(l api.List[api.Fence]) string {
		if len(l.Items) != 1 || !strings.Contains(l.Items[0].Waiting, name) {
			return fmt.Sprintf("no fence waits because of %s: %+v", name, l.Items)
		}
		return ""
	})
	n1.MustRun(shell + "echo absolutely | fence_ack_manual n3; clusteradm fence history | grep 'n3 *fenced *manual'")
	n2.MustRun(intact + "\necho after >/mnt/gfs/other; sync /mnt/gfs/other")
	passed("a duplicate name needs manual confirmation, and the other machine keeps its access")
}

// awaitInitiatorProblems waits until all machines are online, and status reports a problem with the
// initiator names of exactly the given nodes.
func (s *site) awaitInitiatorProblems(nodes ...string) {
	s.t.Helper()
	await(s, s.nodes[0], "status", func(st api.Status) string {
		var reported []string
		for _, p := range st.Problems {
			if p.Code == api.ProblemNodeUnknownInitiator {
				reported = append(reported, p.Name)
			}
		}
		if !slices.Equal(reported, nodes) || len(st.Quorum.Online) != len(s.nodes) {
			return fmt.Sprintf("with %v online: %+v", st.Quorum.Online, st.Problems)
		}
		return ""
	})
}
