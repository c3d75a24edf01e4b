package lab

import (
	"strconv"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// appendForever starts a process that appends numbered lines to a file on the disk and syncs each
// one. It records its own failure in /tmp/failed.
const appendForever = `( n=0; until test -e /tmp/stop; do
	n=$((n + 1)); echo $n | dd of=/srv/db/log oflag=append conv=notrunc,fsync status=none || { touch /tmp/failed; break; }
	echo $n >/tmp/next; mv /tmp/next /tmp/written; sleep 0.2
done; touch /tmp/stopped ) >/dev/null 2>&1 &
`

// stillWrites waits until the writer has advanced, and prints the CHAP names of the sessions.
const stillWrites = eventually + `eventually test -s /tmp/written
advanced() { test $(cat /tmp/written) -gt $1; }
eventually advanced $(($(cat /tmp/written) + 1))
test ! -e /tmp/failed
grep -q '/srv/db ext4 rw' /proc/mounts
echo users $(cat /sys/class/iscsi_session/*/username | sort -u)
clusteradm disk check
`

// A host keeps its mounted filesystem and all paths when a new token replaces the disk's secret,
// whichever command uses the token first. It can then attach the disk read-only.
func TestDiskSurvivesANewToken(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4", "blkid")
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	c := twoPortals(t, l, br)
	h := l.tokens(t, c, br, 1)[0]
	before := h.MustRun(traces)
	h.MustRun(attachDB + "\n" + appendForever)

	seen := map[string]bool{}
	expectNewAccount := func(paths string) {
		t.Helper()
		out := h.MustRun(stillWrites)
		users, _, _ := strings.Cut(out, "\n")
		if seen[users] || len(strings.Fields(users)) != 2 || !strings.Contains(out, "db: ok, "+paths) {
			t.Fatalf("want %s under one new account, got:\n%s", paths, out)
		}
		seen[users] = true
	}
	expectNewAccount("2 of 2 paths up")
	const install = "cp /lab/new /etc/blockhouse/host.json\n"
	for i, step := range []struct{ script, paths string }{
		{"clusteradm disk attach db --token /lab/new", "2 of 2 paths up"},
		{install + eventually + `old=$(cat /sys/class/iscsi_session/*/username | sort -u)
renewed() {
	test $(cat /sys/class/iscsi_session/*/username | grep -cvxF "$old") = 2 &&
	test $(cat /sys/class/iscsi_session/*/state | grep -cx LOGGED_IN) = 2 && test $(ls /sys/block/dm-*/slaves | wc -l) = 2
}
clusteradm disk follow >/tmp/follow 2>&1 & follow=$!
eventually renewed || { cat /tmp/follow; exit 1; }
kill $follow; wait $follow`, "2 of 2 paths up"},
		{install + "clusteradm disk check", "1 of 1 path up"},
	} {
		if i == 2 { // the device must also survive the loss of its only path
			mustAdminister(t, c, "portal rm n1 10.99.0.1:3261")
			h.MustRun(attachDB)
		}
		mustAdminister(t, c, "host token create web1 "+l.Share+"/new"+strconv.Itoa(i))
		h.MustRun(strings.ReplaceAll(step.script, "/lab/new", "/lab/new"+strconv.Itoa(i)))
		expectNewAccount(step.paths)
	}
	h.MustRun(eventually + "touch /tmp/stop; eventually test -e /tmp/stopped; test ! -e /tmp/failed; clusteradm disk detach db")

	h.prints(`clusteradm disk attach db --mount /srv/db --read-only 2>&1
seq $(cat /tmp/written) | cmp - /srv/db/log && echo no line is lost
clusteradm disk attach db >/dev/null 2>&1 && grep /srv/db /proc/mounts
dmesg | grep 'Write Protect is on'`, "read-only, mounted on /srv/db", "no line is lost", "ext4 ro,", "Write Protect is on")
	h.MustRun("clusteradm disk detach db")
	h.awaitNoTraces(before)
}
