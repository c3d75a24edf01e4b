package resource

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	client "github.com/go-sql-driver/mysql"
)

// checkTable is the table to which the health check commits.
const checkTable = checkAccount + ".health"

// errHung is the result of a health check that ran out of time.
var errHung = errors.New("the server did not complete")

// tooManyConnections is the error of a server that has no connection left, not even the one that it
// reserves for privileged accounts.
const tooManyConnections = 1040

const noConnection = "all connections are in use, so new clients are refused: close connections, or raise max_connections"

// checkSession makes a session independent of the server's defaults. The short lock timeouts turn the
// wait for a backup's lock into an error that differs from a hang. The long wait_timeout keeps the connection
// open between two checks.
const checkSession = "SET SESSION sql_mode = 'NO_ENGINE_SUBSTITUTION', sql_log_bin = 0, autocommit = 1, " +
	"lock_wait_timeout = 1, innodb_lock_wait_timeout = 1, sql_select_limit = 1000000, sql_big_selects = 1, wait_timeout = 2000000"

// The numbers of the server's errors that the check handles.
var (
	// deniedErrors reject an account, so another account may work.
	deniedErrors = []uint16{1045, 1698}
	// disconnectErrors precede the end of a connection that was killed or has been idle for too long.
	disconnectErrors = []uint16{1053, 1927, 4031}
	// missingErrors report that the check's database or table does not exist.
	missingErrors = []uint16{1049, 1146, 1932}
	// systemErrors have an error number of the operating system in their text.
	systemErrors = []uint16{3, 1004, 1005, 1006, 1024, 1026, 1030, 1180}
)

// brokenDisk matches EIO and EROFS in the text of one of systemErrors.
var brokenDisk = regexp.MustCompile(`(?i)\b(errno|errcode|error):? (5|30)\b`)

// answered reports whether err is a response of the server.
func answered(err error) bool { return errorNumber(err) != 0 || errors.As(err, new(loginError)) }

// fatal reports whether the result of a check calls for a restart. Of the server's own errors, only
// those of a failed disk do, because the restart mounts the filesystem again.
func fatal(err error) bool {
	return err != nil && !answered(err) || slices.Contains(systemErrors, errorNumber(err)) && brokenDisk.MatchString(err.Error())
}

// errorNumber returns the number of an error that the server sent, or 0 for any other error.
func errorNumber(err error) uint16 {
	if e, ok := errors.AsType[*client.MySQLError](err); ok {
		return e.Number
	}
	return 0
}

// monitor has three results. The server is healthy if it commits. It is dead if it has exited, hangs
// or reports a failed disk. Any other server is degraded, because a restart would only interrupt it.
func (x database) monitor(ctx context.Context, m *Machine, j job) error {
	if err := x.exited(ctx, j, nil); err != nil {
		return err
	}
	limit := j.timeout("check", commitTime)
	err := x.commit(ctx, m, j, limit)
	if err == nil { // The lasting connection does not show whether a new client is served.
		err = checked(ctx, limit, "a login", func(ctx context.Context) error {
			return x.session(ctx, j, func(*sql.Conn) error { return nil })
		})
	}
	switch {
	case errors.Is(err, errHung) && j.hasFullFilesystem(ctx):
		j.degrade("%v, and is probably waiting for free space", err)
		return nil
	case fatal(err):
		return cmp.Or(x.exited(ctx, j, err), err)
	case errorNumber(err) == tooManyConnections:
		j.degrade("%s", noConnection)
		return nil
	case errors.As(err, new(loginError)):
		j.degrade("%v", err)
		return nil
	case err != nil:
		j.degrade("%v", err)
	}
	x.inspect(ctx, m, j)
	x.checkInstalledServer(ctx, m, j)
	x.checkBinary(j)
	if series := readRunFile(x.runFile(j, failedUpgradeFile)); series != "" {
		j.degrade("mariadb-upgrade to %.20s has failed: see %s, then restart the service", series, x.log(j))
	}
	return nil
}

// exited returns why the server has exited, or nil. If a check has failed without a hang, the server may be exiting
// just now, so exited waits briefly for the real cause.
func (x database) exited(ctx context.Context, j job, failure error) error {
	var wait time.Duration
	if failure != nil && !errors.Is(failure, errHung) && !answered(failure) {
		wait = time.Second
	}
	return x.gone(ctx, j, wait, max(0, sizeOf(x.log(j))-1<<16))
}

// commit returns an error unless the server commits a transaction within limit or is read-only.
func (x database) commit(ctx context.Context, m *Machine, j job, limit time.Duration) error {
	return checked(ctx, limit, "a test transaction", func(ctx context.Context) error {
		return x.lastingSession(ctx, m, j, func(c *sql.Conn) error { return exercise(ctx, c) })
	})
}

// checked runs one part of a check within limit. It repeats the part if its connection has ended, because an
// administrator may have killed that.
func checked(ctx context.Context, limit time.Duration, what string, part func(context.Context) error) error {
	bounded, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := part(bounded)
	if err != nil && (!answered(err) || slices.Contains(disconnectErrors, errorNumber(err))) && bounded.Err() == nil {
		err = part(bounded)
	}
	switch {
	case err == nil || errors.As(err, new(loginError)):
		return err
	case ctx.Err() != nil:
		return ctx.Err()
	case bounded.Err() != nil:
		return fmt.Errorf("%w %s within %v", errHung, what, limit)
	}
	return fmt.Errorf("%s failed: %w", what, err)
}

// exercise makes the server reopen rotated logs, and commits one row durably unless the server is
// read-only.
func exercise(ctx context.Context, c *sql.Conn) error {
	execute := func(statements ...string) error {
		for _, s := range statements {
			if _, err := c.ExecContext(ctx, s); err != nil {
				return err
			}
		}
		return nil
	}
	err := execute(checkSession, "SET SESSION TRANSACTION READ WRITE")
	if err != nil {
		return err
	}
	var readOnly, flushes bool
	var errorLog, slowLog, generalLog string
	err = c.QueryRowContext(ctx,
		"SELECT CONCAT(@@read_only) NOT IN ('0', 'OFF') OR @@innodb_read_only OR @@innodb_force_recovery > 0, "+
			"@@innodb_flush_log_at_trx_commit IN (1, 3), IFNULL(@@log_error, '-'), "+
			"IF(@@slow_query_log, @@slow_query_log_file, '-'), IF(@@general_log, @@general_log_file, '-') LIMIT 1").
		Scan(&readOnly, &flushes, &errorLog, &slowLog, &generalLog)
	if err != nil {
		return err
	}

	// logrotate renames the logs, and notifies at most the server on the default socket. A
	// rotated log is missing or empty. Logs outside /var/log are not examined, because their
	// filesystem may hang.
	for kind, file := range map[string]string{"ERROR": errorLog, "SLOW": slowLog, "GENERAL": generalLog} {
		if strings.HasPrefix(file, "/var/log/") && sizeOf(file) == 0 {
			// A log that the server cannot reopen is not a reason for a restart.
			if err := execute("FLUSH LOCAL " + kind + " LOGS"); err != nil && errorNumber(err) == 0 {
				return err
			}
		}
	}
	if readOnly {
		return nil
	}

	// A check that hangs loses its connection. The next one uses another row, so that the row lock of the first
	// cannot pass for a backup's lock.
	const write = "REPLACE INTO " + checkTable + " VALUES (CONNECTION_ID() % 64, UUID())"
	if err = execute(write); slices.Contains(missingErrors, errorNumber(err)) {
		// After the restore of a partial backup, InnoDB still has the table although its files are gone.
		err = execute("CREATE DATABASE IF NOT EXISTS "+checkAccount, "DROP TABLE IF EXISTS "+checkTable,
			"CREATE TABLE IF NOT EXISTS "+checkTable+" (id INT PRIMARY KEY, token CHAR(36) NOT NULL) ENGINE = InnoDB", write)
	}
	if err == nil && !flushes { // The commit did not wait for the disk.
		err = execute("FLUSH LOCAL ENGINE LOGS")
	}
	return err
}
