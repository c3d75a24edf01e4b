package resource

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// apart runs a supervisor as if on a separate machine, with its own network and its own copies of
// the directories that daemons write to.
const apart = `
for d in /run /var/lib/nfs /var/log; do mount -t tmpfs -o mode=755 none $d; done
mkdir -p /run/lock /run/resource-agents /run/apache2 /run/mysqld /run/postgresql /var/log/apache2 /var/log/nginx /var/log/mysql
touch /var/lib/nfs/etab /var/lib/nfs/rmtab
chown mysql /run/mysqld /var/log/mysql
chown postgres /run/postgresql
ip link set lo up
ip link add v0 type veth peer name v1
ip addr add 192.0.2.1/24 dev v0
ip link set v0 up
ip link set v1 up
exec "$0"`

// debian lists agents from Debian's resource-agents. Each has a script that prepares it in the
// directory @W, and its parameters. why is the expected error of its start.
var debian = []struct {
	agent, before, params, why string
}{
	{agent: "Dummy"},
	{agent: "Delay", params: "startdelay=1 stopdelay=1 mondelay=0"},
	{agent: "anything", params: "binfile=/bin/sleep cmdline_options=1000"},
	{agent: "symlink", before: "touch @W/to", params: "link=@W/link target=@W/to"},
	{agent: "IPaddr2", params: "ip=192.0.2.50 cidr_netmask=24 nic=v0"},
	{agent: "Filesystem", before: "truncate -s 8M @W/fs; mkfs.ext4 -q @W/fs; mkdir @W/mnt",
		params: "device=@W/fs directory=@W/mnt fstype=ext4 options=loop OCF_CHECK_LEVEL=20"},
	{agent: "exportfs", params: "clientspec=192.0.2.0/24 directory=@W fsid=7 options=rw"},
	{agent: "portblock", params: "protocol=tcp portno=3306 action=block"},
	{agent: "apache", before: `cat >@W/conf <<X
ServerRoot @W
ServerName localhost
PidFile /run/apache2/x.pid
Listen 127.0.0.1:8080
ErrorLog /var/log/apache2/error.log
LoadModule mpm_event_module /usr/lib/apache2/modules/mod_mpm_event.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
LoadModule status_module /usr/lib/apache2/modules/mod_status.so
<Location /server-status>
SetHandler server-status
</Location>
X`, params: "configfile=@W/conf httpd=/usr/sbin/apache2 statusurl=http://127.0.0.1:8080/server-status"},
	{agent: "nginx", before: `cat >@W/conf <<X
error_log /var/log/nginx/error.log;
pid /run/nginx.pid;
events { }
http { access_log off; server { listen 127.0.0.1:8081; location /nginx_status { stub_status on; } } }
X`, params: "configfile=@W/conf status8url=http://127.0.0.1:8081/nginx_status"},
	// The server keeps the output of the start action open, but the action must still complete.
	{agent: "mysql", before: `printf '[mysqld]\nskip-networking\ninnodb_log_file_size=8M\ntmpdir=@W/tmp\n' >@W/cnf
install -d -o mysql @W/tmp
mariadb-install-db --user=mysql --datadir=@W/data --tmpdir=@W/tmp --skip-test-db --auth-root-authentication-method=socket --innodb-log-file-size=8M`,
		params: "binary=/usr/sbin/mysqld config=@W/cnf datadir=@W/data user=mysql group=mysql log=/var/log/mysql/x.log " +
			"pid=/run/mysqld/x.pid socket=/run/mysqld/x.sock test_user=root test_table=mysql.user OCF_CHECK_LEVEL=10"},
	{agent: "pgsql", before: `install -d -o postgres @W/data; cd /
setpriv --reuid postgres --regid postgres --clear-groups @PG/initdb -N -D @W/data/d`,
		params: "pgctl=@PG/pg_ctl psql=@PG/psql pgdata=@W/data/d pghost=127.0.0.1 logfile=/var/log/pg.log"},

	{agent: "mariadb", params: "binary=/usr/sbin/mysqld", why: "not configured as master/slave"}, // for replication only
	{agent: "LVM-activate", params: "vgname=nothere vg_access_mode=tagging", why: "doesn't exist"},
	{agent: "nfsserver", params: "nfs_shared_infodir=@W/nfs", why: "locking daemons"}, // needs systemd, or rpcbind
}

// Debian's agents run unmodified, as they do under Pacemaker.
func TestDebiansAgents(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to run the resource agents")
	testproc.Need(t, "unshare", "mariadbd", "apache2", "nginx", "exportfs", "iptables")
	const ocf = "/usr/lib/ocf"
	if _, err := os.Stat(ocf + "/resource.d/heartbeat/Dummy"); err != nil {
		t.Fatal("resource-agents is not installed (make deps)")
	}
	if out, err := exec.Command("unshare", "-mn", "true").CombinedOutput(); err != nil {
		t.Fatalf("this container may not make namespaces: %s", out)
	}
	r := newRig(t, "unshare", "-mn", "--propagation", "private", "sh", "-ec", apart)
	r.OCF = ocf
	if err := os.Chmod(r.dir, 0o755); err != nil { // servers run as their own users
		t.Fatal(err)
	}
	pg, err := filepath.Glob("/usr/lib/postgresql/*/bin")
	if err != nil || len(pg) == 0 {
		t.Fatal("postgresql is not installed (make deps)")
	}
	for _, c := range debian {
		t.Run(c.agent, func(t *testing.T) {
			// The agent nfsserver mounts a directory over /var/lib/nfs, which holds the table of exports.
			if c.agent != "exportfs" {
				t.Parallel()
			}
			here := strings.NewReplacer("@W", filepath.Join(r.dir, c.agent), "@PG", pg[len(pg)-1])
			res, err := r.Run(t.Context(), 2*time.Minute, []string{"PATH=" + path}, "sh", "-ec",
				here.Replace("mkdir -m 755 @W\n"+c.before))
			if err := outcome("prepare", res, err); err != nil {
				t.Fatal(err)
			}
			x := service.Resource{Type: "ocf:heartbeat:" + c.agent, Name: c.agent, Params: map[string]string{}}
			for _, kv := range strings.Fields(c.params) {
				k, v, _ := strings.Cut(here.Replace(kv), "=")
				x.Params[k] = v
			}
			a, j := agent{"heartbeat", c.agent}, job{placed: placed{Resource: &x}, service: "db", supervisor: r}
			do := func(action string, want string) {
				t.Helper()
				if err := a.do(t.Context(), r.Machine, j, action); want == "" && err != nil ||
					want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
					t.Errorf("%s: %v, want %q", action, err, want)
				}
			}
			stopped := errStopped.Error()
			do(probe, stopped)
			do("start", c.why)
			if c.why == "" {
				do("monitor", "")
			}
			do("stop", "")
			do("stop", "") // stop is idempotent
			do(probe, stopped)
		})
	}
}
