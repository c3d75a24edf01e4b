package faults

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/rows"
)

// machine is a wrapper script that runs clusterd as if on a separate machine. It gets its own
// initiator name and its own mounts, which disappear when its last process exits. DIR is the
// directory under which every machine has its mounts. MYSQL is a directory with a server binary
// that is not installed on this host.
const machine = `#!/bin/sh
exec unshare -m --propagation private /bin/sh -ec '
mkdir -p /run/mysqld /var/log/mysql /etc/iscsi
for d in /run/mysqld /var/log/mysql /etc/iscsi DIR/own; do mount -t tmpfs -o mode=755 none $d; done
mkdir DIR/own/db
test -z "MYSQL" || mount -t overlay -o "lowerdir=MYSQL:/usr/sbin" none /usr/sbin
test ! -e DIR/hosts || mount --bind DIR/hosts /etc/hosts
echo InitiatorName=iqn.2026-11.test:NODE >/etc/iscsi/initiatorname.iscsi
echo "adm=\"BIN/clusteradm --socket RUN/clusterd.sock\"" >DIR/own/env
exec BIN/clusterd "$@"' sh "$@"
`

// disk is an init script that mounts the volume db without the kernel's iSCSI initiator, by
// exposing it as a file through our own initiator. It records whether two machines ever have the
// volume at the same time. If DIR/import exists, it moves that directory to the volume first.
const disk = `#!/bin/sh
cd DIR/own; . ./env
case $1 in
start)
	umount -l db 2>/dev/null
	exec 9>DIR/lock
	flock -n 9 || echo two >>DIR/two
	setsid $adm disk serve VOLUME --file DIR/own/disk >>log 2>&1 &
	echo $! >pid
	for i in $(seq 600); do test -s disk && break; sleep 0.05; done
	test -s disk || { tail -n 3 log; exit 1; }
	blkid -p disk >/dev/null || mkfs.ext4 -q -E nodiscard disk
	mount -o loop,noatime disk db 9>&- || exit
	test ! -d DIR/import || { cp -a DIR/import db/mysql && sync -f db && rm -r DIR/import; } ;;
stop)
	umount db && kill $(cat pid) && while kill -0 $(cat pid); do sleep 0.05; done 2>/dev/null ;;
status) mountpoint -q db ;;
esac
`

// database is a database server that runs on one of three machines, on a volume with two replicas.
type database struct {
	*field
	t     *testing.T
	dir   string // directory shared by all machines
	owner string
	rows  *rows.Rows
}

// address is the service's IP address.
const address = "10.77.0.50"

// newDatabase starts a database of the given kind (mariadb or mysql) and clients that write to it.
// off lists safety rules to disable on every node. If there are any, the database uses a LUN that
// every initiator may access.
func newDatabase(t *testing.T, kind string, off ...mutation.Rule) *database {
	t.Helper()
	d := newMachines(t, kind, off)
	users := d.write("users.sql", "CREATE USER IF NOT EXISTS acked@'%' IDENTIFIED BY 'secret';\nGRANT ALL ON *.* TO acked@'%';\n")
	d.addService(kind, map[string]string{"init-file": users, "loose-innodb-log-file-size": "16M", "innodb-buffer-pool-size": "32M"},
		len(off) > 0)
	d.startClients()
	return d
}

// write creates an executable file in the shared directory, and returns its path. more has pairs of
// placeholders and their values. Only whole words are placeholders, so TMPDIR stays as it is.
func (d *database) write(name, text string, more ...string) string {
	d.t.Helper()
	name = filepath.Join(d.dir, name)
	for pair := range slices.Chunk(append(more, "DIR", d.dir, "BIN", cluster.Bin(d.t)), 2) {
		text = regexp.MustCompile(`\b`+pair[0]+`\b`).ReplaceAllLiteralString(text, pair[1])
	}
	if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o755)); err != nil {
		d.t.Fatal(err)
	}
	return name
}

// newMachines prepares three machines without starting them.
func newMachines(t *testing.T, kind string, off []mutation.Rule) *database {
	t.Helper()
	testproc.Need(t, "mariadbd", "mariadb", "mkfs.ext4", "losetup", "flock")
	testproc.NeedFUSE(t)
	testproc.NeedRoot(t, "to mount a filesystem")
	mysql := ""
	if kind == "mysql" {
		mysql = testproc.MySQL(t)
	}
	dir, err := os.MkdirTemp("", "db") // not t.TempDir, because the server's user needs access
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(dir, "own"), 0o755); err != nil {
		t.Fatal(err)
	}

	d := &database{field: newField(t, 3, cluster.Profile("fast")), t: t, dir: dir}
	rules := ""
	for _, r := range off {
		rules += string(r) + ","
	}
	for _, n := range d.Nodes {
		n.Env = []string{testproc.MutationEnv + "=" + rules}
		n.WriteConfig("[iscsi]\ninitiator_name = \"iqn.2026-11.test:" + n.Name + "\"\n")
		n.Programs = filepath.Dir(d.write(n.Name+"/clusterd", machine, "NODE", n.Name, "RUN", n.Run, "MYSQL", mysql))
	}
	return d
}

// addService starts the machines, and the service with the given options of its server. With open, its
// disk is a LUN that every initiator may access.
func (d *database) addService(kind string, options map[string]string, open bool) {
	t := d.t
	t.Helper()
	d.up()
	add := api.ServiceAdd{Name: "db"}
	volume := "db"
	var err error
	if !open {
		_, err = api.Post[api.Volume](t.Context(), d.lead(), api.PathVolumes,
			api.VolumeCreate{Name: "db", Size: 256 << 20, Replicas: 2})
	} else { // any initiator can access the LUN; n3 never fails
		target := d.Nodes[0].OpenTarget(t.Context(), "disks")
		_, err = api.Post[api.LUN](t.Context(), d.lead(), api.PathLUNs,
			api.LUNCreate{Target: target, Volume: "db", Size: 256 << 20, Replicas: 1, LUN: 1, Node: "n3"})
		volume, add.Nodes = fmt.Sprintf("iscsi://%s:3260/%s/1", d.Nodes[2].IP, target), []string{"n1", "n2"}
	}
	if err != nil {
		t.Fatal(err)
	}
	// The default tmpdir would stay behind in the /tmp that all machines share.
	params := map[string]string{"datadir": d.dir + "/own/db/mysql", "bind-address": address, "tmpdir": "/run/mysqld"}
	maps.Copy(params, options)
	add.Resources = []api.ServiceResource{
		{Type: "ip", Name: "address", Params: map[string]string{"address": address}},
		{Type: "script", Name: "disk", Params: map[string]string{"path": d.write("disk", disk, "VOLUME", volume)}},
		{Type: kind, Name: kind, Params: params},
	}
	if _, err = api.Post[api.Service](t.Context(), d.lead(), api.PathServices, add); err != nil {
		t.Fatal(err)
	}
	d.runs("")
}

// startClients creates the table, and starts the clients that write to it.
func (d *database) startClients() {
	d.t.Helper()
	d.rows = rows.New(d.t, 4, d.net.Hub().Command("mariadb", "--no-defaults", "-h", address, "-u", "acked", "-psecret")...)
	d.rows.Load(5 * time.Millisecond)
	d.t.Cleanup(d.rows.Halt)
}

func (d *database) lead() *api.Client { return d.Leader().API() }

// runs waits until the service is started on a node other than not.
func (d *database) runs(not string) {
	d.t.Helper()
	d.Wait("the service runs", 2*time.Minute, func() (bool, string) {
		s, err := api.Get[api.Service](d.t.Context(), d.lead(), api.PathServices+"/db")
		d.owner = s.Node
		return err == nil && s.State == api.ServiceStarted && s.Node != not, cluster.JSON(s)
	})
}

// writes waits until new rows are acknowledged.
func (d *database) writes() {
	d.t.Helper()
	before, _, _ := d.rows.Since()
	d.Wait("rows are written", time.Minute, func() (bool, string) {
		now, gap, why := d.rows.Since()
		return now > before+20, fmt.Sprint(now-before, " rows, a gap of ", gap, ": ", why)
	})
}

// inSync waits until all replicas are in sync, so that the volume can survive the loss of a
// machine.
func (d *database) inSync() {
	d.t.Helper()
	d.healthy(time.Minute)
	d.Wait("all replicas are in sync", time.Minute, func() (bool, string) {
		v, err := api.Get[api.Volume](d.t.Context(), d.lead(), api.PathVolumes+"/db")
		return err == nil && v.State == "ready" && len(v.ISR) == len(v.Replicas), cluster.JSON(v)
	})
}

// silence removes the service's address from a killed machine, whose kernel would otherwise keep
// responding on it.
func (d *database) silence(node string) {
	d.t.Helper()
	if out, err := d.port[node].Node().Run("sh", "-c", "ip addr del "+address+"/32 dev $(ip -o addr show to "+address+
		" | awk '{ print $2 }')"); err != nil {
		d.t.Fatalf("%v: %s", err, out)
	}
}

// TestMariaDB checks that a MariaDB service survives the loss of its machine. No acknowledged row
// may be lost, and the service must never run twice.
func TestMariaDB(t *testing.T) {
	newDatabase(t, "mariadb").survives("mariadb", testproc.Count(t, 2), func() {})
}

// TestMySQL is TestMariaDB for a MySQL server.
func TestMySQL(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	newDatabase(t, "mysql").survives("mysql", testproc.Count(t, 2), func() {})
}

// survives repeatedly kills the machine that runs the database and verifies the rows. It calls
// verifyMore when the clients have stopped and the server still runs.
func (d *database) survives(kind string, losses int, verifyMore func()) {
	t, began := d.t, time.Now()
	step := func(what string) { t.Logf("%5.1f s  %s", time.Since(began).Seconds(), what) }
	step("it runs on " + d.owner)
	for range losses {
		d.inSync()
		d.runs("") // the service may have moved meanwhile
		d.rows.Mark()
		lost := d.owner
		lose(t, d.Node(lost))
		d.silence(lost)
		d.runs(lost)
		d.writes()
		_, gap, _ := d.rows.Since()
		step(fmt.Sprintf("%s is lost, %s has it; the longest pause was %.1f s", lost, d.owner, gap.Seconds()))
		d.Node(lost).Start() // with a new boot ID
	}
	d.rows.Halt()
	count, _, _ := d.rows.Since()
	lost, ghosts := d.rows.Verify(t)
	if len(lost) > 0 || len(ghosts) > 0 {
		t.Errorf("of %d acknowledged rows %d are lost: %v; no client sent %v", count, len(lost), lost[:min(5, len(lost))], ghosts)
	}
	verifyMore()
	yes := true
	if _, err := api.Post[api.Service](t.Context(), d.lead(), api.PathServices+"/db",
		api.ServiceChange{Disabled: &yes}); err != nil {
		t.Error(err)
	}
	d.Wait("it stops in order", time.Minute, func() (bool, string) {
		s, err := api.Get[api.Service](t.Context(), d.lead(), api.PathServices+"/db")
		return err == nil && s.State == api.ServiceDisabled && s.Node == "", cluster.JSON(s)
	})
	if _, err := os.Stat(filepath.Join(d.dir, "two")); err == nil {
		t.Error("two machines had the disk at the same time")
	}
	if !t.Failed() {
		t.Logf("PROOF %d lost machines under a server of %s: %d rows acknowledged, 0 lost, never two owners",
			losses, kind, count)
	}
}

// TestMariaDBUnfenced is the negative control for TestMariaDB. Without fencing, a paused machine
// resumes and runs concurrently with the next owner, and the checks of TestMariaDB must detect the
// damage.
func TestMariaDBUnfenced(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	d := newDatabase(t, "mariadb", mutation.TargetsCut, mutation.ServiceEndsWithLease)
	t.Cleanup(func() { // with these rules off, nothing stops automatically
		d.heal()
		for _, n := range d.Nodes {
			if n.Running() {
				lose(t, n)
			}
		}
	})
	const rounds = 5
	for i := range rounds {
		d.inSync()
		old := d.owner
		thaw := d.freezeAll(d.Node(old))
		d.cut(d.Node(old)) // a paused machine does not respond on the network
		d.runs(old)
		d.writes()
		d.port[old].Up()
		thaw()
		time.Sleep(10 * time.Second) // the old server writes out its buffers
		d.writes()
		lose(t, d.Node(old))
		d.silence(old)

		// Kill the new server, because its cache hides the damage.
		for _, pid := range d.processes(d.Node(d.owner)) {
			if named(pid) == "mariadbd" {
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
		}
		d.rows.Halt()
		count, _, _ := d.rows.Since()
		up := false
		for end := time.Now().Add(90 * time.Second); !up && time.Now().Before(end); time.Sleep(time.Second) {
			_, err := d.rows.Ask(t.Context(), "SELECT COUNT(*) FROM acked.t")
			up = err == nil
		}
		if !up {
			t.Logf("PROOF without fences, after %d losses: the server does not start any more, and all of %d rows are lost", i+1, count)
			return
		}
		if lost, _ := d.rows.Verify(t); len(lost) > 0 {
			t.Logf("PROOF without fences, after %d losses: of %d acknowledged rows %d are lost", i+1, count, len(lost))
			return
		}
		d.Node(old).Start()
		d.rows.Load(5 * time.Millisecond)
	}
	t.Errorf("without fences nothing is lost in %d losses: TestMariaDB proves nothing", rounds)
}

// named returns the command name of a process.
func named(pid int) string {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)) // empty if the process has exited
	return strings.TrimSpace(string(b))
}

// freezeAll stops all processes of a machine and returns a function that resumes them. The
// clusteradm process that serves the machine's disk keeps running, without any users, because the
// host's kernel queries it when another machine mounts.
func (d *database) freezeAll(n *cluster.Node) (thaw func()) {
	pids := slices.DeleteFunc(d.processes(n), func(pid int) bool { return named(pid) == "clusteradm" })
	signal(pids, stop)
	thaw = sync.OnceFunc(func() { signal(pids, cont) })
	d.broke("frozen "+n.Name, thaw)
	return thaw
}

// processes returns the PIDs in a machine's mount namespace.
func (d *database) processes(n *cluster.Node) (out []int) {
	mounts := func(pid string) string { at, _ := os.Readlink("/proc/" + pid + "/ns/mnt"); return at }
	own := mounts(strconv.Itoa(n.Proc().PID()))
	all, err := filepath.Glob("/proc/[0-9]*")
	if err != nil || own == "" || own == mounts("self") {
		d.t.Fatalf("%s is no machine of its own: %v", n.Name, err)
	}
	for _, p := range all {
		if pid, err := strconv.Atoi(filepath.Base(p)); err == nil && mounts(filepath.Base(p)) == own {
			out = append(out, pid)
		}
	}
	return out
}

// lose immediately kills a machine, including all of its processes and everything that it holds in
// memory.
func lose(t *testing.T, n *cluster.Node) {
	t.Helper()
	mounts := func(pid string) string { at, _ := os.Readlink("/proc/" + pid + "/ns/mnt"); return at }
	own := mounts(strconv.Itoa(n.Proc().PID()))
	if own == "" || own == mounts("self") {
		t.Fatalf("%s is no machine of its own", n.Name)
	}
	// Hold a reference to the mount namespace, because the last process to release it unmounts its
	// filesystems. That must not be the process that serves their backing file: it would wait for
	// itself, and every sync(2) on this host would wait for it.
	hold, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", n.Proc().PID()))
	if err != nil {
		t.Fatal(err)
	}
	defer hold.Close()

	n.PowerCut()
	killed := map[string]bool{}
	for again := true; again; { // until no process is left that could start another
		again = false
		all, err := filepath.Glob("/proc/[0-9]*")
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range all {
			if pid, err := strconv.Atoi(filepath.Base(p)); err == nil && mounts(filepath.Base(p)) == own {
				again = syscall.Kill(pid, syscall.SIGKILL) == nil || again
				killed[p] = true
			}
		}
	}
	for p := range killed {
		testwait.Until(t, p+" exits", time.Minute, func() bool { return dead(p) })
	}
}

// dead reports whether a process has exited and released all of its resources.
func dead(proc string) bool {
	threads, err := os.ReadDir(proc + "/task")
	if err != nil {
		return true
	}
	b, _ := os.ReadFile(proc + "/stat")
	return len(threads) == 1 && strings.Contains(string(b), ") Z ")
}
