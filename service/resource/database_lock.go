package resource

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/service/quiesce"
)

// lockStatements returns the statements that prepare a server for the freeze of its filesystems, and
// those that end that. None of them leaves other sessions waiting after it has timed out. FLUSH TABLES
// WITH READ LOCK would, because a table that it has marked cannot be opened until its last query ends.
//
// MariaDB's backup lock blocks commits. MySQL's blocks only changes of the schema, and leaves the
// commits of InnoDB to the freeze. Its tables of other engines have no crash recovery, so they are
// locked and closed.
func (x database) lockStatements(ctx context.Context, c *sql.Conn) (lock, unlock []string, err error) {
	if x == mariadb {
		return []string{"BACKUP STAGE START", "BACKUP STAGE BLOCK_COMMIT"}, []string{"BACKUP STAGE END"}, nil
	}
	var version string
	var readOnly bool
	if err := c.QueryRowContext(ctx, "SELECT @@version, @@super_read_only LIMIT 1").Scan(&version, &readOnly); err != nil {
		return nil, nil, err
	}
	if strings.HasPrefix(version, "5.") { // The backup lock came with MySQL 8.0.
		return []string{"FLUSH LOCAL TABLES WITH READ LOCK"}, []string{"UNLOCK TABLES"}, nil
	}
	// The list of tables cannot change under this lock.
	if err := executeUntilDeadline(ctx, c, []string{"LOCK INSTANCE FOR BACKUP"}); err != nil {
		return nil, nil, err
	}
	tables, err := tablesWithoutRecovery(ctx, c)
	if err == nil {
		tables, err = lockTables(ctx, c, tables, readOnly)
	}
	if len(tables) > 0 && !readOnly { // With the write lock, no query has a table open, so the flush does not wait.
		lock = []string{"FLUSH LOCAL TABLES " + strings.Join(tables, ", ")}
	}
	return lock, []string{"UNLOCK TABLES", "UNLOCK INSTANCE"}, err
}

// damagedErrors report that the files of a table are missing or corrupt.
var damagedErrors = []uint16{29, 130, 144, 145, 1017, 1034, 1194, 1195}

// lockTables locks the tables, and returns those that it has locked. It leaves out a damaged table,
// which no query can change, because the backup lock also blocks its repair.
func lockTables(ctx context.Context, c *sql.Conn, tables []string, readOnly bool) ([]string, error) {
	mode := " WRITE"
	if readOnly { // The server grants no write lock, so the tables stay marked as open.
		mode = " READ"
	}
	lock := func() error {
		if len(tables) == 0 {
			return nil
		}
		return executeUntilDeadline(ctx, c, []string{"LOCK TABLES " + strings.Join(tables, mode+", ") + mode})
	}
	damaged := func(err error) bool { return slices.Contains(damagedErrors, errorNumber(err)) }
	if err := lock(); !damaged(err) {
		return tables, err
	}
	tables = slices.DeleteFunc(tables, func(table string) bool {
		return damaged(executeUntilDeadline(ctx, c, []string{"SELECT 1 FROM " + table + " LIMIT 0"}))
	})
	return tables, lock()
}

// tablesWithoutRecovery returns the quoted names of the tables that MySQL stores in files of another
// engine than InnoDB. It leaves out the log tables, which cannot be locked.
func tablesWithoutRecovery(ctx context.Context, c *sql.Conn) (tables []string, err error) {
	rows, err := c.QueryContext(ctx, "SELECT table_schema, table_name FROM information_schema.tables "+
		"WHERE engine IN ('MyISAM', 'ARCHIVE', 'CSV') AND (table_schema, table_name) NOT IN "+
		"(('mysql', 'general_log'), ('mysql', 'slow_log')) LIMIT 18446744073709551615") // overrides sql_select_limit
	if err != nil {
		return nil, fmt.Errorf("list the tables: %w", err)
	}
	defer rows.Close()
	quoted := func(name string) string { return "`" + strings.ReplaceAll(name, "`", "``") + "`" }
	for rows.Next() {
		var schema, table string
		if err := rows.Scan(&schema, &table); err != nil {
			return nil, err
		}
		tables = append(tables, quoted(schema)+"."+quoted(table))
	}
	return tables, rows.Err()
}

// lock returns the quiesce.Lock of a server. The lock belongs to one connection, so a successful
// unlock on that connection proves that the lock was held throughout.
func (x database) lock(j job) quiesce.Lock {
	return func(ctx context.Context) (func(context.Context) error, error) {
		locked, release, ended := make(chan struct{}), make(chan context.Context), make(chan error)
		go func() {
			ended <- x.session(ctx, j, func(c *sql.Conn) error {
				lock, unlock, err := x.lockStatements(ctx, c)
				if err != nil {
					return err
				}
				// The flush covers the commits of a server that is configured not to wait for the disk.
				if err := executeUntilDeadline(ctx, c, append(lock, "FLUSH LOCAL ENGINE LOGS")); err != nil {
					return err
				}
				close(locked)
				releasing := <-release
				for _, statement := range unlock {
					if _, err := c.ExecContext(releasing, statement); err != nil {
						return err
					}
				}
				return nil
			})
		}()
		select {
		case err := <-ended:
			return nil, fmt.Errorf("lock %s: %w", x.name, err)
		case <-locked:
		}
		return func(ctx context.Context) error {
			release <- ctx
			if err := <-ended; err != nil {
				return fmt.Errorf("%s lost its lock: %w", x.name, err)
			}
			return nil
		}, nil
	}
}

// executeUntilDeadline runs statements. It makes the server give up a wait for a lock, and drop the
// idle connection, at the deadline of ctx. That works even if this process is stopped.
func executeUntilDeadline(ctx context.Context, c *sql.Conn, statements []string) error {
	deadline, _ := ctx.Deadline()
	for _, statement := range statements {
		left := time.Until(deadline).Seconds() // The server counts whole seconds.
		limits := fmt.Sprintf("SET SESSION lock_wait_timeout = %d, wait_timeout = %d", max(1, int(left)),
			max(1, int(math.Ceil(left))))
		for _, s := range []string{limits, statement} {
			if _, err := c.ExecContext(ctx, s); err != nil {
				return fmt.Errorf("%.120s: %w", s, err)
			}
		}
	}
	return nil
}
