package resource

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// checkAccount is the account with which the node checks and upgrades a server. The server creates
// it from an init file at every start, so it works with any data directory and does not depend on
// the password of root. It can log in only through the socket. It has all privileges, because
// mariadb-upgrade needs them.
const checkAccount = "blockhouse_check"

// The extensions of the files next to the server's socket.
const (
	passwordFile      = ".check"
	initFile          = ".init"
	failedUpgradeFile = ".upgrade" // exists if mariadb-upgrade has failed since the server started
)

// accountBlockers are the settings with which a server may be unable to create an account. It must
// not try then, because it skips the rest of an init file after an error.
var accountBlockers = []string{"innodb-force-recovery", "innodb-read-only", "skip-grant-tables"}

// account is a login to a server.
type account struct{ name, password string }

// accounts returns the logins to try, in order. The root account is the fallback for a server that
// release 0.2.0 started, and for one whose check account was dropped or overwritten by a restored
// dump.
func (x database) accounts(j job) []account {
	root := account{name: "root"}
	if password := readRunFile(x.runFile(j, passwordFile)); password != "" {
		return []account{{checkAccount, password}, root}
	}
	return []account{root}
}

// createPrivate replaces a file with one that only the user uid can read. It does not follow a
// link.
func createPrivate(name, text string, uid int) error {
	if err := os.Remove(name); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Chown(uid, -1), f.Close())
}

// initStatements returns the first part of the init file. It creates the check account without
// writing to the binary log, unless password is empty.
func (l *launch) initStatements(password string) string {
	var b strings.Builder
	if l.kind == mysql { // Values from SET PERSIST take precedence over the command line.
		for _, name := range []string{"innodb-flush-log-at-trx-commit", "sync-binlog"} {
			if _, weak := l.kind.weakened(l.placed)[name]; !weak {
				fmt.Fprintf(&b, "SET GLOBAL %s = 1;\n", strings.ReplaceAll(name, "-", "_"))
			}
		}
	}
	if password == "" {
		return b.String()
	}
	create := fmt.Sprintf(`SET SESSION TRANSACTION READ WRITE;
SET SESSION sql_log_bin = 0;
CREATE USER IF NOT EXISTS %[1]s@localhost IDENTIFIED BY '%[2]s';
ALTER USER %[1]s@localhost IDENTIFIED BY '%[2]s' PASSWORD EXPIRE NEVER;
GRANT ALL ON *.* TO %[1]s@localhost;
SET SESSION sql_log_bin = 1;
`, checkAccount, password)
	if l.kind == mysql { // No client is connected yet, so none can write meanwhile.
		create = "SET @blockhouse_read_only = @@GLOBAL.super_read_only;\nSET GLOBAL super_read_only = 0;\n" + create +
			"SET GLOBAL super_read_only = @blockhouse_read_only;\n"
	}
	return b.String() + create
}

// serveWithAccount starts the server with an init file that creates the check account and then runs
// the administrator's own init file, if there is one.
func (l *launch) serveWithAccount(ctx context.Context, s settings, args []string) error {
	password := ""
	if !slices.ContainsFunc(accountBlockers, s.enabled) {
		password = strings.Repeat("aZ7-", 4) + rand.Text() // The prefix satisfies the rules of password validation plugins.
	}
	file := l.kind.runFile(l.job, initFile)
	defer os.Remove(file) //nolint:errcheck // Only the server's user can read the file, and the next start replaces it.
	err := errors.Join(createPrivate(l.kind.runFile(l.job, passwordFile), password, os.Geteuid()),
		createPrivate(file, l.initStatements(password), l.uid))
	if err != nil {
		return fmt.Errorf("create the account for health checks: %w", err)
	}
	if own := s.values["init-file"]; own != "" {
		if !filepath.IsAbs(own) {
			own = l.Params["datadir"] + "/" + own
		}
		if err := l.runAsUser(ctx, "read init-file", `cat -- "$1" >>"$2"`, own, file); err != nil {
			return err
		}
	}
	return l.serve(ctx, append(args, "--init-file="+file))
}
