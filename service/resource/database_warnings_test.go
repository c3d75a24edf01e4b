package resource

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// findings returns what a check reports about a server that is alive.
func (s *realServer) findings(when string) string {
	s.t.Helper()
	s.tablespaces.Clear()
	j := s.job
	j.mounts, j.degraded = []string{s.dir}, new([]string)
	if err := s.kind.monitor(s.t.Context(), s.Machine, j); err != nil {
		s.t.Errorf("%s: %v", when, err)
	}
	return strings.Join(*j.degraded, "; ")
}

func (s *realServer) degraded(when, want string) {
	s.t.Helper()
	if got := s.findings(when); !strings.Contains(got, want) {
		s.t.Errorf("%s: the check reports %q, want %q", when, got, want)
	}
}

// reportedConditions verifies that each condition is reported while it lasts.
func (s *realServer) reportedConditions() {
	type condition struct{ begin, report, end string }
	const mode = "SET GLOBAL sql_mode = DEFAULT"
	cases := []condition{
		{"SET GLOBAL sync_binlog = 0", "run SET GLOBAL sync_binlog = 1", "SET GLOBAL sync_binlog = 1"},
		{"CREATE USER app@'%.example.com'", "skip-name-resolve=OFF", "DROP USER app@'%.example.com'"},
		{"SET GLOBAL sql_mode = 'ANSI', GLOBAL sql_select_limit = 0", "", mode + ", GLOBAL sql_select_limit = DEFAULT"},
	}
	if s.kind == mariadb {
		cases = append(cases, condition{"SET GLOBAL sql_mode = 'ORACLE,EMPTY_STRING_IS_NULL'", "", mode},
			condition{"CREATE TABLE d.far (i INT) DATA DIRECTORY = '" + s.local + "'", "leave the tables in " + s.local,
				"DROP TABLE d.far"},
			condition{"CHANGE MASTER TO master_host = '127.0.0.1', master_port = 1; SET GLOBAL server_id = 7; START SLAVE; DO SLEEP(1)",
				"replication from 127.0.0.1 has error", "STOP SLAVE; RESET SLAVE ALL"},
			condition{"CHANGE MASTER 'a' TO master_host = '127.0.0.1', master_log_file = 'bin.1', master_use_gtid = no",
				"uses no GTIDs", "RESET SLAVE 'a' ALL"},
			condition{"CHANGE MASTER TO master_host = '127.0.0.1', master_port = 1", "replication from 127.0.0.1 is stopped",
				"RESET SLAVE ALL"})
	} else {
		cases = append(cases,
			condition{"ALTER INSTANCE DISABLE INNODB REDO_LOG", "redo log is disabled", "ALTER INSTANCE ENABLE INNODB REDO_LOG"},
			condition{"CHANGE REPLICATION SOURCE TO source_host = '127.0.0.1', source_port = 1",
				"replication from 127.0.0.1 is stopped", "RESET REPLICA ALL"},
			condition{"SET GLOBAL offline_mode = 1", "offline-mode", "SET GLOBAL offline_mode = 0"})
	}
	for _, c := range cases {
		s.sql(c.begin)
		if c.report == "" {
			s.healthy(c.begin)
		} else {
			testwait.Until(s.t, "the check reports "+c.report, time.Minute, func() bool {
				return strings.Contains(s.findings(c.begin), c.report)
			})
		}
		s.sql(c.end)
		s.healthy(c.end)
	}
}

// restoreAccount runs the SQL that the check suggests for a server that refuses the node's logins.
func (s *realServer) restoreAccount() {
	m := regexp.MustCompile(`or run (SET .*)<contents of (.*)>(.*)`).FindStringSubmatch(s.findings("no account"))
	if m == nil {
		s.t.Fatal("the check does not say how to restore its account")
	}
	password, err := os.ReadFile(m[2])
	if err != nil {
		s.t.Fatal(err)
	}
	s.sql(m[1] + string(password) + m[3])
	s.commits("restored account")
}

// persistedReadOnly verifies that a MySQL server gets its check account and stays read-only.
func (s *realServer) persistedReadOnly() {
	if s.kind != mysql {
		return
	}
	s.sql("SET PERSIST super_read_only = 1")
	s.stop()
	s.start()
	s.degraded("SET PERSIST", "because super-read-only is set")
	s.sql("RESET PERSIST; SET GLOBAL read_only = 0")
}

// The conversion of a channel without a current GTID position would replay the source's whole log.
func TestOnlyARunningChannelIsConverted(t *testing.T) {
	t.Parallel()
	for state, want := range map[[2]string]bool{{"Yes", "0-1-7"}: true, {"Yes", ""}: false, {"No", "0-1-7"}: false} {
		got := (&inspection{}).replayRemedy(map[string]string{"connection_name": "a", "using_gtid": "No", "slave_io_running": "Yes",
			"slave_sql_running": state[0], "gtid_slave_pos": state[1]})
		if got == "" || strings.Contains(got, "CHANGE MASTER 'a' TO master_use_gtid=slave_pos") != want {
			t.Errorf("%q: %s", state, got)
		}
	}
}
