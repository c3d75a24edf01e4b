package lab

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// A fenced host completes the reboot that status advises, although an application is blocked on GFS2. A service
// that stops after that application still stops in order.
func TestFilesystemFencedHostReboots(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	s := newCluster(t, 3)
	n1, n3 := s.nodes[0], s.nodes[2]
	n1.MustRun("clusteradm fs create shared --size 128M --mount /srv/shared --replicas 3")
	n3.MustRun(`cd /etc/systemd/system
printf '[Service]\nExecStart=/bin/sleep infinity\nExecStop=/bin/sh -c "sleep 10; echo yes >/var/lib/stopped"\n' >db.service
printf '[Unit]\nAfter=db.service\nRequiresMountsFor=/srv/shared\n[Service]\n%s\n' \
	'ExecStart=/bin/sh -c "while :; do mktemp -p /srv/shared; sleep 1; done"' >web.service
systemctl daemon-reload; systemctl start db web`)
	if err := n3.Freeze(); err != nil {
		t.Fatal(err)
	}
	n1.MustRun(eventually + "fenced() { clusteradm fence history >/tmp/history; grep 'n3 *fenced' /tmp/history; }; eventually fenced")
	if err := n3.Thaw(); err != nil {
		t.Fatal(err)
	}
	n1.MustRun(eventually + "advised() { clusteradm status >/tmp/status; grep 'systemctl reboot' /tmp/status; }; eventually advised")
	s.reboot(n3)
	s.awaitHealth()
	n3.MustRun(eventually + "grep yes /var/lib/stopped; eventually mountpoint /srv/shared")
}
