package lab

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/rows"
)

// office is the ordinary site with MariaDB, a share and GFS2, each under a writer.
type office struct {
	*workday
	// files counts the files that the share has acknowledged.
	files int
}

// gfs2Writer is a unit that appends to a file on GFS2, and notes each synced record on the host.
const gfs2Writer = `cat >/etc/systemd/system/writer.service <<'END'
[Unit]
RequiresMountsFor=/srv/shared
[Service]
ExecStart=sh -c 'w=%H-$$(cut -c1-8 /proc/sys/kernel/random/uuid); exec /lab/bin/labwriter -pause 3s /srv/shared/log $$w 1 >>/lab/$$w.gfs2'
[Install]
WantedBy=multi-user.target
END
systemctl enable -q --now writer; sync`

func newOffice(t *testing.T) *office {
	t.Helper()
	testproc.Need(t, "mariadbd", "mariadb", "smbd", "smbclient", "logrotate")
	o := &office{workday: &workday{site: newSite(t, layout{nodes: 3, dataDisks: true, lease: longLease})}}
	o.lab.Build("./test/lab/cmd/labwriter")
	o.onEach(reduceLoad)
	o.formCluster(installPackage, "--address 192.0.2.1 --replicas 2")
	o.awaitHealth()
	for _, command := range []string{"volume create db --size 256M",
		"service add db --volume db --mkfs ext4 --fs /srv/db --ip 192.0.2.50/24 --mariadb",
		"share create office --size 512M --ip 192.0.2.60/24 --smb --guest rw", "fs create shared --size 256M --mount /srv/shared"} {
		o.nodes[0].MustRun("clusteradm " + command + " --timeout 9m")
	}
	o.onEach(gfs2Writer)
	o.settle()
	o.owner.MustRun(`mariadb -S /run/mysqld/db.sock -e "CREATE USER app@'%' IDENTIFIED BY 'secret'; GRANT ALL ON *.* TO app@'%'"`)
	o.rows = rows.New(t, 1, o.lab.Net.Hub().Command("mariadb", "--no-defaults", "-h", "192.0.2.50", "-u", "app", "-psecret")...)
	t.Cleanup(o.rows.Halt)
	o.step("the site is up")
	return o
}

// underLoad runs a chore while clients write. Afterward the cluster must become healthy without a command, have
// every acknowledged row, file and record, and have fenced no node.
func (o *office) underLoad(what string, chore func()) {
	o.t.Helper()
	o.rows.Load(500 * time.Millisecond)
	o.awaitRows()
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() { defer close(stopped); o.writeFiles(stop) }()
	func() {
		defer func() { close(stop); <-stopped }()
		chore()
		o.settle()
		o.awaitRows()
	}()
	o.rows.Halt()
	if lost, ghosts := o.rows.Verify(o.t); len(lost)+len(ghosts) > 0 {
		o.t.Errorf("%s: the rows %.200s are lost, and no client sent %v", what, strings.Join(lost, ", "), ghosts)
	}
	listing, err := o.share("ls")
	for n := range o.files {
		if !strings.Contains(listing, fmt.Sprintf(" file-%d ", n)) {
			o.t.Fatalf("%s: the share has lost file-%d: %v\n%s", what, n, err, listing)
		}
	}
	o.onEach(eventually + "eventually systemctl is-active writer")
	o.other.MustRun(`for notes in /lab/*.gfs2; do
	cp $notes /tmp/acked; sed -n "s/^$(basename $notes .gfs2) //p" /srv/shared/log >/tmp/found
	head -n $(wc -l </tmp/acked) /tmp/found | cmp - /tmp/acked
done`)
	if fenced := o.fenced(); len(fenced) > 0 {
		o.t.Errorf("%s: fenced %v:\n%s", what, fenced, o.other.MustRun("clusteradm fence history"))
	}
	if o.t.Failed() {
		o.t.FailNow()
	}
	o.step("%s has passed", what)
}

// share runs a command of smbclient outside the cluster.
func (o *office) share(command string) (string, error) {
	args := o.lab.Net.Hub().Command("smbclient", "-N", "-t", "20", "//192.0.2.60/office", "-c", command)
	out, err := exec.CommandContext(o.t.Context(), args[0], args[1:]...).CombinedOutput()
	return string(out), err
}

func (o *office) writeFiles(stop <-chan struct{}) {
	for {
		if _, err := o.share(fmt.Sprintf("put /etc/passwd file-%d", o.files)); err == nil {
			o.files++
		}
		select {
		case <-stop:
			return
		case <-time.After(10 * time.Second):
		}
	}
}

// checkShutdowns fails unless each server that has become ready on a node has shut down, or is still running.
const checkShutdowns = `log=/var/log/mysql/db.log; set +o pipefail; test -e $log || exit 0
grep -E 'ready for connections|Shutdown complete|crash recovery' $log | tee /dev/stderr | awk -v running=$(pgrep -cx mariadbd) '
/crash recovery/ { failed = 1 }
/ready for connections/ { failed += up; up = 1 }
/Shutdown complete/ { up = 0 }
END { exit failed || up != running }'`

// journalReplay matches the kernel's reports that ext4, XFS or GFS2 was not unmounted.
var journalReplay = regexp.MustCompile(`EXT4-fs \(dm-\d+\): recovery complete|XFS \(dm-\d+\): Starting recovery|gfs2: .*Replaying journal.*|` +
	`recovering journal`)

// TestSitePowersOff powers all nodes off, together or a minute apart, and boots them in each order. MariaDB must
// shut down cleanly each time, and no filesystem may replay a journal.
func TestSitePowersOff(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	o := newOffice(t)
	for round := range min(len(bootOrders), testproc.Count(t, len(bootOrders))) {
		o.powerCycle(round)
	}
	o.step("PROOF MariaDB shut down cleanly, no journal was replayed, and no node was fenced")
}

var bootOrders = [][]int{{0, 1, 2}, {2, 1, 0}, {1, 0, 2}, {2, 0, 1}, {1, 2, 0}, {0, 2, 1}}

// powerCycle runs one round of TestSitePowersOff.
func (o *office) powerCycle(round int) {
	apart, order := time.Duration(round%2)*30*time.Second, bootOrders[round]
	o.underLoad(fmt.Sprintf("a poweroff within %v and the boot order %v", 2*apart, order), func() {
		o.powerOffAll(apart)
		for _, node := range order {
			o.powerOn(o.nodes[node])
		}
	})
	for _, g := range o.nodes {
		g.MustRun(checkShutdowns)
		if line := journalReplay.FindString(g.Console()); line != "" {
			o.t.Fatalf("%s: %s", g.Name(), line)
		}
	}
}

// powerOffAll powers the nodes off. The owner of the database is the last, so the other nodes take the quorum from it.
func (o *office) powerOffAll(apart time.Duration) {
	nodes := append(slices.DeleteFunc(slices.Clone(o.nodes), func(g *Guest) bool { return g == o.owner }), o.owner)
	for i, g := range nodes {
		time.Sleep(time.Duration(min(i, 1)) * apart)
		g.Start("systemctl poweroff")
	}
	for _, g := range nodes {
		if _, err := g.WaitConsole(haltLine.String(), machineWait); err != nil {
			o.t.Fatal(err)
		}
		o.checkShutdown(g)
	}
}

// routine has the chores of TestSiteRoutine that must not restart the database.
var routine = map[string]string{
	"networkd":   "systemctl restart systemd-networkd",
	"iscsid":     "systemctl restart iscsid",
	"multipathd": "systemctl restart multipathd",
	"udev":       "systemctl restart systemd-udevd",
	"clusterd":   "systemctl restart clusterd",
	"package":    installPackage,
	"logrotate":  "logrotate --force /etc/logrotate.d/blockhouse /etc/logrotate.d/mariadb",
}

// TestSiteRoutine runs each chore on all nodes, and reboots each node, in a generated order. The database may
// restart only when its own node reboots.
func TestSiteRoutine(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	seed := testproc.Seed(t, 1)
	newOffice(t).runRoutine(seed)
}

func (o *office) runRoutine(seed int) {
	steps := append(slices.Sorted(maps.Keys(routine)), "n1", "n2", "n3")
	rand.New(rand.NewPCG(uint64(seed), 0)).Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	for _, step := range steps {
		chore := func() {
			for _, g := range o.nodes {
				if script, isChore := routine[step]; isChore {
					g.MustRun(script)
					o.awaitHealth()
				} else if g.Name() == step {
					o.reboot(g)
				}
			}
			o.awaitRows()
		}
		if step == o.owner.Name() {
			o.underLoad(step, chore)
		} else {
			o.underLoad(step, func() { o.undisturbed(chore) })
		}
	}
	o.step("PROOF %d chores restarted the database only with its own node, and lost no row", len(steps))
}
