package resource

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"

	client "github.com/go-sql-driver/mysql"
)

// connection is one login to a server.
type connection struct {
	*sql.Conn
	pool *sql.DB
}

// logOut closes the connection in a way that the server does not count as aborted.
func (c connection) logOut() { _, _ = c.Close(), c.pool.Close() } // Neither error matters to a client that leaves.

// loginError means that the server has refused every account of the node.
type loginError struct{ error }

func (e loginError) Unwrap() error { return e.error }

// logIn connects to the server. If the server refuses the login with an error other than
// tooManyConnections, logIn returns a loginError.
func (x database) logIn(ctx context.Context, j job) (connection, error) {
	var first error
	for _, a := range x.accounts(j) {
		config := client.NewConfig()
		config.Net, config.Addr, config.User, config.Passwd = "unix", x.socket(j), a.name, a.password
		config.Logger = &client.NopLogger{}
		connector, err := client.NewConnector(config)
		if err != nil {
			return connection{}, err
		}
		pool := sql.OpenDB(connector)
		c, err := pool.Conn(ctx)
		if err == nil {
			return connection{c, pool}, nil
		}
		_ = pool.Close() // The pool has no connection.
		refused := errorNumber(err)
		if refused == tooManyConnections || refused == 0 && !unsupportedLogin(err) {
			return connection{}, err
		}
		first = cmp.Or(first, err)
		if refused != 0 && !slices.Contains(deniedErrors, refused) {
			break
		}
	}
	return connection{}, loginError{fmt.Errorf("the node cannot log in (%w): %s", first, x.accountRepair(j))}
}

// session calls use with a new connection.
func (x database) session(ctx context.Context, j job, use func(*sql.Conn) error) error {
	c, err := x.logIn(ctx, j)
	if err != nil {
		return err
	}
	defer c.logOut()
	return use(c.Conn)
}

// lastingSession calls use with the connection that the checks of a server keep open, because the clients of a
// hung server use up all others. It logs in if there is no such connection, and closes one that has failed.
func (x database) lastingSession(ctx context.Context, m *Machine, j job, use func(*sql.Conn) error) (err error) {
	kept, has := m.connections.LoadAndDelete(x.socket(j))
	c, _ := kept.(connection)
	if !has {
		if c, err = x.logIn(ctx, j); err != nil {
			return err
		}
	}
	if err = use(c.Conn); err != nil && (!answered(err) || slices.Contains(disconnectErrors, errorNumber(err))) {
		c.logOut()
		return err
	}
	if other, loaded := m.connections.Swap(x.socket(j), c); loaded {
		other.(connection).logOut()
	}
	return err
}

// disconnect closes the connection of lastingSession, if there is one.
func (x database) disconnect(m *Machine, j job) { m.logOut(x.socket(j)) }

func (m *Machine) logOut(socket any) {
	if c, has := m.connections.LoadAndDelete(socket); has {
		c.(connection).logOut()
	}
}

// Close closes the connections that the checks of databases keep open. The servers keep running.
func (m *Machine) Close() {
	for socket := range m.connections.Range {
		m.logOut(socket)
	}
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
