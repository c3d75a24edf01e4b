package resource

import (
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

// The numbers of the server's errors that the check handles.
var (
	// deniedErrors reject an account, so another account may work.
	deniedErrors = []uint16{1045, 1698}
	// missingErrors report that the check's database or table does not exist.
	missingErrors = []uint16{1049, 1146}
	// harmlessErrors come from a working server that an administrator, a backup or the load keeps from
	// committing. A restart would only interrupt its work.
	harmlessErrors = []uint16{
		1036, 1290, 1792, 1836, 1874, 1881, // The server is read-only.
		1205, 1213, 1223, 1637, // A lock is held, or too many transactions are open.
		1044, 1142, 1227, 1820, // The account lacks a privilege, or its password has expired.
		1053, 1317, 1927, 1969, 3024, // An administrator or a time limit interrupted the statement.
		1226,       // The account has reached a resource limit.
		1021, 1114, // The filesystem is full.
	}
	// systemErrors have an error number of the operating system in their text.
	systemErrors = []uint16{1005, 1006, 1030}
)

// noSpace matches ENOSPC in the text of one of systemErrors.
var noSpace = regexp.MustCompile(`(?i)\b(errno|error):? 28\b`)

// harmless reports whether err is an error of the server that neither a restart nor a move would
// cure.
func harmless(err error) bool {
	n := errorNumber(err)
	return slices.Contains(harmlessErrors, n) || slices.Contains(systemErrors, n) && noSpace.MatchString(err.Error())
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
// tooManyConnections, session returns nil without calling use, because a server that rejects our
// accounts is working.
func (x database) session(ctx context.Context, j job, use func(*sql.Conn) error) error {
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
		switch {
		case refused == tooManyConnections, refused == 0 && !unsupportedLogin(err):
			return err
		case refused != 0 && !slices.Contains(deniedErrors, refused):
			return nil
		}
	}
	return nil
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
	return err == nil || errorNumber(err) == tooManyConnections
}

// probe returns an error unless the server commits a transaction within limit, or has a harmless
// reason not to.
func (x database) probe(ctx context.Context, j job, limit time.Duration) error {
	if err := x.commit(ctx, j, limit); errorNumber(err) != tooManyConnections {
		return err
	}
	return nil
}

// commit is like probe, but also returns an error if the server has too many connections.
func (x database) commit(ctx context.Context, j job, limit time.Duration) error {
	bounded, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	use := func(c *sql.Conn) error { return exercise(bounded, c) }
	err := x.session(bounded, j, use)
	if err != nil && errorNumber(err) == 0 && bounded.Err() == nil { // An administrator may have killed the connection.
		err = x.session(bounded, j, use)
	}
	switch {
	case err == nil || harmless(err):
		return nil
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
	// The short lock timeouts turn the wait for a backup's lock into an error that differs from a
	// hang.
	err := execute("SET SESSION sql_log_bin = 0, autocommit = 1, lock_wait_timeout = 1, innodb_lock_wait_timeout = 1")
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
		err = execute("CREATE DATABASE IF NOT EXISTS "+checkAccount,
			"CREATE TABLE IF NOT EXISTS "+checkTable+" (id INT PRIMARY KEY, token CHAR(36) NOT NULL) ENGINE = InnoDB", write)
	}
	if err == nil && !flushes { // The commit did not wait for the disk.
		err = execute("FLUSH LOCAL ENGINE LOGS")
	}
	return err
}
