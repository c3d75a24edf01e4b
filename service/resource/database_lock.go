package resource

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/blockhouse-san/blockhouse/service/quiesce"
)

// lockStatements returns the statements that block commits, and the statement that ends that.
// MariaDB's backup lock does not wait for running queries, whereas MySQL's read lock does.
func (x database) lockStatements() (lock []string, unlock string) {
	if x == mariadb {
		return []string{"BACKUP STAGE START", "BACKUP STAGE BLOCK_COMMIT"}, "BACKUP STAGE END"
	}
	return []string{"FLUSH LOCAL TABLES WITH READ LOCK"}, "UNLOCK TABLES"
}

var errLoginRefused = errors.New("the server refused the accounts " + checkAccount + " and root; " +
	"a restart of the service recreates the former")

// lock returns the quiesce.Lock of a server. The lock belongs to one connection, so a successful
// unlock on that connection proves that the lock was held throughout.
func (x database) lock(j job) quiesce.Lock {
	return func(ctx context.Context) (func(context.Context) error, error) {
		locked, release, ended := make(chan struct{}), make(chan context.Context), make(chan error)
		go func() {
			ended <- x.session(ctx, j, func(c *sql.Conn) error {
				lock, unlock := x.lockStatements()
				// The flush covers the commits of a server that is configured not to wait for the disk.
				if err := executeUntilDeadline(ctx, c, append(lock, "FLUSH LOCAL ENGINE LOGS")); err != nil {
					return err
				}
				close(locked)
				_, err := c.ExecContext(<-release, unlock)
				return err
			})
		}()
		select {
		case err := <-ended:
			return nil, fmt.Errorf("lock %s: %w", x.name, cmp.Or(err, errLoginRefused))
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
		left := max(1, int(math.Ceil(time.Until(deadline).Seconds())))
		for _, s := range []string{fmt.Sprintf("SET SESSION lock_wait_timeout = %d, wait_timeout = %[1]d", left), statement} {
			if _, err := c.ExecContext(ctx, s); err != nil {
				return fmt.Errorf("%s: %w", s, err)
			}
		}
	}
	return nil
}
