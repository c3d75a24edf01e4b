package lab

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/rows"
)

// workday is a cluster that is administered while a verifying client writes to its MariaDB service.
type workday struct {
	*site
	rows *rows.Rows
	// owner runs the service at the start of a round, and other is another machine.
	owner, other *Guest
	// history is the index of the last row of the fence history that a round has checked.
	history uint64
	edits   int
}

const pulledPlug = "pulled plug"

// chores are the rounds of TestServiceAdministration.
var chores = map[string]func(*workday){
	"reboot":              (*workday).rebootOwner,
	"poweroff":            (*workday).powerOffOwner,
	"package upgrade":     (*workday).upgrade,
	"move with a shell":   (*workday).moveWithShell,
	"edit":                (*workday).edit,
	"replica replacement": (*workday).replaceReplica,
	pulledPlug:            (*workday).pullPlug,
}

// TestServiceAdministration runs MariaDB on three machines with systemd, the installed package and
// user-friendly multipath names. No round may lose an acknowledged row or need an operator, and
// only a pulled plug may lead to a fence.
//
// The machines need every processor, so this test is not parallel.
func TestServiceAdministration(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "mariadbd", "mariadb")
	seed, begin := testproc.Number(t, "ADMINISTRATION_SEED", testproc.Seed(t, rand.IntN(1e6))), time.Now()
	w := &workday{site: newCluster(t, 3)}
	t.Logf("ADMINISTRATION_SEED=%d; the cluster is up after %.0f s", seed, time.Since(begin).Seconds())
	w.onEach(`printf 'defaults {\n\tuser_friendly_names yes\n}\n' >/etc/multipath.conf; systemctl reload-or-restart multipathd; sync`)
	w.nodes[0].MustRun(`clusteradm volume create db --size 256M --replicas 2 --timeout 5m
clusteradm service add db --volume db --mkfs ext4 --fs /srv/db --ip 192.0.2.50/24 --mariadb --timeout 9m`)
	w.settle()
	w.owner.MustRun(`grep '^/dev/mapper/mpath[a-z]* /srv/db ' /proc/mounts
mariadb -S /run/mysqld/db.sock -e "CREATE USER app@'%' IDENTIFIED BY 'secret'; GRANT ALL ON *.* TO app@'%'"`)
	w.rows = rows.New(t, 2, w.lab.Net.Hub().Command("mariadb", "--no-defaults", "-h", "192.0.2.50", "-u", "app", "-psecret")...)
	defer w.rows.Halt()

	// Each chore is drawn once before any is drawn again.
	random, round := rand.New(rand.NewPCG(uint64(seed), 0)), 0
	rounds := testproc.Count(t, 2)
	if testproc.Duration(t) > 0 {
		rounds = len(chores)
	}
	var deck []string
	for range testproc.Rounds(t, rounds) {
		round++
		if len(deck) == 0 {
			deck = slices.Sorted(maps.Keys(chores))
			random.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
		}
		t.Logf("%4.0f s: round %d: %s; the service runs on %s", time.Since(begin).Seconds(), round, deck[0], w.owner.Name())
		w.round(deck[0])
		deck = deck[1:]
	}
	count, _, _ := w.rows.Since()
	if !t.Failed() {
		t.Logf("PROOF %d rounds of administration kept all of %d acknowledged rows (ADMINISTRATION_SEED=%d)", round, count, seed)
	}
}

// round does a chore under load, and checks the rows and the fences afterwards.
func (w *workday) round(chore string) {
	victim := w.owner.Name()
	w.rows.Load(100 * time.Millisecond)
	w.awaitRows()
	chores[chore](w)
	w.settle()
	w.awaitRows()
	_, gap, _ := w.rows.Since()
	w.rows.Halt()
	w.t.Logf("the longest pause of the writer was %.1f s", gap.Seconds())
	if lost, ghosts := w.rows.Verify(w.t); len(lost)+len(ghosts) > 0 {
		w.t.Errorf("%s: %d acknowledged rows are lost: %.200s; no client sent %v", chore, len(lost),
			strings.Join(lost, ", "), ghosts)
	}
	var want []string
	if chore == pulledPlug {
		want = []string{victim}
	}
	if got := w.fenced(); !slices.Equal(got, want) {
		w.t.Errorf("%s: fenced %v, want %v:\n%s", chore, got, want, w.other.MustRun("clusteradm fence history"))
	}
}

// settle waits until the cluster is healthy, and finds the service.
func (w *workday) settle() {
	w.awaitHealth()
	service := w.awaitService(w.nodes[0], "db")
	if len(service.Failures) > 0 {
		w.t.Errorf("the service has failed: %q", service.Failures)
	}
	w.owner, w.other = w.named(service.Node)
}

// awaitRows waits until the database has acknowledged more rows.
func (w *workday) awaitRows() {
	before, _, _ := w.rows.Since()
	testwait.Until(w.lab.t, "the database acknowledges rows", machineWait, func() bool {
		n, _, _ := w.rows.Since()
		return n > before+10
	})
}

// fenced returns the nodes that were evicted or fenced since the last call, without planned stops.
func (w *workday) fenced() (nodes []string) {
	history, err := query[api.List[api.FenceEvent]](w.other, "fence history")
	if err != nil {
		w.t.Fatal(err)
	}
	checked := w.history
	for _, e := range history.Items {
		planned := strings.Contains(e.Reason+e.Evidence, "stopped in order")
		if e.Index > checked && (e.Event == "evict" || e.Event == "fenced") && !planned && !slices.Contains(nodes, e.Node) {
			nodes = append(nodes, e.Node)
		}
		w.history = max(w.history, e.Index)
	}
	return nodes
}

// undisturbed fails the test if a chore restarts the database server.
func (w *workday) undisturbed(chore func()) {
	const server = "cat /proc/sys/kernel/random/boot_id; pgrep -ox mariadbd"
	before := w.owner.MustRun(server)
	chore()
	w.awaitHealth()
	if after := w.owner.MustRun(server); after != before {
		w.t.Errorf("the server was restarted: %q became %q", before, after)
	}
}

func (w *workday) rebootOwner() { w.reboot(w.owner) }

func (w *workday) powerOffOwner() {
	w.owner.Start("systemctl poweroff")
	if _, err := w.owner.WaitConsole(haltLine.String(), machineWait); err != nil {
		w.t.Fatal(err)
	}
	w.checkShutdown(w.owner)
	w.awaitRows()
	w.powerOn(w.owner)
}

func (w *workday) pullPlug() {
	if err := w.owner.Kill(); err != nil {
		w.t.Fatal(err)
	}
	w.awaitRows()
	w.powerOn(w.owner)
}

// upgrade installs the package again. That replaces the binaries and runs the maintainer scripts
// as an upgrade to another version does.
func (w *workday) upgrade() {
	w.undisturbed(func() {
		for _, g := range w.nodes {
			g.MustRun(installPackage + "; [ /proc/$(systemctl show -P MainPID clusterd)/exe -ef /usr/sbin/clusterd ]")
			w.awaitHealth()
		}
	})
}

func (w *workday) moveWithShell() {
	shell := w.owner.Start("cd /srv/db; trap '' TERM; echo in the mount; while :; do sleep 5; done")
	testwait.Until(w.lab.t, "the shell is in the mount", machineWait, func() bool { return shell.Output() != "" })
	w.other.MustRun("clusteradm service move db " + w.other.Name() + " --timeout 9m")
	select {
	case <-shell.Done():
	case <-time.After(machineWait):
		w.t.Error("the shell outlives the mount")
	}
}

// edit changes an option of the server, which must restart while its filesystem stays mounted.
func (w *workday) edit() {
	w.edits++
	const mount = "stat -c %i /sys/fs/ext4/dm-*" // each mount creates that directory with a new inode
	before, limit := w.owner.MustRun(mount), fmt.Sprint(200+w.edits)
	w.other.MustRun("clusteradm service edit db --timeout 9m --mariadb=max_connections=" + limit)
	if got := strings.TrimSpace(w.rows.Must(w.t, "SELECT @@max_connections")); got != limit {
		w.t.Errorf("max_connections is %s, want %s", got, limit)
	}
	if after := w.owner.MustRun(mount); after != before {
		w.t.Errorf("the edit mounted the volume again: %q became %q", before, after)
	}
}

// replaceReplica moves the primary replica to the machine that has none.
func (w *workday) replaceReplica() {
	v := w.awaitHealth().Volumes[0]
	spare := w.nodes[slices.IndexFunc(w.nodes, func(g *Guest) bool { return !slices.Contains(v.Replicas, g.Name()) })].Name()
	w.undisturbed(func() {
		w.other.MustRun("clusteradm volume replica replace db " + v.Primary + " " + spare)
		await(w.site, w.other, "volume show db", func(now api.Volume) string {
			if slices.Contains(now.Replicas, v.Primary) || !slices.Contains(now.ISR, spare) {
				return fmt.Sprintf("%+v", now)
			}
			return ""
		})
	})
}
