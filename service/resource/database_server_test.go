package resource

import (
	"database/sql"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	client "github.com/go-sql-driver/mysql"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// realServer is a service with a real database server.
type realServer struct {
	*rig
	kind   database
	spec   *service.Spec
	params map[string]string
	job    job
	local  string // local simulates the node's own disk.
	// password is the password of the root account.
	password string
}

// TestDatabases takes each server through its lifecycle. The steps share one data directory,
// because creating one is slow.
func TestDatabases(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "mariadbd", "mariadb", "mariadb-install-db", "mariadb-upgrade", "setpriv")
	testproc.NeedRoot(t, "because the server switches to its own user")
	t.Run("mariadb", func(t *testing.T) { t.Parallel(); serves(t, mariadb, path) })
	t.Run("mysql", func(t *testing.T) { t.Parallel(); serves(t, mysql, testproc.MySQL(t)+":"+path) })
}

func serves(t *testing.T, x database, programs string) {
	s := &realServer{rig: newRig(t), kind: x, local: otherFilesystem(t)}
	s.Path, s.RotatesLogs = programs, func() bool { return true }
	t.Cleanup(s.Close)
	if err := os.Chmod(s.dir, 0o755); err != nil { // The server runs as another user.
		t.Fatal(err)
	}
	s.params = map[string]string{"datadir": filepath.Join(s.dir, "data", "mysql"),
		"socket": filepath.Join(s.dir, "run", "s.sock"), "skip-networking": "",
		"config": filepath.Join(s.dir, "own.cnf"), "innodb-buffer-pool-size": "16M", "loose-innodb-log-file-size": "8M",
		"performance-schema": "OFF", "report-password": ` a"b'c\n#d `}
	s.spec = spec(service.Resource{Type: strings.ToLower(x.name), Name: "sql", Params: s.params})
	s.spec.Name = filepath.Base(s.dir) // The name of the service is also that of its log.
	s.job = job{placed: placed{Resource: &s.spec.Resources[0]}, service: s.spec.Name, supervisor: s.rig}
	l, err := x.newLaunch(s.Machine, s.job, nil)
	if err != nil {
		t.Fatal(err)
	}
	rotated := strings.TrimSuffix(x.log(s.job), ".log") + rotatedExtension
	for _, path := range []string{x.log(s.job), rotated, rotated + ".1", "/tmp/" + l.tmpdirName()} {
		claim(t, path)
	}

	s.failedInitialization()
	s.unsafeConfigurationFile()
	s.secretOption()
	s.comparedStandby()
	s.quietCheck()
	s.removedTmpdir()
	s.reportedConditions()
	s.persistedReadOnly()
	s.snapshotLock()
	s.otherUsersAreDenied()
	s.rotatedLog()
	s.busyServer()
	s.hungServer()
	s.takeOverOldService()
	s.withoutAccount()
	s.failedStarts()
}

// configure writes the configuration file. It always has a setting that must already apply to the
// initialization.
func (s *realServer) configure(lines ...string) {
	s.t.Helper()
	text := strings.ReplaceAll("[mysqld]\nlower_case_table_names=1\n"+strings.Join(lines, "\n")+"\n", "LOCAL", s.local)
	if err := os.WriteFile(s.params["config"], []byte(text), 0o644); err != nil {
		s.t.Fatal(err)
	}
}

func (s *realServer) start() {
	s.t.Helper()
	// The test's directory simulates the filesystem of the service, which is already mounted.
	whole := spec(service.Resource{Type: "fs", Params: map[string]string{"directory": s.dir}})
	whole.Name = s.spec.Name
	if f, _ := s.TryPart(s.t.Context(), s.rig, whole, s.spec); f != nil {
		s.t.Fatalf("%s\n%s", f.Text(), s.logText())
	}
}

func (s *realServer) stop() {
	s.t.Helper()
	if err := s.Stop(s.t.Context(), s.rig, s.spec); err != nil {
		s.t.Fatal(err)
	}
}

func (s *realServer) refused(want ...string) {
	s.t.Helper()
	f := s.Start(s.t.Context(), s.rig, s.spec)
	for _, w := range want {
		if f == nil || !strings.Contains(f.Why, w) {
			s.t.Fatalf("start: got %+v, want %q", f, w)
		}
	}
}

func (s *realServer) healthy(when string) {
	s.t.Helper()
	if got := s.findings(when); got != "" {
		s.t.Errorf("%s: the check reports %s", when, got)
	}
}

// commits fails the test unless a health check changes its table.
func (s *realServer) commits(when string) {
	s.t.Helper()
	const query = "SELECT GROUP_CONCAT(token) FROM " + checkTable
	s.healthy(when)
	before := s.sql(query)
	s.healthy(when)
	if s.sql(query) == before {
		s.t.Errorf("%s: the check did not commit", when)
	}
}

func (s *realServer) logText() string {
	b, _ := os.ReadFile(s.kind.log(s.job))
	return string(b)
}

// sql runs statements as root and returns their output.
func (s *realServer) sql(statements string) string {
	s.t.Helper()
	out, err := exec.CommandContext(s.t.Context(), "mariadb", "--no-defaults", "-N", "-u", "root", "--password="+s.password,
		"-S", s.params["socket"], "-e", statements).CombinedOutput()
	if err != nil {
		s.t.Fatalf("%s: %v: %s", statements, err, out)
	}
	return strings.TrimSpace(string(out))
}

func (s *realServer) expect(query, want string) {
	s.t.Helper()
	if got := s.sql(query); got != want {
		s.t.Errorf("%s: got %q, want %q", query, got, want)
	}
}

// connect opens a session of root that lasts until the returned function is called.
func (s *realServer) connect(statements ...string) (func(), error) {
	config := client.NewConfig()
	config.Net, config.Addr, config.User, config.Passwd = "unix", s.params["socket"], "root", s.password
	connector, err := client.NewConnector(config)
	if err != nil {
		s.t.Fatal(err)
	}
	db := sql.OpenDB(connector)
	err = db.PingContext(s.t.Context())
	for _, statement := range statements {
		if err == nil {
			_, err = db.ExecContext(s.t.Context(), statement)
		}
	}
	return func() { _ = db.Close() }, err
}

func (s *realServer) failedInitialization() {
	s.configure()
	s.params["innodb-page-size"] = "7k"
	s.refused("prepare the data directory failed", "[ERROR]", "page")
	delete(s.params, "innodb-page-size")
}

func (s *realServer) unsafeConfigurationFile() {
	s.configure("innodb_flush_log_at_trx_commit=2", "sync_binlog=0", "innodb_flush_method=nosync", "innodb_doublewrite=0",
		"log_bin=LOCAL/bin.log", "innodb_data_home_dir=LOCAL", "innodb_log_group_home_dir=LOCAL", "innodb_undo_directory=LOCAL",
		"loose_innodb_doublewrite_dir=LOCAL", "loose_aria_log_dir_path=LOCAL", "log_error=LOCAL/error.log")
	s.params["sql_mode"], s.params["binlog-do-db"] = "\n", "d\ncrm\n"
	s.start()
	s.sql("CREATE DATABASE d; USE d; CREATE TABLE t (a INT); INSERT INTO t VALUES (42)")
	s.expect("SELECT @@sync_binlog, @@innodb_flush_log_at_trx_commit, @@innodb_flush_method, CONCAT(@@innodb_doublewrite) IN ('1', 'ON'), "+
		"@@sql_mode = ''", "1\t1\tO_DIRECT\t1\t1")
	if files, err := os.ReadDir(s.local); err != nil || len(files) > 0 {
		s.t.Errorf("files on the node's own disk: %v, %v", files, err)
	}
	if !strings.Contains(s.logText(), "using innodb-flush-log-at-trx-commit=1 instead of 2") {
		s.t.Errorf("the log does not mention the correction:\n%s", s.logText())
	}
	if got := s.binlogStatus(); !strings.Contains(got, "d,crm") {
		s.t.Errorf("a repeated option is incomplete: %s", got)
	}
	delete(s.params, "binlog-do-db")
	if s.kind == mysql {
		s.sql("SET PERSIST innodb_flush_log_at_trx_commit = 2")
	}
	s.stop()
	s.start()
	s.expect("SELECT a, @@innodb_flush_log_at_trx_commit FROM d.t", "42\t1")
}

func (s *realServer) otherUsersAreDenied() {
	for _, account := range []string{"root", checkAccount} {
		out, err := exec.CommandContext(s.t.Context(), "setpriv", "--reuid=nobody", "--clear-groups",
			"mariadb", "--no-defaults", "-u", account, "-S", s.params["socket"], "-e", "SELECT 1").CombinedOutput()
		if err == nil || !strings.Contains(string(out), "Access denied") {
			s.t.Errorf("another user logs in as %s: %v %s", account, err, out)
		}
	}
}

func (s *realServer) binlogStatus() string {
	if s.kind == mysql {
		return s.sql("SHOW BINARY LOG STATUS")
	}
	return s.sql("SHOW MASTER STATUS")
}

// quietCheck verifies that neither the check nor its account leaves traces in the binary log or the
// statistics.
func (s *realServer) quietCheck() {
	s.expect("SHOW GLOBAL STATUS LIKE 'Aborted\\_c%s'", "Aborted_clients\t0\nAborted_connects\t0")
	s.commits("new server")
	s.expect("SHOW GLOBAL STATUS LIKE 'Aborted\\_c%s'", "Aborted_clients\t0\nAborted_connects\t0")
	if events := s.sql("SHOW BINLOG EVENTS IN '" + strings.Fields(s.binlogStatus())[0] + "'"); strings.Contains(events,
		checkAccount) {
		s.t.Errorf("the check wrote to the binary log:\n%s", events)
	}
	s.sql("DROP DATABASE " + checkAccount)
	s.commits("dropped table")
	s.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 2")
	s.degraded("weakened flushing", "innodb_flush_log_at_trx_commit=2 can lose")
	s.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 1")
}

func (s *realServer) rotatedLog() {
	log := s.kind.logFile(s.job)
	if !strings.HasSuffix(log, rotatedExtension) {
		s.t.Errorf("Debian's logrotate rule covers %s", log)
	}
	if out, err := shell(s.t, s.dir, `mv "$1" "$1.1" && install -o mysql -m 640 /dev/null "$1"`, log); err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
	s.healthy("rotated log")
	open, err := os.Readlink(fmt.Sprintf("/proc/%d/fd/2", s.pid()))
	if err != nil || open != log {
		s.t.Errorf("the server writes to %s after the rotation: %v", open, err)
	}
}

func (s *realServer) pid() int {
	b, err := os.ReadFile(s.kind.runFile(s.job, ".pid"))
	pid, _ := strconv.Atoi(strings.TrimSpace(string(b)))
	if pid == 0 {
		s.t.Fatalf("pid file: %q, %v", b, err)
	}
	return pid
}

// busyServer verifies that the check reports a server that cannot commit, and does not fail.
func (s *realServer) busyServer() {
	cases := [][]string{{"FLUSH TABLES WITH READ LOCK"}, {"SET GLOBAL read_only = 1"}, {"SET GLOBAL TRANSACTION READ ONLY"}}
	if s.kind == mariadb {
		cases = append(cases, []string{"BACKUP STAGE START", "BACKUP STAGE BLOCK_COMMIT"})
	} else {
		cases = append(cases, []string{"SET GLOBAL super_read_only = 1"})
	}
	for _, statements := range cases {
		disconnect, err := s.connect(statements...)
		if err != nil {
			s.t.Fatal(err)
		}
		if s.findings(statements[0]) == "" {
			s.t.Errorf("%s is not reported", statements[0])
		}
		disconnect()
		s.sql("SET GLOBAL TRANSACTION READ WRITE; SET GLOBAL read_only = 0")
	}

	s.sql("SET GLOBAL max_connections = 10")
	var sessions []func()
	for err := error(nil); errorNumber(err) != 1040; {
		var disconnect func()
		disconnect, err = s.connect()
		if sessions = append(sessions, disconnect); len(sessions) > 20 {
			s.t.Fatalf("the server has no connection limit: %v", err)
		}
	}
	s.degraded("too many connections", "all connections are in use")
	if err := s.kind.commit(s.t.Context(), s.Machine, s.job, commitTime); err != nil {
		s.t.Errorf("the check has not kept its connection: %v", err)
	}
	for _, disconnect := range sessions {
		disconnect()
	}
	testwait.Until(s.t, "the server has a free connection", time.Minute, func() bool {
		disconnect, err := s.connect("SET GLOBAL max_connections = 100")
		disconnect()
		return err == nil
	})

	s.sql("KILL " + s.sql("SELECT MIN(id) FROM information_schema.processlist WHERE user = '"+checkAccount+"'"))
	s.commits("killed connection")
	s.sql("DROP USER " + checkAccount + "@localhost")
	s.commits("dropped account")
	s.setRootPassword()
	s.restoreAccount()
}

func (s *realServer) setRootPassword() {
	plugin := ""
	if s.kind == mysql {
		plugin = "WITH caching_sha2_password "
	}
	s.sql("ALTER USER root@localhost IDENTIFIED " + plugin + "BY 'secret'")
	s.password = "secret"
}

func (s *realServer) hungServer() {
	pid := s.pid()
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		s.t.Fatal(err)
	}
	testwait.Until(s.t, "the check detects the hang", time.Minute, func() bool {
		return errors.Is(s.kind.commit(s.t.Context(), s.Machine, s.job, 100*time.Millisecond), errHung)
	})
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		s.t.Fatal(err)
	}
	testwait.Until(s.t, "the check detects the exit", time.Minute, func() bool {
		f := s.Monitor(s.t.Context(), s.rig, s.spec)
		return f != nil && strings.Contains(f.Why, "the server exited")
	})
}

// takeOverOldService starts a data directory as release 0.2.0 or another installation leaves it
// after a crash. It has no check account, root has a password, the binary log is on the node's own
// disk, and MariaDB's version is old.
func (s *realServer) takeOverOldService() {
	const script = `sed "s|^\./|$1/|" bin.index >"$1/bin.index"; rm bin.index blockhouse-log-bin blockhouse-series; mv bin.* "$1"
[ ! -e mysql_upgrade_info ] || printf 10.5.29-MariaDB >mysql_upgrade_info
echo "INSERT INTO d.t VALUES (43);" >../init.sql`
	if out, err := shell(s.t, s.params["datadir"], script, s.local); err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
	s.params["init-file"] = "../init.sql"
	record := &oneRecord{}
	s.Databases = record
	s.start()
	if record.Series == "" || record.Imported {
		s.t.Errorf("the record of the database is %+v", record.Database)
	}
	record.Database = service.Database{}
	if s.healthy("started by an earlier release"); record.Series == "" {
		s.t.Error("the check has not recorded the database")
	}
	s.expect("SELECT a FROM d.t", "42\n43")
	s.commits("root has a password")
	if err := os.RemoveAll(s.local); err != nil {
		s.t.Fatal(err)
	}
	if events := s.sql("SHOW BINLOG EVENTS"); !strings.Contains(events, "CREATE DATABASE d") {
		s.t.Errorf("the old binary log is lost:\n%s", events)
	}
	if b, err := os.ReadFile(s.params["datadir"] + "/mysql_upgrade_info"); s.kind == mariadb &&
		(err != nil || strings.HasPrefix(string(b), "10.5.")) {
		s.t.Errorf("the data was not upgraded: %q, %v\n%s", b, err, s.logText())
	}

	s.sql("ALTER TABLE " + checkTable + " ADD COLUMN surplus INT")
	s.degraded("an unknown error", "1136")
	s.stop()
}

// withoutAccount verifies that a server which cannot create the check account starts and runs its
// own init file.
func (s *realServer) withoutAccount() {
	if err := os.WriteFile(s.dir+"/data/init.sql", []byte("SET GLOBAL max_connections = 77;\n"), 0o644); err != nil {
		s.t.Fatal(err)
	}
	s.params["innodb-read-only"] = ""
	if s.kind == mariadb { // MariaDB does not keep its accounts in InnoDB.
		s.params["skip-grant-tables"] = ""
	}
	s.start()
	s.findings("innodb-read-only") // The check cannot log in to MySQL.
	s.expect("SELECT @@max_connections", "77")
	s.stop()
	delete(s.params, "innodb-read-only")
}

func (s *realServer) failedStarts() {
	s.params["innodb-page-size"] = "7k"
	s.refused("the server exited with status", "page")
	s.params["max-connections"] = "x"
	s.refused("read the server's settings failed", "max_connections")
	delete(s.params, "max-connections")
	if s.kind == mariadb {
		if err := os.WriteFile(s.params["datadir"]+"/mariadb_upgrade_info", []byte("99.1.2-MariaDB\x00"), 0o644); err != nil {
			s.t.Fatal(err)
		}
		s.refused("version 99.1.2-MariaDB", "upgrade mariadb-server")
	}
}
