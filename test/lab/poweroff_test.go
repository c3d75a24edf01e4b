package lab

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// systemdNode installs the packaged units and a service script in a guest. Each unit logs its stop to /lab/order.
const systemdNode = `modprobe -a iscsi_tcp sd_mod sg; echo InitiatorName=iqn.2026-11.test:host1 >/etc/iscsi/initiatorname.iscsi
ln -s /lab/bin/clusterd /lab/bin/clusteradm /usr/sbin/; mkdir -p /etc/blockhouse
printf '%s\n' 'name = "host1"' 'profile = "wan"' '[listen]' 'api = "10.99.0.11:7420"' 'raft = "10.99.0.11:7421"' \
	'gossip = "10.99.0.11:7422"' '[roles]' storage=false voter=false host=true '[lease]' 'ttl = "20s"' >/etc/blockhouse/clusterd.toml
cp /lab/*.service /etc/systemd/system/; install -D /lab/systemd /usr/lib/ocf/resource.d/blockhouse/systemd
for u in clusterd clusterd-services iscsid blk-availability blockhouse-disks-logout worker; do # a guest is slow, and has no journal
	mkdir -p /etc/systemd/system/$u.service.d
	printf '[Service]\nWatchdogSec=0\nTimeoutStartSec=300\nStandardOutput=append:/lab/%s.log\nExecStopPost=/bin/sh -c "echo %s >>/lab/order"\n' \
		$u $u >/etc/systemd/system/$u.service.d/lab.conf
done
printf '[Service]\nExecStart=/bin/sleep infinity\n' >/etc/systemd/system/worker.service
cat >/usr/local/bin/app <<'END'
#!/bin/sh
case $1 in
start) cd /srv/db; setsid sleep 9999 & echo $! >/run/app.pid ;;
stop) sleep 3; echo data >/srv/db/last && sync /srv/db/last && kill $(cat /run/app.pid) && echo app >>/lab/order ;;
status) kill -0 $(cat /run/app.pid) || exit 3 ;;
esac
END
chmod +x /usr/local/bin/app
`

// underSystemd returns a script that runs script in the namespaces of the guest's systemd.
func underSystemd(script string) string {
	return `nsenter -t "$(cat /run/init.pid)" -m -p -r -w bash -eu -o pipefail -c "$(cat <<'SCRIPT'` + "\n" +
		eventually + script + "\nSCRIPT\n)\" 2>&1"
}

// TestServicePoweroff uses a node that runs a service and has a GFS2 disk attached, under systemd
// with the packaged units and Debian's open-iscsi units. The service must survive repairs, a resize
// and a restart of clusterd, and a poweroff must be a planned stop. systemd runs as in a container.
// udevd and multipathd, which a real shutdown stops last, run outside of it.
func TestServicePoweroff(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4", "blkid", "systemd-run", "nsenter")
	l := New(t)
	br := l.Bridge("10.99.0.254/24")
	c := cluster.New(t, 1, l.apart(br, 1), slow("20s")).Up()
	mustAdminister(t, c, "volume create db --size 32M")
	mustAdminister(t, c, "volume create shared --size 128M")
	if out, err := exec.Command("cp", "../../packaging/clusterd.service", "../../packaging/clusterd-services.service",
		"../../packaging/ocf/systemd", l.Share).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	l.nodePrograms(t)
	h := l.guests(t, br, 1, 1, Config{Modules: multipathModules, MemMB: 768, Timeout: 8 * time.Minute,
		Lifetime: 25 * time.Minute})[0]
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := exec.Command("sh", "-c", "cd "+l.Share+" && tail -n 30 order *.log | cut -c1-400").CombinedOutput()
			t.Logf("%s", out)
		}
	})
	h.MustRun(systemdNode)
	h.StartMultipath()
	h.MustRun(vendorMultipathConf)
	h.MustRun(strings.Replace(unitHost, `DefaultDependencies=no\n`,
		`DefaultDependencies=no\nWants=clusterd.service iscsid.socket blk-availability.service\n`, 1))
	token := strings.TrimSpace(mustAdminister(t, c, "token create -q"))
	h.MustRun(eventually + "eventually test -S /run/blockhouse/clusterd.sock; clusteradm join --timeout 3m " + token +
		"@10.99.0.1:7420")
	h.online(c)
	mustAdminister(t, c, "service add db --volume db --mkfs ext4 --fs /srv/db --script /usr/local/bin/app --systemd worker "+
		"--nodes host1 --timeout 290s")
	awaitOutput(t, c, "service list", "started")
	t.Log("the service runs")

	h.prints(underSystemd(`clusteradm disk check; clusteradm disk attach db; ! clusteradm disk attach db --mount /srv/other
test ! -e /etc/blockhouse/disks/db.json`), "db: ok, 1 of 1 path up (service db)", "not attached at boot", "is attached by service db")
	mustAdminister(t, c, "volume resize db --size 64M")
	h.MustRun(underSystemd(`grown() { test $(df -m --output=size /srv/db | tail -n 1) -gt 40; }; eventually grown`))
	t.Log("its filesystem has grown")

	checkGFS2Units(h, c)
	t.Log("GFS2 is mounted with errors=panic")

	h.prints(underSystemd(`app=$(cat /run/app.pid); systemctl restart clusterd; kill -0 $app; echo stopped: $(cat /lab/order).
rm /lab/order; systemctl show -p TasksMax clusterd`), "stopped: clusterd.", "TasksMax=infinity")
	h.online(c)

	// The service stops before systemd unmounts its filesystem, because remote-fs.target is ordered
	// between the two.
	h.prints(underSystemd("systemctl is-active remote-fs.target clusterd-services; systemctl show -p After "+
		"remote-fs.target"), "srv-db.mount")

	h.MustRun(underSystemd("systemctl poweroff --no-block") + " || true\n" + eventually +
		`off() { ! kill -0 $(cat /run/init.pid) 2>/dev/null; }; eventually off`)
	order, err := os.ReadFile(l.Share + "/order")
	if err != nil {
		t.Fatal(err)
	}
	got := strings.Join(strings.Fields(string(order)), " ")
	const rest = " clusterd-services blk-availability blockhouse-disks-logout clusterd iscsid"
	if got != "worker app"+rest && got != "app worker"+rest {
		t.Errorf("systemd stopped: %s\nwant: app worker%s", got, rest)
	}
	if out := mustAdminister(t, c, "fence history"); !strings.Contains(out, "stopped in order") {
		t.Errorf("the poweroff is not a planned stop:\n%s", out)
	}
	if out := mustAdminister(t, c, "disk list -o name"); strings.TrimSpace(out) != "shared host1" {
		t.Errorf("host1 must keep its own disk and return that of the service:\n%s", out)
	}
}

// checkGFS2Units attaches a GFS2 volume and leaves it mounted. It checks the options and the
// admission of mounts by disk attach and by the mount unit, even after an upgrade from a mount and
// a unit that release 0.2.0 created.
func checkGFS2Units(h *host, c *cluster.Cluster) {
	h.t.Helper()
	st, err := c.Leader().Status()
	if err != nil {
		h.t.Fatal(err)
	}
	h.prints(underSystemd(`dev=$(clusteradm disk attach shared -o name); unit=/etc/systemd/system/srv-g.mount
panics() { grep ' /srv/g gfs2 ' /proc/mounts | grep -q errors=panic && echo "$1 panics"; }
format() { mkfs-gfs -O -q -p lock_dlm -t $1:g -j 1 -J 8 $dev; }
format other; ! clusteradm disk attach shared --mount /srv/g
! systemctl start srv-g.mount; systemctl is-failed "blockhouse-gfs2-admit@${dev##*-}.service"
format `+st.Cluster+`; clusteradm disk attach shared --mount /srv/g; panics attach

umount /srv/g; sed -i 's/,errors=panic//; /admit/d' $unit; systemctl daemon-reload; systemctl start srv-g.mount
! clusteradm disk check shared; clusteradm disk update-units; panics upgrade
systemctl stop srv-g.mount; systemctl start srv-g.mount; panics unit
systemctl is-active blockhouse-disks-follow.service`),
		"belongs to cluster other", "\nfailed\n", "attach panics", "mounted without errors=panic", "upgrade panics",
		"unit panics")
}
