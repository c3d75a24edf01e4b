package testproc

import (
	"os"
	"testing"
)

// NoMySQLEnv excludes the tests that run MySQL if it is not empty. Debian has no MySQL
// package, so `make deps` installs it with micromamba, and the Makefile sets this variable
// on a machine that has neither.
const NoMySQLEnv = "BLOCKHOUSE_NO_MYSQL"

// MySQL returns the directory that contains MySQL's mysqld. It assigns the test to the system
// tier, and fails it if MySQL is not installed.
func MySQL(t testing.TB) string {
	t.Helper()
	Tier(t, System)
	if os.Getenv(NoMySQLEnv) != "" {
		exclude(t, "MySQL ("+NoMySQLEnv+" is set; install micromamba and run: sudo make deps)")
	}
	const dir = "/usr/local/lib/blockhouse-lab/mysql"
	if _, err := os.Stat(dir + "/done"); err != nil {
		t.Fatal("MySQL is not installed; install micromamba and run: sudo make deps")
	}
	return dir + "/sbin"
}

// EarlierMySQL returns the directory that contains the server and the clients of an earlier release
// series than that of MySQL. It has the same effects on the test.
func EarlierMySQL(t testing.TB) string {
	t.Helper()
	MySQL(t)
	return labPackage(t, "mysql-earlier") + "/bin"
}

// LaterMariaDB returns the root directory of the unpacked server packages of a later release series
// than the installed one, with their libraries. It fails the test if they are missing.
func LaterMariaDB(t testing.TB) string {
	t.Helper()
	return labPackage(t, "mariadb-later")
}

func labPackage(t testing.TB, name string) string {
	t.Helper()
	dir := "/usr/local/lib/blockhouse-lab/" + name
	if _, err := os.Stat(dir + "/done"); err != nil {
		t.Fatalf("%s is not installed; run: sudo make deps", dir)
	}
	return dir
}
