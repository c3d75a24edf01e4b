package snapshots

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/service/statefile"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/rows"
)

// privateNode runs clusterd with its own mounts, which disappear with its last process.
const privateNode = `#!/bin/sh
exec unshare -m --propagation private /bin/sh -ec '
mkdir -p /var/log/mysql
mount -t tmpfs -o mode=755 none /var/log/mysql
exec @BIN/clusterd "$@"' sh "$@"
`

// servedDisk is an init script that mounts the volume sqldata without the kernel's iSCSI initiator. Its
// status fails while the filesystem is frozen, like a health check with a short timeout.
const servedDisk = `#!/bin/sh
cd @DIR
case $1 in
start)
	echo >>starts
	setsid @BIN/clusteradm --socket @RUN/clusterd.sock disk serve sqldata --file @DIR/disk >>log 2>&1 &
	echo $! >pid
	for i in $(seq 1200); do test -s disk && break; sleep 0.05; done
	test -s disk || { tail -n 3 log; exit 1; }
	blkid -p disk >/dev/null || mkfs.ext4 -q -b 4096 -E nodiscard disk
	mkdir -p db
	exec mount -o loop,noatime disk db ;;
stop) umount db && kill $(cat pid) && while kill -0 $(cat pid); do sleep 0.05; done 2>/dev/null ;;
status) mountpoint -q db || exit 3; ! grep -qs frozen @MARKER/quiesce.json ;;
esac
`

// recoverClone serves the volume $1, checks that its filesystem needs no repair and no replay of
// the journal, and runs MariaDB on it until the standard input is closed.
const recoverClone = `#!/bin/sh -e
mkdir -p @DIR/$1/db; cd @DIR/$1
@BIN/clusteradm --socket @RUN/clusterd.sock disk serve $1 --file $PWD/disk &
disk=$!
trap 'umount db || true; kill $disk; wait' EXIT
until test -s disk; do kill -0 $disk; sleep 0.02; done
if dumpe2fs -h disk | grep needs_recovery; then exit 1; fi
e2fsck -fn disk
mount -o loop,noatime disk db
install -d -o mysql tmp
mariadbd --no-defaults --tmpdir=$PWD/tmp --user=mysql --datadir=$PWD/db/mysql --socket=@DIR/run/clone.sock --skip-networking \
	--innodb-log-file-size=8M --innodb-buffer-pool-size=16M --innodb-buffer-pool-load-at-startup=0 \
	--innodb-temp-data-file-path=ibtmp1:3M:autoextend &
cat
kill -9 $!; wait $! || true
`

// databaseSite is a cluster in which n2 runs the MariaDB service db under load.
type databaseSite struct {
	*site
	dir  string
	rows *rows.Rows
}

func (d *databaseSite) script(name, text string) string {
	name, run := filepath.Join(d.dir, name), d.Node("n2").Run
	text = strings.NewReplacer("@DIR", d.dir, "@BIN", cluster.Bin(d.t), "@RUN", run, "@MARKER", statefile.Dir(run)+"/db").Replace(text)
	d.must(os.WriteFile(name, []byte(text), 0o755))
	return name
}

func (d *databaseSite) client(socket string) []string {
	return []string{"mariadb", "--no-defaults", "-S", d.dir + "/run/" + socket}
}

// newDatabaseSite starts the service. placement has the flags that place the replicas of its volume.
func newDatabaseSite(t *testing.T, placement string) *databaseSite {
	testproc.Need(t, "mariadbd", "mariadb", "mkfs.ext4", "fsfreeze", "unshare")
	testproc.NeedFUSE(t)
	testproc.NeedRoot(t, "to mount a filesystem")
	dir, err := os.MkdirTemp("", "db") // not t.TempDir, because the server's user needs access
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	d := &databaseSite{site: &site{Cluster: cluster.New(t, 3, cluster.Profile("wan")), t: t}, dir: dir}
	d.must(errors.Join(err, os.Chmod(dir, 0o755)))
	d.Node("n2").WriteConfig("[iscsi]\ninitiator_name = \"iqn.2026-12.test:n2\"\n")
	d.Node("n2").Programs = filepath.Dir(d.script("clusterd", privateNode))
	d.script("recover", recoverClone)
	d.Up()
	d.adm("volume create sqldata --size 256M " + placement)
	_, err = api.Post[api.Service](t.Context(), d.node().API(), api.PathServices, api.ServiceAdd{Name: "db",
		Nodes: []string{"n2"}, Resources: []api.ServiceResource{
			{Type: "script", Name: "disk", Params: map[string]string{"path": d.script("served", servedDisk)}},
			{Type: "mariadb", Name: "sql", Params: map[string]string{"datadir": dir + "/db/mysql", "socket": dir + "/run/db.sock",
				"tmpdir": dir + "/run", "skip-networking": "", "innodb-log-file-size": "8M", "innodb-buffer-pool-size": "16M"}}}})
	d.must(err)
	await(d.site, "the service runs", api.PathServices+"/db", func(s api.Service) bool { return s.State == api.ServiceStarted })
	d.rows = rows.New(t, 4, d.client("db.sock")...)
	d.rows.Load(50 * time.Millisecond)
	t.Cleanup(d.rows.Halt)
	return d
}

func (d *databaseSite) awaitRows() {
	before, _, _ := d.rows.Since()
	d.Wait("rows are written", patience, func() (bool, string) {
		now, _, why := d.rows.Since()
		return now > before+8, why
	})
}

// verifyClone starts MariaDB on a new clone of a snapshot, without waiting for the copy.
func (d *databaseSite) verifyClone(name string, want *rows.Rows) {
	d.adm("snapshot clone sqldata " + name + " " + name + " --replicas 1")
	var log strings.Builder
	cmd := exec.Command("unshare", "-m", "--propagation", "private", d.dir+"/recover", name)
	cmd.Stdout, cmd.Stderr = &log, &log
	stop, err := cmd.StdinPipe()
	d.must(errors.Join(err, cmd.Start()))
	defer func() {
		_ = stop.Close()
		if cmd.Wait() != nil || d.t.Failed() {
			d.t.Fatalf("recovery of %s:\n%s", name, &log)
		}
	}()
	if lost, ghosts := want.Verify(d.t); len(lost)+len(ghosts) > 0 {
		d.t.Errorf("%s has lost %d acknowledged rows, and has %d rows from after the snapshot", name, len(lost), len(ghosts))
	}
	if out := want.Must(d.t, "CHECK TABLE acked.t"); !strings.HasSuffix(out, "\tOK\n") {
		d.t.Errorf("%s: %s", name, out)
	}
}

// missDeadline requests a snapshot while another backup holds the database's backup lock.
func (d *databaseSite) missDeadline() {
	client := d.client("db.sock")
	backup := exec.CommandContext(d.t.Context(), client[0], append(client[1:], "--unbuffered")...)
	in, inErr := backup.StdinPipe()
	out, outErr := backup.StdoutPipe()
	d.must(errors.Join(inErr, outErr, backup.Start()))
	fmt.Fprintln(in, "BACKUP STAGE START; SELECT 1;")
	_, err := out.Read(make([]byte, 16))
	d.must(err)
	d.t.Log(d.refused(api.CodeConflict, "service snapshot db late --max-freeze 1s"))
	d.must(errors.Join(in.Close(), backup.Wait()))
	d.refused(api.CodeNotFound, "snapshot show sqldata late")
	d.awaitRows()
}

// runSchedules runs a schedule of snapshots and one of backups twice. Each keeps one consistent
// snapshot, and the second backup is incremental. The schedule of backups leaves the snapshot of an
// earlier schedule with its name alone.
func (d *databaseSite) runSchedules() {
	d.refused(api.CodeNotFound, "schedule add snapshot x --when monthly --service other")
	d.refused(api.CodeUsage, "schedule add snapshot x --when monthly --service db --volume sqldata")
	d.refused(api.CodeUsage, "schedule add snapshot x --when monthly --max-freeze 5s")
	d.adm("backup repository add offsite " + d.t.TempDir())
	d.adm("schedule add snapshot regular --when monthly --service db --max-freeze 45s --keep 1")
	d.adm("schedule add snapshot nightly --when monthly --volume sqldata")
	d.adm("schedule run nightly --wait")
	d.adm("schedule remove nightly --yes")
	d.adm("schedule add backup nightly --when monthly --service db --max-freeze 45s --repository offsite")
	for earlier, name := range []string{"regular", "nightly"} {
		d.adm("schedule run " + name + " --wait")
		d.adm("schedule run " + name + " --wait")
		await(d.site, "schedule "+name+" keeps one consistent snapshot", api.PathSnapshots, func(l api.List[api.Snapshot]) bool {
			own := slices.DeleteFunc(slices.Clone(l.Items), func(s api.Snapshot) bool { return !strings.HasPrefix(s.Name, name) })
			all := len(own)
			return all == 1+earlier && len(slices.DeleteFunc(own, func(s api.Snapshot) bool { return !s.Consistent })) == 1
		})
	}
	if run := admJSON[api.Schedule](d.site, "schedule show nightly").Runs[0]; !strings.Contains(run.Items[0].Detail, "incremental") {
		d.t.Errorf("the second backup: %s", cluster.JSON(run))
	}
}

func TestServiceSnapshots(t *testing.T) {
	d := newDatabaseSite(t, "--replicas 2")
	d.refused(api.CodeUsage, "service snapshot db --max-freeze 1h")
	d.refused(api.CodeNotFound, "service snapshot other")
	count := testproc.Count(t, 2)
	for i := range count {
		d.awaitRows()
		name, began := fmt.Sprint("s", i), time.Now()
		want := d.rows.Fork(func() {
			if g := admJSON[api.SnapshotGroup](d.site, "service snapshot db "+name+" --max-freeze 45s"); !g.Snapshots[0].Consistent {
				t.Fatalf("the snapshot is not consistent: %s", cluster.JSON(g))
			}
		}, d.client("clone.sock")...)
		took := time.Since(began)
		d.verifyClone(name, want)
		d.adm("volume delete " + name + " --now --yes")
		acked, _, _ := want.Since()
		t.Logf("%s took %v, and its clone has all %d rows", name, took.Round(time.Millisecond), acked)
	}
	d.refused(api.CodeExists, "service snapshot db s0")
	d.missDeadline()
	d.runSchedules()
	if starts, err := os.ReadFile(d.dir + "/starts"); len(starts) != 1 {
		t.Errorf("the service was started %d times: %v", len(starts), err)
	}
	d.rows.Halt()
	d.adm("service stop db")
	await(d.site, "the service stops", api.PathServices+"/db", func(s api.Service) bool { return s.Node == "" })
	d.refused(api.CodeRefused, "service snapshot db")
	d.adm("schedule run regular --wait")
	if run := admJSON[api.Schedule](d.site, "schedule show regular").Runs[0]; run.Skipped != 1 || run.Done != 0 {
		t.Errorf("a run for the stopped service: %s", cluster.JSON(run))
	}
	if !t.Failed() {
		t.Logf("PROOF %d snapshots of MariaDB under load: each recovered as a clone with every acknowledged row", count)
	}
}

// TestADatabaseOutlastsItsVolume kills the only node of a volume that the service does not name, until
// the health check has failed. The server has only waited for its disk, so it must not be restarted.
func TestADatabaseOutlastsItsVolume(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	d := newDatabaseSite(t, "--node n3")
	d.adm("service edit db --check-interval 1s --check-timeout sql=30s")
	d.awaitRows()
	d.Node("n3").Kill() // an orderly stop would stop the service first
	await(d.site, "the service waits for its volume", api.PathServices+"/db",
		func(s api.Service) bool { return s.State == api.ServiceFailed && s.For == api.ForVolume })
	d.Node("n3").Start()
	await(d.site, "the service runs", api.PathServices+"/db", func(s api.Service) bool { return s.State == api.ServiceStarted })
	d.awaitRows()
	if starts, err := os.ReadFile(d.dir + "/starts"); len(starts) != 1 {
		t.Errorf("the service was started %d times: %v", len(starts), err)
	}
	d.rows.Halt()
	d.adm("service stop db")
}
