package resource

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// prepare is the script that readies the directories of a server. It initializes a new data
// directory under another name and then renames it, so that a partial one is never used. Until then
// nothing has to be durable, which saves a thousand flushes of the volume. It also corrects the
// owner, because the user's ID may differ between nodes.
const prepare = `set -eu
program=$1 user=$2 data=$3 run=$4 log=$5 config=${6:+--defaults-extra-file=$6}
shift 6
fail() { echo "$1" >&2; exit 1; }
# explain prints the output of a failed initialization and then repeats its first error, which is the cause.
explain() {
	printf '%s\n' "$1"
	fail "$(printf '%s\n' "$1" | grep -m 1 -o '\[ERROR\].*' || printf '%s\n' "$1" | grep -m 1 ERROR || printf '%s\n' "$1" | grep -m 1 .)"
}
for dir in "$run" "${log%/*}"; do
	case $dir in
	/run/mysqld | /var/log/mysql) ;;
	*) [ ! -d "$dir" ] || continue ;; # A directory such as /tmp keeps its owner.
	esac
	mkdir -p "$dir"
	chown "$user:" "$dir"
done
# The server opens its log itself. Links in a directory of the server's user are not followed.
[ -e "$log" ] || install -m 640 /dev/null "$log"
chown -h "$user:" "$log"
if [ -n "$(ls -A "$data/" 2>/dev/null)" ]; then # The slash follows a link.
	case $program in
	*/mariadbd)
		[ ! -e "$data/mysql.ibd" ] ||
			fail "$data holds the data of MySQL, which MariaDB cannot read: add the service with --mysql" ;;
	*)
		[ ! -e "$data/aria_log_control" ] ||
			fail "$data holds the data of MariaDB, which MySQL cannot read: add the service with --mariadb" ;;
	esac
	[ -d "$data/mysql" ] || [ -e "$data/ibdata1" ] ||
		fail "$data is not empty and contains no database: set datadir to another directory, such as $data/mysql"
	if [ "$(stat -c %u "$data/")" != "$(id -u "$user")" ]; then
		find "$data/" -mindepth 1 -exec chown -h "$user:" {} +
		chown "$user:" "$data"
	fi
	exit 0
fi
[ ! -L "$data" ] || fail "$data is a link to an empty or missing directory: mount it, or set datadir to the link's target"
new=$data.blockhouse-new
rm -rf "$new"
mkdir -p "$new"
chmod 700 "$new"
chown "$user:" "$new"
case $program in
*/mariadbd)
	out=$(mariadb-install-db ${config:+"$config"} --user="$user" --datadir="$new" --auth-root-authentication-method=socket \
		--skip-test-db "$@" --loose-debug-no-sync --skip-log-bin --skip-log-error 2>&1) || explain "$out" ;;
*) # The root account gets no password, and only the node's root user can log in to it.
	printf '%s;\n' "INSTALL PLUGIN auth_socket SONAME 'auth_socket.so'" \
		"ALTER USER root@localhost IDENTIFIED WITH auth_socket" >"$new.sql"
	chmod 644 "$new.sql"
	install -o "$user" /dev/null "$new.err"
	out=$("$program" ${config:+"$config"} --initialize-insecure --user="$user" --datadir="$new" --init-file="$new.sql" \
		--log-error="$new.err" "$@" --innodb-flush-log-at-trx-commit=0 --skip-log-bin 2>&1) || explain "$(echo "$out"; cat "$new.err")"
	rm "$new.sql" "$new.err" ;;
esac
sync -f "$new"
[ ! -e "$data" ] || rmdir "$data"
mv "$new" "$data"
sync -f "${data%/*}"`

// shapesData reports whether an argument of the server can affect the files of a new data
// directory.
func shapesData(argument string) bool {
	name, _ := settingOf(argument)
	return strings.HasPrefix(name, "innodb-") || strings.HasPrefix(name, "aria-") || strings.HasPrefix(name, "lower-") ||
		name == "log-tc" || name == "log-ddl-recovery"
}

// prepare runs the script of the same name.
func (l *launch) prepare(ctx context.Context, fixes []correction) error {
	x := l.kind
	options := slices.DeleteFunc(append(x.options(l.placed), argumentsOf(fixes)...), func(a string) bool {
		return !shapesData(a)
	})
	args := []string{"/bin/sh", "-c", prepare, "sh", l.program, x.user(l.placed), l.Params["datadir"],
		filepath.Dir(x.socket(l.job)), x.log(l.job), l.Params["config"]}
	_, err := l.run(ctx, "prepare the data directory", prepareTime, append(args, options...)...)
	return err
}

// series returns the release series of a MariaDB version, such as {10, 11}, or nil if the version
// is unknown. The format of the data changes only between series.
func series(version string) []int {
	var major, minor int
	if _, err := fmt.Sscanf(version, "%d.%d", &major, &minor); err != nil {
		return nil
	}
	return []int{major, minor}
}

// refuseDowngrade returns an error if a later release series of MariaDB has upgraded the data. That
// happens when a service fails over to a node that still has the old packages.
func (s settings) refuseDowngrade() error {
	if server := series(s.version); server != nil && slices.Compare(series(s.dataVersion), server) > 0 {
		return fmt.Errorf("the data belongs to version %s, and the older server %s on this node could corrupt it: "+
			"upgrade %s on this node",
			s.dataVersion, s.version, mariadb.needs)
	}
	return nil
}

// upgrade runs mariadb-upgrade if the data is from an earlier release series or an unknown one.
// Debian does that in its systemd unit, which services do not use. A failure is logged and does not
// stop the running server, because the upgrade would fail on every other node too. The next start
// tries again.
func (l *launch) upgrade(ctx context.Context, s settings) error {
	if slices.Compare(series(s.dataVersion), series(s.version)) >= 0 {
		return nil
	}
	x := l.kind
	if s.dataVersion == "" { // The start may have initialized the data directory just now.
		if at, err := l.locate(ctx, l.Params["datadir"], "*_upgrade_info"); err != nil || at.newest != "" {
			return err
		}
	}
	var err error
	for _, a := range x.accounts(l.job) {
		client := *l
		client.env = append(slices.Clone(l.env), "MYSQL_PWD="+a.password)
		_, err = client.run(ctx, "mariadb-upgrade", upgradeTime, "mariadb-upgrade", "--no-defaults", "--silent",
			"--socket="+x.socket(l.job), "--user="+a.name)
		if err == nil || ctx.Err() != nil {
			return ctx.Err()
		}
		if err = x.note(l.job, fmt.Sprintf("%v; run mariadb-upgrade --socket=%s", err, x.socket(l.job))); err != nil {
			break
		}
	}
	return err
}
