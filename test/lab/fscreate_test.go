package lab

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestFSCreate takes three machines with systemd and the installed package through the life of a
// managed filesystem. newCluster needs seven commands (three installations, init, a token and two
// joins), and fs create is the eighth.
func TestFSCreate(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	begin := time.Now()
	passed := func(what string) { t.Logf("%4.0f s: %s", time.Since(begin).Seconds(), what) }
	s := newCluster(t, 3)
	passed("the cluster is up")
	const (
		create  = "clusteradm fs create shared --size 256M --mount /srv/shared"
		mounted = "grep ' /srv/shared gfs2 .*errors=panic' /proc/mounts\n"
		intact  = mounted + `test "$(cat /srv/shared/n[123] | xargs)" = "n1 n2 n3"` + "\n"
	)
	s.nodes[1].MustRun(create)
	s.onEach(mounted + "hostname >/srv/shared/$(hostname); sync /srv/shared/$(hostname)")
	s.nodes[2].MustRun(create)
	s.onEach(intact)
	passed("the filesystem is mounted on all machines, and a repeated command keeps its data")

	s.nodes[0].MustRun("clusteradm fs grow shared --size 512M")
	s.nodes[2].MustRun("fallocate -l 350M /srv/shared/large; sync /srv/shared/large")
	passed("the filesystem has grown online")

	s.nodes[2].MustRun("umount /srv/shared")
	s.nodes[0].MustRun(s.awaitMountAdvice("shared", "n3"))
	s.nodes[2].MustRun(intact)
	passed("the advice of status mounts the filesystem again")

	s.nodes[0].MustRun(`clusteradm fs create small --size 128M --mount '/srv/a 100%n' --hosts n1
echo kept >'/srv/a 100%n/file'; clusteradm fs host add small n2`)
	s.nodes[1].MustRun(`grep kept '/srv/a 100%n/file'; test $(clusteradm fs journals '/srv/a 100%n' -o name | wc -l) = 3
cd '/srv/a 100%n'; if clusteradm fs remove small --yes; then exit 1; fi; grep kept file
cd /; clusteradm fs remove small --yes; test "$(clusteradm volume list -o name)" = shared`)
	passed("a new host gets a spare journal, and a filesystem is removed only when it is not in use")

	// A filesystem of this size has no spare journal, so n2 must wait until n1 knows the new one.
	s.nodes[0].MustRun(`clusteradm fs create tiny --size 60M --mount /srv/tiny --hosts n1
echo kept >/srv/tiny/file; test $(clusteradm fs journals /srv/tiny -o name | wc -l) = 1
rc=0; clusteradm fs host add tiny n2 --timeout 30s || rc=$?; test $rc = 6`)
	remount := s.awaitMountAdvice("tiny", "n1")
	s.nodes[1].MustRun("if grep ' /srv/tiny ' /proc/mounts; then exit 1; fi")
	s.nodes[0].MustRun("umount /srv/tiny")
	await(s, s.nodes[0], "fs show tiny", func(f api.ManagedFilesystem) string {
		if f.Hosts[0].State != api.MountUnmounted {
			return fmt.Sprintf("%+v", f)
		}
		return ""
	})
	s.nodes[0].MustRun(remount + "; clusteradm fs host add tiny n2")
	s.nodes[1].MustRun(`grep kept /srv/tiny/file; test $(clusteradm fs journals /srv/tiny -o name | wc -l) = 2
clusteradm fs remove tiny --yes`)
	passed("a journal is added online, and the new host mounts only after the other host has unmounted")

	s.reboot(s.nodes...)
	await(s, s.nodes[0], "fs show shared", func(f api.ManagedFilesystem) string {
		if len(f.Hosts) != len(s.nodes) ||
			slices.ContainsFunc(f.Hosts, func(h api.FilesystemHost) bool { return h.State != api.MountMounted }) {
			return fmt.Sprintf("%+v", f)
		}
		return ""
	})
	s.onEach(intact + "test -s /srv/shared/large")
	passed("the filesystem is back after a reboot of all machines at once")

	s.nodes[0].MustRun("clusteradm fs host remove shared n3")
	s.nodes[2].MustRun(eventually + `test ! -e /srv/shared; eventually test ! -e /etc/blockhouse/disks`)
	s.awaitHealth()
	passed("a removed host keeps no configuration")
}

// awaitMountAdvice waits until status advises mounting a filesystem on a node, and returns the
// command.
func (s *site) awaitMountAdvice(filesystem, node string) string {
	s.t.Helper()
	command := "clusteradm fs host add " + filesystem + " " + node
	await(s, s.nodes[0], "status", func(st api.Status) string {
		if !slices.ContainsFunc(st.Problems, func(p api.Problem) bool {
			return p.Code == api.ProblemFilesystemNotMounted && p.Command == command
		}) {
			return fmt.Sprintf("%q is not advised in %+v", command, st.Problems)
		}
		return ""
	})
	return command
}
