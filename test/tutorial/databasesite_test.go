package tutorial

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// databaseScripts are the programs of a databaseSite, by their path below its directory @DIR.
var databaseScripts = map[string]string{
	// machine runs a program on the machine $1, which has its own host name and directories, and on
	// which the user mysql has the ID $2. $3 is the run_dir of its clusterd.
	"machine": `exec unshare -mu --propagation private /bin/sh -ec '
name=$1 id=$2 run=$3
shift 3
hostname "$name"
for d in /run/mysqld /var/log/mysql /var/lib/mysql /var/backups /etc/mysql /etc/iscsi /srv @DIR/own; do
	mkdir -p $d; mount -t tmpfs -o mode=755 none $d
done
sed "s/^mysql:x:[0-9]*:[0-9]*:/mysql:x:$id:$id:/" /etc/passwd >/srv/passwd; mount --bind /srv/passwd /etc/passwd
sed "s/^mysql:x:[0-9]*:/mysql:x:$id:/" /etc/group >/srv/group; mount --bind /srv/group /etc/group
chown mysql: /run/mysqld /var/lib/mysql
cp @DIR/my.cnf /etc/mysql
echo InitiatorName=iqn.2026-12.test:$name >/etc/iscsi/initiatorname.iscsi
echo "export PATH=@DIR/bin:@BIN:$PATH BLOCKHOUSE_SOCKET=$run/clusterd.sock" >/srv/env
[ @KIND = mariadb ] || mount -t overlay -o lowerdir=@DIR/earlier:/usr/sbin none /usr/sbin
echo $$ >@DIR/$name.pid
exec "$@"' sh "$@"`,

	"bin/ssh": `name=$1
shift
exec nsenter -t "$(cat @DIR/$name.pid)" -m -u -n bash -o pipefail -c ". /srv/env; $*"`,

	// systemctl starts and stops the server of a machine outside the cluster. $3 is its server_id.
	"bin/systemctl": `if [ $1 = disable ]; then
	@KIND -e SHUTDOWN
	exec flock /srv/running true
fi
if [ @KIND = mariadb ]; then
	[ -d /var/lib/mysql/mysql ] || mariadb-install-db --user=mysql --datadir=/var/lib/mysql --skip-test-db >/dev/null
	set -- mariadbd --log-bin --server-id=$3
else
	[ -d /var/lib/mysql/mysql ] || mysqld --user=mysql --datadir=/var/lib/mysql --initialize-insecure --skip-log-bin
	set -- mysqld --log-bin --server-id=$3 --gtid-mode=ON --enforce-gtid-consistency=ON --mysqlx=OFF
fi
exec flock /srv/running "$@" --user=mysql --datadir=/var/lib/mysql --pid-file=/run/mysqld/mysqld.pid`,

	// apt-get installs the later release series.
	"bin/apt-get": `if [ @KIND = mariadb ]; then
	mount --bind @DIR/later/mariadbd /usr/sbin/mariadbd
	mount --bind @DIR/later/mariadb-upgrade /usr/bin/mariadb-upgrade
else
	mount --bind @DIR/later/mysqld /usr/sbin/mysqld
fi`,
	"earlier/mysqld": `exec @EARLIER/mysqld "$@"`,
	"later/mysqld":   `exec @LATER/../bin/mysqld "$@"`,
	"later/mariadbd": `lib=$(echo @LATER/usr/lib/*-linux-gnu)
exec $lib/ld-linux*.so.? --library-path $lib @LATER/usr/sbin/mariadbd "$@" --lc-messages-dir=@LATER/usr/share/mariadb`,
	"later/mariadb-upgrade": `lib=$(echo @LATER/usr/lib/*-linux-gnu)
exec $lib/ld-linux*.so.? --library-path $lib --argv0 /usr/bin/mariadb-upgrade @LATER/usr/bin/mariadb-upgrade "$@"`,

	// disk is an init script that provides the volume db as the file @DIR/own/disk, because the
	// kernel may have no iSCSI initiator. The reaper recognizes its loop device by that path.
	"disk": `. /srv/env
cd @DIR/own
case $1 in
start)
	setsid clusteradm disk serve db --file @DIR/own/disk >>disk.log 2>&1 &
	echo $! >disk.pid
	for i in $(seq 1200); do [ ! -s disk ] || break; sleep 0.05; done
	[ -s disk ] || { tail -n 3 disk.log; exit 1; }
	blkid -p disk >/dev/null || mkfs.ext4 -q -b 4096 -E nodiscard disk ;;
stop) ! kill $(cat disk.pid) || while kill -0 $(cat disk.pid); do sleep 0.05; done 2>/dev/null ;;
status) [ -s disk ] || exit 3 ;;
esac`,
}

// smallServer is the configuration file of every machine. The default tmpdir would stay behind in the
// /tmp that all machines share.
const smallServer = `[client]
socket = /run/mysqld/mysqld.sock
[mysqld]
socket = /run/mysqld/mysqld.sock
tmpdir = /run/mysqld
innodb_buffer_pool_size = 32M
performance_schema = OFF
`

// databaseSite has the nodes n1 to n3 and the machines old and replica. The user mysql has another ID
// on each.
type databaseSite struct {
	*cluster.Cluster
	t    *testing.T
	kind string // mariadb or mysql
	dir  string
	// series and laterSeries are those of the installed server and of the one that apt-get installs.
	series, laterSeries string
}

func newDatabaseSite(t *testing.T, kind string) *databaseSite {
	testproc.Need(t, "mariadbd", "mariadb-backup", "mkfs.ext4", "fsfreeze", "nsenter", "flock")
	testproc.NeedFUSE(t)
	testproc.NeedRoot(t, "to mount filesystems")
	dir, err := os.MkdirTemp("", "dba") // not t.TempDir, because the server's user needs access
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	must(t, os.Chmod(dir, 0o755))
	d := &databaseSite{t: t, kind: kind, dir: dir}
	d.install()

	net := testnet.New(t)
	bridge := net.Bridge("192.0.2.254/24")
	var ports []*testnet.Port
	for i := 1; i <= 3; i++ {
		ports = append(ports, bridge.Attach(net.Node(fmt.Sprint("n", i)), fmt.Sprintf("192.0.2.%d/24", i)))
	}
	d.Cluster = cluster.New(t, 3, cluster.Apart(ports...), cluster.Profile("wan"), cluster.Config("[lease]\nttl = \"20s\""))
	for i, n := range d.Nodes {
		n.WriteConfig("[iscsi]\ninitiator_name = \"iqn.2026-12.test:" + n.Name + "\"\n")
		n.Programs = filepath.Join(dir, n.Name)
		d.write(n.Name+"/clusterd", fmt.Sprintf(`exec %s/machine %s %d %s %s/clusterd "$@"`, dir, n.Name, 701+i, n.Run, cluster.Bin(t)))
	}
	d.Up()
	for name, host := range map[string]int{"old": 10, "replica": 20} {
		node := bridge.Attach(net.Node(name), fmt.Sprintf("192.0.2.%d/24", host)).Node()
		script := fmt.Sprintf(". /srv/env; systemctl start server %d; exec sleep 1d", max(1, host-10))
		node.Start(testproc.Spec{Name: name, LogDir: d.Nodes[0].Dir, Grace: time.Millisecond,
			Args: []string{dir + "/machine", name, fmt.Sprint(700 + host), "", "/bin/sh", "-c", script}})
	}
	for _, name := range []string{"old", "replica"} {
		d.awaitOutput(name, kind+" -Ne 'SELECT 1'", "1")
	}
	return d
}

// install writes the scripts, and determines the two release series.
func (d *databaseSite) install() {
	earlier, later, config := "", "", smallServer
	servers := []string{"mariadbd", d.dir + "/later/mariadbd"}
	if d.kind == "mysql" {
		earlier, later, config = testproc.EarlierMySQL(d.t), testproc.MySQL(d.t), config+"innodb_redo_log_capacity = 16M\n"
		servers = []string{d.dir + "/earlier/mysqld", d.dir + "/later/mysqld"}
		for _, client := range []string{"mysql", "mysqldump"} {
			d.write("bin/"+client, "exec "+earlier+"/"+client+` "$@"`)
		}
	} else {
		later, config = testproc.LaterMariaDB(d.t), config+"innodb_log_file_size = 16M\n"
	}
	must(d.t, os.WriteFile(d.dir+"/my.cnf", []byte(config), 0o644))
	expand := strings.NewReplacer("@DIR", d.dir, "@BIN", cluster.Bin(d.t), "@KIND", d.kind, "@EARLIER", earlier, "@LATER", later)
	for name, text := range databaseScripts {
		d.write(name, expand.Replace(text))
	}
	for i, series := range []*string{&d.series, &d.laterSeries} {
		out, err := exec.Command(servers[i], "--no-defaults", "--version").Output()
		must(d.t, err)
		_, version, _ := strings.Cut(string(out), " Ver ")
		*series = service.SeriesOf(version)
	}
	if service.CompareSeries(d.series, d.laterSeries) >= 0 {
		d.t.Fatalf("series %s is not later than %s", d.laterSeries, d.series)
	}
}

func (d *databaseSite) write(name, script string) {
	name = filepath.Join(d.dir, name)
	must(d.t, os.MkdirAll(filepath.Dir(name), 0o755))
	writeScript(d.t, name, "#!/bin/sh -e\n"+script+"\n")
}

// databasePatience limits one command or one wait.
const databasePatience = 10 * time.Minute

// on returns the output and the exit status of a command.
func (d *databaseSite) on(machine, command string) (string, int) {
	ctx, cancel := context.WithTimeout(d.t.Context(), databasePatience)
	defer cancel()
	cmd := exec.CommandContext(ctx, d.dir+"/bin/ssh", machine, command)
	cmd.WaitDelay = time.Second
	out, _ := cmd.CombinedOutput() // a command that did not run has the status -1
	return string(out), cmd.ProcessState.ExitCode()
}

func (d *databaseSite) mustRun(machine, command string) {
	d.t.Helper()
	if out, code := d.on(machine, command); code != 0 {
		d.t.Fatalf("%s# %s\n%sexit status %d", machine, command, out, code)
	}
}

func (d *databaseSite) awaitOutput(machine, command, want string) {
	d.t.Helper()
	d.Wait(command+" prints "+want+" on "+machine, databasePatience/4, func() (bool, string) {
		out, _ := d.on(machine, command)
		return strings.TrimSpace(out) == want, out
	})
}

// service returns the service db, or the zero value if there is none.
func (d *databaseSite) service() api.Service {
	s, _ := api.Get[api.Service](d.t.Context(), d.Leader().API(), api.PathServices+"/db")
	return s
}
