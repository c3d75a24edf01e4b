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
var errHung = errors.New("the server did not complete a test transaction")

// tooManyConnections is the error of a server that has no connection left, not even the one that it
// reserves for privileged accounts.
const tooManyConnections = 1040

const noConnection = "all connections are in use, so new clients are refused: close connections, or raise max_connections"

// checkSession makes a session independent of the server's defaults. The short lock timeouts turn the
// wait for a backup's lock into an error that differs from a hang.
const checkSession = "SET SESSION sql_mode = 'NO_ENGINE_SUBSTITUTION', sql_log_bin = 0, autocommit = 1, " +
	"lock_wait_timeout = 1, innodb_lock_wait_timeout = 1, sql_select_limit = 1000000, sql_big_selects = 1"

// The numbers of the server's errors that the check handles.
var (
	// deniedErrors reject an account, so another account may work.
	deniedErrors = []uint16{1045, 1698}
	// missingErrors report that the check's database or table does not exist.
	missingErrors = []uint16{1049, 1146, 1932}
	// systemErrors have an error number of the operating system in their text.
	systemErrors = []uint16{3, 1004, 1005, 1006, 1024, 1026, 1030, 1180}
)

// brokenDisk matches EIO and EROFS in the text of one of systemErrors.
var brokenDisk = regexp.MustCompile(`(?i)\b(errno|errcode|error):? (5|30)\b`)

// loginError means that the server has refused every account of the node.
type loginError struct{ error }

func (e loginError) Unwrap() error { return e.error }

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

// session logs in to the server, calls use, and logs out in a way that the server does not count as
// an aborted connection. If the server refuses the login with an error other than
// tooManyConnections, session returns a loginError.
func (x database) session(ctx context.Context, j job, use func(*sql.Conn) error) error {
	var first error
	for _, a := range x.accounts(j) {
		config := client.NewConfig()
		config.Net, config.Addr, config.User, config.Passwd = "unix", x.socket(j), a.name, a.password
		config.Logger = &client.NopLogger{}
		connector, err := client.NewConnector(config)
		if err != nil {
			return err
		}
		db := sql.OpenDB(connector)
		c, err := db.Conn(ctx)
		refused := errorNumber(err)
		if err == nil {
			err = use(c)
			_ = c.Close() // The result of use is what counts.
		}
		_ = db.Close() // This error does not matter either.
		if refused == tooManyConnections || refused == 0 && !unsupportedLogin(err) {
			return err
		}
		first = cmp.Or(first, err)
		if refused != 0 && !slices.Contains(deniedErrors, refused) {
			break
		}
	}
	return loginError{fmt.Errorf("the node cannot log in (%w): %s", first, x.accountRepair(j))}
}

// accountRepair tells an administrator how to restore the check account.
func (x database) accountRepair(j job) string {
	if len(x.accounts(j)) == 1 { // The start has not created the account.
		return "restart the service while the server can write, which creates the account " + checkAccount
	}
	return fmt.Sprintf("restart the service, or run SET sql_log_bin = 0; DROP USER IF EXISTS %[1]s@localhost; "+
		"CREATE USER %[1]s@localhost IDENTIFIED BY '<contents of %[2]s>'; GRANT ALL ON *.* TO %[1]s@localhost",
		checkAccount, x.runFile(j, passwordFile))
}

// unsupportedLogin reports whether the server asked for an authentication method that the client
// does not offer.
func unsupportedLogin(err error) bool {
	return errors.Is(err, client.ErrUnknownPlugin) || errors.Is(err, client.ErrCleartextPassword) ||
		errors.Is(err, client.ErrOldPassword)
}

// answers reports whether the server handles a login.
func (x database) answers(ctx context.Context, j job) bool {
	ctx, cancel := context.WithTimeout(ctx, loginTime)
	defer cancel()
	err := x.session(ctx, j, func(*sql.Conn) error { return nil })
	return err == nil || answered(err)
}

// monitor has three results. The server is healthy if it commits. It is dead if it has exited, hangs
// or reports a failed disk. Any other server is degraded, because a restart would only interrupt it.
func (x database) monitor(ctx context.Context, m *Machine, j job) error {
	if err := x.gone(ctx, j, 0, max(0, sizeOf(x.log(j))-1<<16)); err != nil {
		return err
	}
	switch err := x.commit(ctx, j, j.timeout("check", commitTime)); {
	case errors.Is(err, errHung) && j.hasFullFilesystem(ctx):
		j.degrade("%v, and is probably waiting for free space", err)
		return nil
	case fatal(err):
		return err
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
	if series := readRunFile(x.runFile(j, failedUpgradeFile)); series != "" {
		j.degrade("mariadb-upgrade to %.20s has failed: see %s, then restart the service", series, x.log(j))
	}
	return nil
}

// commit returns an error unless the server commits a transaction within limit or is read-only.
func (x database) commit(ctx context.Context, j job, limit time.Duration) error {
	bounded, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	use := func(c *sql.Conn) error { return exercise(bounded, c) }
	err := x.session(bounded, j, use)
	if err != nil && !answered(err) && bounded.Err() == nil { // An administrator may have killed the connection.
		err = x.session(bounded, j, use)
	}
	switch {
	case err == nil || errors.As(err, new(loginError)):
		return err
	case ctx.Err() != nil:
		return ctx.Err()
	case bounded.Err() != nil:
		return fmt.Errorf("%w within %v", errHung, limit)
	}
	return fmt.Errorf("the test transaction failed: %w", err)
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

	// Debian's logrotate rules rename the logs, but notify only the server on the default socket. A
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

	// Consecutive checks use different rows, so that the row lock of a hanging check cannot pass for a
	// backup's lock.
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
