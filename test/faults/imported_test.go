package faults

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// ownConfiguration is what the administrator has added to Debian's configuration. The binary log has
// no name, so the server derives one from Debian's pid file.
const ownConfiguration = `[mysqld]
log_bin
server_id = 1
innodb_buffer_pool_size = 32M
innodb_log_file_size = 16M
`

// standaloneServer runs a server outside the cluster with Debian's configuration, on the data directory
// DIR/$1. It creates that directory as the package mariadb-server does.
const standaloneServer = `#!/bin/sh
exec unshare -m --propagation private /bin/sh -ec '
name=$1; shift
mount --bind DIR/hosts /etc/hosts
mkdir -p /run/mysqld
mount -t tmpfs -o mode=1777 none /run/mysqld
install -d -o mysql -g mysql DIR/$name DIR/$name.tmp DIR/sockets
export TMPDIR=DIR/$name.tmp # Any other server that starts deletes the temporary tables in a shared tmpdir.
mariadb-install-db --defaults-extra-file=DIR/own.cnf --rpm --cross-bootstrap --user=mysql --disable-log-bin \
	--skip-test-db --datadir=DIR/$name
exec mariadbd --defaults-extra-file=DIR/own.cnf --user=mysql --datadir=DIR/$name --socket=DIR/sockets/$name "$@"' sh "$@"
`

// standalone is a server outside the cluster.
type standalone struct {
	d      *database
	proc   *testproc.Proc
	client []string // the command line of a client for its root account
}

func (d *database) startStandalone(name string, options ...string) *standalone {
	d.t.Helper()
	s := &standalone{d: d, client: []string{"mariadb", "--no-defaults", "-S", d.dir + "/sockets/" + name}}
	s.proc = d.net.Hub().Start(testproc.Spec{Name: name,
		Args: append([]string{d.write("start-"+name, standaloneServer), name}, options...)})
	d.Wait("the server "+name+" runs", 3*time.Minute, func() (bool, string) {
		out, err := s.try("SELECT 1")
		return err == nil, out
	})
	return s
}

func (s *standalone) try(statements string) (string, error) {
	out, err := exec.CommandContext(s.d.t.Context(), s.client[0], append(s.client[1:], "-e", statements)...).CombinedOutput()
	return string(out), err
}

func (s *standalone) sql(statements string) string {
	s.d.t.Helper()
	out, err := s.try(statements)
	if err != nil {
		s.d.t.Fatalf("%s: %v: %s", statements, err, out)
	}
	return out
}

// hubAddress adds the service's address to the clients' machine, or deletes it.
func (d *database) hubAddress(verb string) {
	d.t.Helper()
	if out, err := d.net.Hub().Run("ip", "address", verb, address+"/32", "dev", "lo"); err != nil {
		d.t.Fatalf("%v: %s", err, out)
	}
}

// TestImportedDatabase brings in a database with a binary log, accounts with host names and a replica,
// and then loses its machine ten times. The replica keeps its configuration throughout. It is behind
// when the old server stops, so it needs the old binary log from the service.
func TestImportedDatabase(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	d := newMachines(t, "mariadb", nil)
	d.write("hosts", "127.0.0.1 localhost\n10.77.0.254 app.example.com\n"+address+" old.example.com\n")
	config := d.write("own.cnf", ownConfiguration)

	d.hubAddress("add")
	old := d.startStandalone("import", "--bind-address="+address)
	replica := d.startStandalone("replica", "--skip-networking", "--server-id=2", "--skip-log-bin", "--slave-net-timeout=2")
	old.sql("CREATE USER acked@'%.example.com' IDENTIFIED BY 'secret', repl@'%.example.com' IDENTIFIED BY 'secret'; " +
		"GRANT ALL ON acked.* TO acked@'%.example.com'; GRANT REPLICATION SLAVE ON *.* TO repl@'%.example.com'")
	replica.sql("CHANGE MASTER TO MASTER_HOST = '" + address + "', MASTER_USER = 'repl', MASTER_PASSWORD = 'secret', " +
		"MASTER_USE_GTID = slave_pos, MASTER_CONNECT_RETRY = 1; START SLAVE")
	d.startClients()
	d.writes()
	replica.sql("STOP SLAVE")
	d.writes()
	old.sql("SHUTDOWN")
	select {
	case <-old.proc.Done():
	case <-time.After(3 * time.Minute):
		t.Fatal("the old server did not shut down")
	}
	d.hubAddress("del")
	replica.sql("START SLAVE")

	d.addService("mariadb", map[string]string{"config": config}, false)
	d.writes()
	d.survives("mariadb with an imported database and a replica", testproc.Count(t, 10), func() { d.verifyReplica(replica) })
}

// verifyReplica waits until a replica has caught up, and checks that it has every acknowledged row.
func (d *database) verifyReplica(replica *standalone) {
	d.t.Helper()
	position := strings.TrimSpace(d.rows.Must(d.t, "SELECT @@gtid_binlog_pos"))
	d.Wait("the replica reaches "+position, 3*time.Minute, func() (bool, string) {
		return strings.HasSuffix(replica.sql("SELECT @@gtid_slave_pos"), "\n"+position+"\n"), replica.sql(`SHOW SLAVE STATUS\G`)
	})
	want := d.rows.Fork(func() {}, replica.client...)
	if lost, ghosts := want.Verify(d.t); len(lost)+len(ghosts) > 0 {
		d.t.Errorf("the replica has lost %d acknowledged rows, and has %d rows that no client sent", len(lost), len(ghosts))
	}
}
