package resource

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// oneRecord is a Databases with one record.
type oneRecord struct {
	mu sync.Mutex
	service.Database
}

func (r *oneRecord) Get(string, string) service.Database {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.Database
}

func (r *oneRecord) Record(_ context.Context, _, _ string, facts service.DatabaseFacts) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.DatabaseFacts, r.New = facts, false
	return nil
}

// launchIn returns a launch of MariaDB whose only filesystem is dir/fs, after it has run a script there.
func launchIn(t *testing.T, r *rig, script string) (l *launch, dir string) {
	t.Helper()
	dir = t.TempDir()
	if out, err := shell(t, dir, `db() { mkdir -p $1/mysql; touch $1/ibdata1; }; mkdir fs; cd fs; `+script); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	resource := &service.Resource{Type: "mariadb", Params: map[string]string{"datadir": dir + "/fs/mysql"}}
	return &launch{job: job{placed: placed{Resource: resource}, service: "db", supervisor: r}, kind: mariadb,
		program: "/usr/sbin/mariadbd", env: plainEnv, mounts: []string{dir + "/fs"}}, dir
}

func mentions(err error, text string) bool {
	return err == nil && text == "" || err != nil && text != "" && strings.Contains(err.Error(), text)
}

func TestOnlyAFilesystemWithoutADatabaseIsInitialized(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	for _, c := range []struct {
		before, recorded, refusal string
		exists                    bool
	}{
		{before: ":"},
		{before: "mkdir mysql lost+found"},
		{before: "db mysql.blockhouse-new"},
		{before: "db second"},
		{before: "db mysql; db copy", recorded: "10.11", exists: true},
		{before: "db disk; ln -s disk mysql", exists: true},
		{before: "db data", refusal: "set datadir to DIR/fs/data"},
		{before: "db .; touch mysql/user.frm", refusal: "set datadir to DIR/fs\n"},
		{before: "db mysql/mysql", refusal: "set datadir to DIR/fs/mysql/mysql"},
		{before: "db var/lib/mysql; touch var/lib/mysql/" + seriesFile, refusal: "set datadir to DIR/fs/var/lib/mysql"},
		{before: "mkdir mysql", recorded: "10.11", refusal: "although the service has one"},
		{before: "db mysql; touch mysql/mysql.ibd", refusal: "add the service with --mysql"},
		{before: "mkdir -p mysql/lost+found", refusal: "such as"},
		{before: "ln -s disk/mysql mysql", refusal: "is a link"},
		{before: "mkdir disk; ln -s disk mysql", refusal: "is a link"},
	} {
		l, dir := launchIn(t, r, c.before)
		l.record.Series, l.datadirs = c.recorded, []string{dir + "/fs/mysql", dir + "/fs/second"}
		exists, err := l.findData(t.Context())
		want, last := strings.CutSuffix(strings.ReplaceAll(c.refusal, "DIR", dir), "\n")
		if exists != c.exists || !mentions(err, want) || last && !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%+v: got %v, %v", c, exists, err)
		}
	}
}

func TestNoLinkLeadsOutOfTheFilesystems(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	for before, refused := range map[string]bool{
		":":                               false,
		"db disk/data; ln -s disk mysql":  false,
		"db ../node; ln -s ../node mysql": true,
		"ln -s ../missing mysql":          true,
		"mkdir mysql; ln -s / mysql/data": true,
		"ln -s b mysql; ln -s ../fs2 b":   true,
	} {
		l, dir := launchIn(t, r, before)
		path := dir + "/fs/mysql/data"
		if err := l.refuseLinks(t.Context(), l.mounts, "", path); (err != nil) != refused {
			t.Errorf("%s: %v", before, err)
		}
		inner := service.Resource{Type: "fs", Name: "inner", Params: map[string]string{"directory": path + "/a/b"}}
		whole := spec(service.Resource{Type: "fs", Name: "outer", Params: map[string]string{"directory": dir + "/fs"}}, inner)
		if got := leavesService(whole, placed{Resource: &inner}); got != refused {
			t.Errorf("%s: a mount point leaves the service: %v", before, got)
		}
	}
}

func TestWhichSeriesMayStart(t *testing.T) {
	t.Parallel()
	pinned := func(series, upgrade string) service.Database {
		return service.Database{DatabaseFacts: service.DatabaseFacts{Series: series}, Pinned: true, New: series == "",
			Upgrade: upgrade}
	}
	for _, c := range []struct {
		record                      service.Database
		server, data, file, refusal string
	}{
		{pinned("10.11", ""), "10.11.3", "10.11.19", "10.11", ""},
		{pinned("10.11", ""), "11.8.3", "10.11.19", "10.11", "--series 11.8"},
		{pinned("10.11", "11.8"), "11.8.3", "10.11.19", "10.11", ""},
		{pinned("10.11", "11.8"), "10.11.3", "10.11.19", "10.11", ""},
		{pinned("10.11", "11.4"), "11.8.3", "10.11.19", "10.11", "--series 11.8"},
		{pinned("10.11", ""), "11.8.3", "11.8.3", "11.8", "already has release series 11.8"},
		{pinned("11.8", ""), "10.11.3", "", "", "upgrade mariadb-server"},
		{pinned("10.11", ""), "10.11.3", "10.11.19", "11.8", "could corrupt"},
		{pinned("", ""), "10.11.3", "10.11.19", "", ""},
		{pinned("", ""), "10.11.3", "10.5.29", "", "from release series 10.5 to 10.11"},
		{pinned("", ""), "10.11.3", "", "", "does not show"},
		{pinned("", "10.11"), "10.11.3", "10.5.29", "", ""},
		{service.Database{}, "11.8.3", "10.11.19", "", ""},
		{service.Database{}, "10.11.3", "10.11.19", "11.8", "could corrupt"},
	} {
		l := &launch{job: job{service: "db"}, kind: mariadb, record: c.record, exists: true}
		err := l.checkSeries(settings{map[string]string{"server-version": c.server, "data-version": c.data, seriesFile: c.file}})
		if !mentions(err, c.refusal) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// An upgrade counts as begun, unless the server has refused the data of a crashed one.
func TestAnUpgradeThatLeavesTheDataUnchanged(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "because the server's log is in /var/log")
	r := newRig(t)
	for message, want := range map[string]string{
		"InnoDB: Upgrade after a crash is not supported.": "10.5",
		"Upgrade is not supported after a crash":          "10.5",
		"Plugin 'InnoDB' registration failed":             "11.8",
	} {
		s := fake(t, r, "")
		server := `#!/bin/sh
case "$*" in *--help) printf 'mariadbd  Ver 11.8.3-MariaDB for Linux\nVariables (--variable-name=value)\n'; exit ;; esac
echo "1 [ERROR] ` + message + `"; exit 1`
		file := r.dir + "/data/" + seriesFile
		if err := errors.Join(writeScript(r.dir+"/bin/mariadbd", []byte(server)), os.WriteFile(file, []byte("10.5"), 0o600)); err != nil {
			t.Fatal(err)
		}
		record := &oneRecord{Database: service.Database{DatabaseFacts: service.DatabaseFacts{Series: "10.5"}, Pinned: true,
			Upgrade: "11.8"}}
		r.Databases = record
		f := r.Start(t.Context(), r, s)
		if b, err := os.ReadFile(file); f == nil || err != nil || string(b) != want+"\n" || record.Series != want {
			t.Errorf("%s: the file has %q and the record %q: %+v, %v", message, b, record.Series, f, err)
		}
	}
}

// An edit that does not start is undone, so the name that it gives the binary log must not be recorded.
func TestAFailedStartKeepsTheRecordedLog(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "because the server's log is in /var/log")
	r := newRig(t)
	s := fake(t, r, "")
	const server = `#!/bin/sh
case "$*" in *--help) printf 'mariadbd  Ver 10.11.3-MariaDB for Linux\nVariables (--name=value)\nlog-bin other\n'; exit ;; esac
echo "1 [ERROR] Failed to setup SSL"; exit 1`
	if err := writeScript(r.dir+"/bin/mariadbd", []byte(server)); err != nil {
		t.Fatal(err)
	}
	s.Resources[0].Params["log-bin"] = "other"
	record := &oneRecord{Database: service.Database{DatabaseFacts: service.DatabaseFacts{Series: "10.11", Binlog: "db-bin"},
		Pinned: true}}
	r.Databases = record
	if f := r.Start(t.Context(), r, s); f == nil || !strings.Contains(f.Why, "SSL") || record.Binlog != "db-bin" {
		t.Errorf("the record has the log %q: %+v", record.Binlog, f)
	}
}

// MySQL upgrades the data before it detects an option that its series has removed.
func TestAnUpgradeWithARemovedOption(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := fake(t, r, "")
	const server = `#!/bin/sh
case "$*" in
*--help | --version) printf 'mysqld  Ver 9.6.0 for Linux\nVariables (--variable-name=value)\n' ;;
*--validate-config) echo "0 [ERROR] [MY-000067] [Server] unknown variable 'removed=ON'." >&2; exit 1 ;;
esac`
	if err := writeScript(r.dir+"/bin/mysqld", []byte(server)); err != nil {
		t.Fatal(err)
	}
	s.Resources[0].Type = "mysql"
	record := &oneRecord{Database: service.Database{DatabaseFacts: service.DatabaseFacts{Series: "8.4"}, Pinned: true, Upgrade: "9.6"}}
	r.Databases = record
	const want = "exit with unknown variable 'removed=ON'"
	if err := r.Ready(t.Context(), s, map[string]service.Database{"sql": record.Database}); !mentions(err, want) {
		t.Errorf("the readiness check returns %v", err)
	}
	if f := r.Start(t.Context(), r, s); f == nil || !strings.Contains(f.Why, want) || record.Series != "8.4" {
		t.Errorf("the record has the series %s: %+v", record.Series, f)
	}
}

// The validation does not know the options of plugins, so it must not stop a server that upgrades nothing.
func TestNamingTheCurrentSeriesIsNoUpgrade(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := fake(t, r, "")
	const server = `#!/bin/sh
case "$*" in
*--help | --version) printf 'mysqld  Ver 8.4.0 for Linux\nVariables (--variable-name=value)\n' ;;
*--validate-config) echo "0 [ERROR] [MY-000067] [Server] unknown variable 'plugin_option=ON'." >&2; exit 1 ;;
esac`
	if err := writeScript(r.dir+"/bin/mysqld", []byte(server)); err != nil {
		t.Fatal(err)
	}
	s.Resources[0].Type = "mysql"
	if err := r.Ready(t.Context(), s, map[string]service.Database{"sql": {Pinned: true, Upgrade: "8.4"}}); err != nil {
		t.Errorf("the readiness check returns %v", err)
	}
}

func TestTheBinaryLogOfARunningServerIsRecorded(t *testing.T) {
	t.Parallel()
	for path, want := range map[string]string{"/fs/mysql/db-bin": "db-bin", "/fs/logs/db-bin": "", "": ""} {
		i := inspection{values: map[string]string{"version": "10.11.6", "log-bin": "ON", "log-bin-basename": path}}
		i.Resource = &service.Resource{Params: map[string]string{"datadir": "/fs/mysql/"}}
		if got := i.facts(); got != (service.DatabaseFacts{Series: "10.11", Binlog: want}) {
			t.Errorf("log %q: got %+v", path, got)
		}
	}
}

func TestNoEmptyInnoDBInAnExistingDatabase(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	for _, c := range []struct {
		before, home, refusal string
		moved                 bool
	}{
		{before: "touch shop/t.ibd ibdata1"},
		{before: "touch mysql/stats.ibd shop/t.MYD"},
		{before: "touch shop/t.ibd", refusal: "/fs/mysql/ibdata1 is missing"},
		{before: "touch shop/t.ibd ../ibdata1", home: "../"},
		{before: "touch shop/t.ibd ibdata1", home: "DIR/fs", refusal: "/fs/ibdata1 is missing"},
		{before: "touch shop/t.ibd ibdata1", home: "DIR/node", moved: true},
	} {
		l, dir := launchIn(t, r, "mkdir -p mysql/mysql mysql/shop; cd mysql; "+c.before)
		l.exists = true
		var fixes []correction
		if c.moved {
			fixes = []correction{{name: dataHomeSetting, to: "./"}}
		}
		s := settings{map[string]string{dataFilesSetting: "ibdata1:12M:autoextend",
			dataHomeSetting: strings.ReplaceAll(c.home, "DIR", dir)}}
		if err := l.checkSystemTablespace(t.Context(), s, fixes); !mentions(err, c.refusal) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestLogsKeepTheirNames(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	const twoLogs = "touch -d yesterday old-bin.index; touch mysqld-bin.index"
	for _, c := range []struct {
		isMySQL, importing                bool
		before, binlog, option, recorded  string
		corrections, refusal, recordAfter string
	}{
		{binlog: "db-bin", recordAfter: "db-bin"},
		{before: twoLogs, binlog: "db-bin", corrections: "--log-bin=mysqld-bin.log", recordAfter: "mysqld-bin"},
		{before: twoLogs, binlog: "db-bin", recorded: "old-bin", corrections: "--log-bin=old-bin.log", recordAfter: "old-bin"},
		{before: twoLogs, binlog: "own", recordAfter: "own"},
		{before: "touch mysqld-relay-bin-shop.index", corrections: "--relay-log=mysqld-relay-bin"},
		{isMySQL: true, before: "touch n0-relay-bin.index n0-bin.index", binlog: "binlog",
			corrections: "--log-bin=n0-bin.log --relay-log=n0-relay-bin", recordAfter: "n0-bin"},
		{before: "touch mailrelay-bin.index myrelay.index", binlog: "db-bin",
			corrections: "--log-bin=mailrelay-bin.log --relay-log=myrelay", recordAfter: "mailrelay-bin"},
		{importing: true},
		{importing: true, before: twoLogs, refusal: "--mariadb=log_bin=mysqld-bin"},
		{importing: true, before: twoLogs, binlog: "own", refusal: "would abandon"},
		{importing: true, before: twoLogs, option: "skip-log-bin"},
		{importing: true, binlog: "db-bin", refusal: "is missing"},
		{importing: true, binlog: "db-bin", option: "log_bin", refusal: "--mariadb=log_bin=db-bin to begin"},
		{importing: true, binlog: "db-bin", option: "log_bin=db-bin", recordAfter: "db-bin"},
		{importing: true, before: twoLogs, binlog: "db-bin", option: "log_bin", corrections: "--log-bin=mysqld-bin.log",
			recordAfter: "mysqld-bin"},
		{importing: true, before: twoLogs, binlog: "own", option: "log_bin=own", refusal: "would abandon"},
		{importing: true, before: twoLogs, binlog: "/var/log/none/mysqld-bin"},
	} {
		l, _ := launchIn(t, r, "db mysql; cd mysql; "+c.before)
		values := map[string]string{binlogSetting: c.binlog}
		if c.isMySQL {
			l.kind, values[relayLogSetting] = mysql, "n1-relay-bin"
		}
		if c.option != "" {
			name, value, _ := strings.Cut(c.option, "=")
			l.Params[name] = value
		}
		l.exists, l.record.New, l.record.Binlog = true, c.importing, c.recorded
		fixes, names, err := layout{launch: l, values: values}.keepLogNames(t.Context(), l.kind.given(l.placed))
		if got := strings.Join(argumentsOf(fixes), " "); got != c.corrections || !mentions(err, c.refusal) ||
			err == nil && names.binlog != c.recordAfter {
			t.Errorf("%+v: got %q, %+v, %v", c, got, names, err)
		}
	}
}

// The configuration files may differ between nodes, so only an option of the service ends its binary log.
func TestTheRecordedBinlogContinues(t *testing.T) {
	t.Parallel()
	r, local := newRig(t), otherFilesystem(t)
	const continues = "--log-bin=bin.log"
	for _, c := range []struct {
		binlog, index, option, recorded string
		earlierRelease                  bool
		corrections, recordAfter        string
	}{
		{recorded: "bin", corrections: continues, recordAfter: "bin"},
		{recorded: "bin", binlog: "0", corrections: continues, recordAfter: "bin"},
		{recorded: "bin", binlog: "other", corrections: continues, recordAfter: "bin"},
		{recorded: "bin", binlog: local + "/other", index: local + "/list", corrections: continues + " --log-bin-index=bin.index",
			recordAfter: "bin"},
		{recorded: "bin", binlog: "bin", recordAfter: "bin"},
		{recorded: "bin", binlog: "0", option: "skip-log-bin"},
		{recorded: "bin", binlog: "other", option: "log_bin=other", recordAfter: "other"},
		{recorded: "bin", earlierRelease: true},
		{recorded: "deleted"},
		{binlog: local + "/bin", corrections: continues + " --log-bin-index=bin.index", recordAfter: "bin"},
	} {
		l, _ := launchIn(t, r, "db mysql; touch mysql/bin.index")
		if name, value, _ := strings.Cut(c.option, "="); name != "" {
			l.Params[name] = value
		}
		l.exists, l.record.Pinned, l.record.Binlog = true, !c.earlierRelease, c.recorded
		values := map[string]string{binlogSetting: c.binlog, binlogIndexSetting: c.index}
		fixes, names, err := l.corrections(t.Context(), settings{values})
		if got := strings.Join(argumentsOf(fixes), " "); err != nil || got != c.corrections || names.binlog != c.recordAfter {
			t.Errorf("%+v: got %q, %+v, %v", c, got, names, err)
		}
	}
}

// slowShutdown is a Holder whose server writes during the first waits for its exit, and never exits.
type slowShutdown struct {
	Holder
	busy  int
	space string // the output of measureScript
}

func (s *slowShutdown) Run(context.Context, time.Duration, []string, ...string) (supervisor.Result, error) {
	return supervisor.Result{Output: s.space}, nil
}

func (s *slowShutdown) Quit(ctx context.Context, name string, limit time.Duration) (supervisor.Result, error) {
	return s.Await(ctx, name, limit)
}

func (s *slowShutdown) Await(context.Context, string, time.Duration) (supervisor.Result, error) {
	s.busy--
	return supervisor.Result{TimedOut: s.busy >= 0}, os.WriteFile(os.DevNull, make([]byte, progressBytes), 0)
}

func TestAShutdownThatMakesProgressIsNotKilled(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if out, err := shell(t, dir, "echo $PPID >s.pid"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for timeout, refusal := range map[time.Duration]string{0: "", 20 * time.Minute: "within 20m0s"} {
		j := job{placed: placed{Resource: &service.Resource{Params: map[string]string{"socket": dir + "/s.sock"},
			Timeouts: service.Timeouts{Stop: timeout}}}, supervisor: &slowShutdown{busy: 5}}
		if err := mariadb.stop(t.Context(), &Machine{}, j); !mentions(err, refusal) {
			t.Errorf("stop timeout %v: %v", timeout, err)
		}
	}
}

// The shutdown of a server whose binary log cannot grow waits for free space, and makes no progress.
func TestAShutdownOnAFullFilesystemIsShort(t *testing.T) {
	t.Parallel()
	for space, want := range map[string]string{"4096 100000 5000 0 0 0": "within 1m0s", "4096 100000 55000 50000 0 0": "within 15m0s"} {
		j := job{placed: placed{Resource: &service.Resource{Params: map[string]string{"socket": t.TempDir() + "/s.sock"}}},
			supervisor: &slowShutdown{busy: 5, space: space}}
		if err := mariadb.stop(t.Context(), &Machine{}, j); !mentions(err, want) {
			t.Errorf("with the space %s: %v", space, err)
		}
	}
}
