package resource

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// MariaDB starts with none of these values, so an edit that sets one would stop the database on
// every node.
func TestAnEditIsRefusedForAValueThatMariaDBRejects(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "mariadbd")
	dir := t.TempDir()
	for option, value := range map[string]string{
		"binlog-format":         "ROWS",
		"transaction-isolation": "READ_COMMITTED",
		"sql-mode":              "STRICT_TRANSACTIONS",
		"character-set-server":  "utf8mb5",
		"config":                dir + "/missing.cnf",
	} {
		s := spec(of("mariadb", "sql", "datadir", dir+"/mysql", option, value))
		if new(Machine).Startable(t.Context(), s, s) == nil {
			t.Errorf("%s=%s is accepted", option, value)
		}
	}
}
