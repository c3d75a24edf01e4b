package resource

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// inspectTime limits the queries for conditions that a commit does not show.
const inspectTime = 10 * time.Second

// inspection looks for the conditions of a running server that stop the commits of its clients, or
// that would lose them in a failover. A query that fails finds nothing.
type inspection struct {
	job
	kind    database
	machine *Machine
	conn    *sql.Conn
	// values has global variables and status counters. The names are in lowercase and have hyphens.
	values map[string]string
}

// inspect reports the conditions that it finds as degraded. It also records the series of a database
// that an earlier release has started.
func (x database) inspect(ctx context.Context, m *Machine, j job) {
	bounded, cancel := context.WithTimeout(ctx, inspectTime)
	defer cancel()
	i := inspection{job: j, kind: x, machine: m, values: map[string]string{}}
	_ = x.session(bounded, j, func(c *sql.Conn) error { // The commit has already reported a failed login.
		if _, err := c.ExecContext(bounded, checkSession); err != nil {
			return err
		}
		i.conn = c
		i.readValues(bounded)
		i.keepTmpdir()
		isReplica := i.checkReplication(bounded)
		i.checkCommits(bounded, isReplica)
		i.checkDurability()
		i.checkListening()
		i.checkAccounts(bounded)
		i.checkFiles(bounded, isReplica)
		x.saveSetup(ctx, m, j, i.changedSettings(bounded))
		return nil
	})
	if m.databaseRecord(j) == (service.Database{}) {
		if err := m.recordDatabase(bounded, j, i.facts()); err != nil {
			m.log("cannot record a running database", zap.String("service", j.service), zap.Error(err))
		}
	}
}

// facts returns what the cluster records about the running server.
func (i *inspection) facts() service.DatabaseFacts {
	facts := service.DatabaseFacts{Series: service.SeriesOf(i.values["version"])}
	if path := i.values["log-bin-basename"]; i.enabled("log-bin") && filepath.Dir(path) == filepath.Clean(i.Params["datadir"]) {
		facts.Binlog = filepath.Base(path)
	}
	return facts
}

// rows returns the result of a query, with the names of the columns in lowercase.
func (i *inspection) rows(ctx context.Context, query string) (all []map[string]string) {
	rows, err := i.conn.QueryContext(ctx, query)
	if err != nil {
		return nil
	}
	defer rows.Close()
	columns, err := rows.Columns()
	cells := make([]any, len(columns))
	for n := range cells {
		cells[n] = new(sql.NullString)
	}
	for err == nil && rows.Next() && rows.Scan(cells...) == nil {
		row := map[string]string{}
		for n, name := range columns {
			row[strings.ToLower(name)] = cells[n].(*sql.NullString).String
		}
		all = append(all, row)
	}
	return all
}

// readOnlySettings keep ordinary accounts from writing.
var readOnlySettings = []string{"super-read-only", "read-only", "transaction-read-only", "tx-read-only", "innodb-read-only",
	"innodb-force-recovery", "offline-mode"}

func (i *inspection) readValues(ctx context.Context) {
	names := append([]string{"version", "log-bin", "max-connections", "skip-name-resolve", "relay-log-basename",
		"log-bin-basename", "threads-connected", "innodb-redo-log-enabled", "gtid-mode", "relay-log-recovery",
		"skip-networking", tmpdirSetting}, readOnlySettings...)
	for _, f := range flushSettings {
		names = append(names, f.name)
	}
	filter := " WHERE Variable_name IN ('" + strings.ReplaceAll(strings.Join(names, "', '"), "-", "_") + "')"
	for _, row := range append(i.rows(ctx, "SHOW GLOBAL VARIABLES"+filter), i.rows(ctx, "SHOW GLOBAL STATUS"+filter)...) {
		i.values[strings.ReplaceAll(strings.ToLower(row["variable_name"]), "_", "-")] = row["value"]
	}
}

func (i *inspection) enabled(name string) bool { return settings{values: i.values}.enabled(name) }

// checkReplication reports whether the server is a replica. The warning has only the number of an
// error, because its text may quote rows.
func (i *inspection) checkReplication(ctx context.Context) (isReplica bool) {
	query := "SHOW REPLICA STATUS"
	if i.kind == mariadb {
		query = "SHOW ALL SLAVES STATUS"
	}
	channels := i.rows(ctx, query)
	for _, row := range channels {
		source := cmp.Or(row["source_host"], row["master_host"])
		threads := []string{row["slave_io_running"], row["slave_sql_running"], row["replica_io_running"], row["replica_sql_running"]}
		switch n := cmp.Or(atoi(row["last_sql_errno"]), atoi(row["last_io_errno"])); {
		case n != 0:
			i.degrade("replication from %s has error %d: run %s", source, n, query)
		case slices.Contains(threads, "No") && !strings.HasPrefix(row["channel_name"], "group_replication_"):
			i.degrade("replication from %s is stopped: run START REPLICA, or RESET REPLICA ALL to remove it", source)
		}
		if remedy := i.replayRemedy(row); remedy != "" {
			i.degrade("replication from %s uses no GTIDs, so a failover can apply transactions twice: %s", source, remedy)
		}
	}
	return len(channels) > 0
}

// plainName matches the name of a channel that needs no escaping in a statement.
var plainName = regexp.MustCompile(`^[\w .-]*$`)

// replayRemedy returns how to make a channel safe whose position is not durable, or "" for a safe channel.
func (i *inspection) replayRemedy(channel map[string]string) string {
	name := channel["connection_name"]
	if !plainName.MatchString(name) {
		name = "NAME"
	}
	if name != "" {
		name = " '" + name + "'"
	}
	switch {
	case channel["using_gtid"] == "No" &&
		(channel["slave_io_running"] != "Yes" || channel["slave_sql_running"] != "Yes" || channel["gtid_slave_pos"] == ""):
		// The conversion continues from gtid_slave_pos, which only a running channel keeps current.
		return "let it run and apply a transaction, and status then shows how to convert it"
	case channel["using_gtid"] == "No":
		return fmt.Sprintf("run STOP REPLICA%s; CHANGE MASTER%[1]s TO master_use_gtid=slave_pos; START REPLICA%[1]s", name)
	case channel["auto_position"] == "0" && i.values["gtid-mode"] != "ON" && !i.enabled("relay-log-recovery"):
		return "run " + advice.Run("service edit %s --mysql=relay_log_recovery=ON", i.service)
	}
	return ""
}

// atoi returns 0 for text that is not a number.
func atoi(text string) int {
	n, _ := strconv.Atoi(text)
	return n
}

// stalledCommit matches the states of sessions that wait for the binary log, which the commit of the
// check bypasses.
var stalledCommit = regexp.MustCompile(`(?i)free space|disk space|semi-sync ACK`)

// stallSeconds is how long a session must have waited in a state of stalledCommit.
const stallSeconds = 5

func (i *inspection) checkCommits(ctx context.Context, isReplica bool) {
	given := i.kind.given(i.placed)
	intended := isReplica || slices.ContainsFunc(readOnlySettings, func(name string) bool {
		value, set := given[name]
		return set && (value == "" || settings{values: given}.enabled(name))
	})
	if n := slices.IndexFunc(readOnlySettings, i.enabled); n >= 0 && !intended {
		i.degrade("clients cannot commit, because %s is set: turn it off, or give the service that option", readOnlySettings[n])
	}
	if limit := atoi(i.values["max-connections"]); limit > 0 && atoi(i.values["threads-connected"]) > limit {
		i.degrade("%s", noConnection)
	}
	for _, row := range i.rows(ctx, "SHOW PROCESSLIST") {
		if atoi(row["time"]) >= stallSeconds && stalledCommit.MatchString(row["state"]) {
			i.degrade("commits are stalled in the state %q", row["state"])
			return
		}
	}
}

// checkDurability leaves out the service's own options, about which Warnings reports.
func (i *inspection) checkDurability() {
	const risk = "can lose acknowledged transactions in a failover"
	weak := i.kind.weakened(i.placed)
	for _, f := range flushSettings {
		_, accepted := weak[f.name]
		if v := i.values[f.name]; v != "" && !accepted && !f.allows(v) && (f.name != "sync-binlog" || i.enabled(binlogSetting)) {
			name := strings.ReplaceAll(f.name, "-", "_")
			i.degrade("%s=%s %s: run SET GLOBAL %[1]s = %[4]s", name, v, risk, f.safe[0])
		}
	}
	if i.values["innodb-redo-log-enabled"] == "OFF" {
		i.degrade("the redo log is disabled, so a failover would lose the database: run ALTER INSTANCE ENABLE INNODB REDO_LOG")
	}
}

// hostName matches a host of an account that is neither an address nor a pattern of addresses.
var hostName = regexp.MustCompile(`^[^:]*[A-Za-z][^:]*$`)

// checkAccounts looks for accounts that the node's own --skip-name-resolve locks out.
func (i *inspection) checkAccounts(ctx context.Context) {
	_, chosen := i.kind.given(i.placed)["name-resolve"]
	if chosen || !i.enabled("skip-name-resolve") || i.machine.databaseRecord(i.job).Imported {
		return
	}
	for _, row := range i.rows(ctx, "SELECT user, host FROM mysql.user") {
		if host := row["host"]; host != "localhost" && hostName.MatchString(host) {
			i.degrade("%s@%s cannot log in, because the server resolves no host names: run %s",
				row["user"], host, advice.Run("service edit %s --%s=skip-name-resolve=OFF", i.service, i.Type))
			return
		}
	}
}

// tablespaceList has the directories of a server's tablespaces that have an absolute path.
type tablespaceList struct {
	dirs    []string
	expires time.Time
}

// listRemoteTables prints the directories that the link files of MariaDB's tables name. MariaDB 10.11
// can crash in a query of its list of tablespaces.
const listRemoteTables = `find "$1/" -maxdepth 2 -type f -name '*.isl' -exec grep -h ^/ {} + 2>/dev/null |
	sed 's|/[^/]*$||' | sort -u | head -n 20`

// tablespaceDirs returns the directories of the tablespaces that have an absolute path. That examines
// every table, so the list is reused for a hundred times as long as it took.
func (i *inspection) tablespaceDirs(ctx context.Context) []string {
	key, began := i.kind.socket(i.job), time.Now()
	if last, known := i.machine.tablespaces.Load(key); known && began.Before(last.(tablespaceList).expires) {
		return last.(tablespaceList).dirs
	}
	set := map[string]bool{}
	if i.kind == mariadb {
		out, _ := i.runWith(ctx, plainEnv, "list the tables", inspectTime, "/bin/sh", "-c", listRemoteTables, "sh", i.Params["datadir"])
		for line := range strings.Lines(out) {
			set[strings.TrimSuffix(line, "\n")] = true
		}
	} else {
		for _, row := range i.rows(ctx, "SELECT path FROM information_schema.innodb_datafiles WHERE path LIKE '/%'") {
			set[filepath.Dir(row["path"])] = true
		}
	}
	list := tablespaceList{slices.Sorted(maps.Keys(set)), began.Add(100 * time.Since(began))}
	i.machine.tablespaces.Store(key, list)
	return list.dirs
}

// checkFiles looks for tables and relay logs that a failover would leave behind.
func (i *inspection) checkFiles(ctx context.Context, isReplica bool) {
	y := layout{launch: &launch{job: i.job, kind: i.kind, env: plainEnv, mounts: i.mounts}}
	check := func(contents, dir string) (found bool) {
		if within(dir, append([]string{i.Params["datadir"]}, i.mounts...)) || y.data.dir == "" && y.resolve(ctx) != nil {
			return false
		}
		at, outside, err := y.outside(ctx, dir, "")
		if err != nil || !outside {
			return false
		}
		if follows, err := y.mayFollow(ctx, at); follows || err != nil {
			return false
		}
		i.degrade("a failover would leave %s in %s behind: use a directory on the service's filesystems", contents, dir)
		return true
	}
	if base := i.values["relay-log-basename"]; isReplica && filepath.IsAbs(base) {
		check("the relay log", filepath.Dir(base))
	}
	for _, dir := range i.tablespaceDirs(ctx) {
		if check("the tables", dir) {
			return
		}
	}
}
