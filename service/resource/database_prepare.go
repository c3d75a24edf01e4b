package resource

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// prepare is the script that readies the directories of a server. It initializes a new data
// directory under another name and then renames it, so that a partial one is never used. Until then
// nothing has to be durable, which saves a thousand flushes of the volume.
//
// It also corrects the owner, because the user's ID may differ between nodes. Outside the data
// directory, it changes only the files of the previous ID, in the directories that $7 lists, in
// those of tables with a DATA DIRECTORY, and in those of linked schemas. The data directory changes
// last, so that an interrupted change is repeated.
const prepare = confinement + `program=$1 user=$2 data=$3 run=$4 log=$5 config=${6:+--defaults-extra-file=$6} others=$7
shift 7
# explain prints the output of a failed initialization and then repeats its first error, which is the cause.
explain() {
	printf '%s\n' "$1"
	set -- "$(printf '%s\n' "$1" | grep -v '\[ERROR\].* Aborting$')"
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
# own gives the user the directories on the standard input if they are empty, and their files of the ID $1.
own() {
	while IFS= read -r dir; do
		[ -d "$dir" ] && { [ -n "$1" ] || [ -z "$(ls -A "$dir")" ]; } || continue # Most starts end here.
		inside "$dir" && { [ -n "$mounts" ] || [ "$(device "$dir")" = "$(device "$data")" ]; } || continue
		dir=$(realpath -- "$dir")
		[ -n "$(ls -A "$dir")" ] || chown -h "$user:" "$dir"
		[ -n "$1" ] || continue
		find "$dir" -xdev -maxdepth 2 -samefile "$data/" -prune -o -uid "$1" -execdir chown -h "$user:" {} +
		while dir=${dir%/*}; [ -n "$dir" ] && inside "$dir"; do
			[ "$dir" -ef "$data" ] || chown -h --from="$1" "$user:" "$dir"
		done
	done
}
printf '%s\n' "$others" | own ""
if [ -n "$(ls -A "$data/" 2>/dev/null)" ]; then # The slash follows a link.
	uid=$(id -u "$user") previous=$(stat -c %u "$data/")
	if [ "$previous" != "$uid" ] && [ "$previous" != 0 ]; then
		{
			printf '%s\n' "$others"
			find "$data/" -maxdepth 2 -type f -name '*.isl' -exec grep -h ^/ {} + | sed 's|/[^/]*/[^/]*$||'
			find "$data/" -maxdepth 2 -type l -exec realpath -m -- {} + | while IFS= read -r target; do
				[ -d "$target" ] || target=${target%/*}
				printf '%s\n' "$target"
			done
		} | sort -u | own "$previous"
	fi
	if [ "$previous" != "$uid" ] || [ -n "$(find "$data/" -maxdepth 1 \( -name mysql -o -name 'ib*' \) ! -uid "$uid")" ]; then
		chown -R -P -h "$user:" "$(realpath -- "$data")"
	fi
	find "$data/" -maxdepth 1 -name '*_upgrade_info' ! -uid "$uid" -execdir chown -h "$user:" {} + # Debian writes it as root.
	exit 0
fi
# Only a new database gets its other directories. For an existing one, a missing directory means lost files.
printf '%s\n' "$others" | while IFS= read -r dir; do
	[ -n "$dir" ] && [ -n "$mounts" ] && inside "$dir" || continue
	dir=$(realpath -m -- "$dir")
	case $(realpath -m -- "$data")/ in "$dir"/*) continue ;; esac
	mkdir -p "$dir"
	[ -n "$(ls -A -I lost+found -I '.blockhouse-*' "$dir")" ] || chown -h "$user:" "$dir"
done
new=$data.blockhouse-new
rm -rf "$new" "$new.sql" "$new.err"
mkdir -p "$new"
chmod 700 "$new"
chown "$user:" "$new"
case $program in
*/mariadbd) # Any other server that starts deletes the temporary tables in a shared tmpdir.
	out=$(mariadb-install-db ${config:+"$config"} --user="$user" --datadir="$new" --auth-root-authentication-method=socket \
		--skip-test-db "$@" --tmpdir="$new" --loose-debug-no-sync --skip-log-bin --skip-log-error 2>&1) || explain "$out" ;;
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

// ownedSettings name directories and files of the server's user, in addition to pathSettings. Those
// that name directories are in directorySettings.
var (
	directorySettings = []string{"tmpdir", "innodb-tmpdir", "innodb-directories", "innodb-temp-tablespaces-dir", "secure-file-priv"}
	ownedSettings     = append([]string{relayLogSetting, "relay-log-index", "relay-log-info-file", "master-info-file",
		"slow-query-log-file", "general-log-file", "ssl-key", "file-key-management-filename"}, directorySettings...)
)

// otherDirs returns the directories outside the data directory that the settings name.
func otherDirs(values map[string]string, datadir string) (dirs []string) {
	add := func(name string, isDir bool) {
		paths := pathsIn(values, name, datadir)
		if slices.Contains(directorySettings, name) {
			paths = strings.FieldsFunc(values[name], func(r rune) bool { return r == ':' || r == ';' })
		}
		for _, p := range paths {
			if !isDir {
				p, _ = filepath.Split(p)
			}
			if filepath.IsAbs(p) && !within(p, []string{datadir}) && !slices.Contains(dirs, p) {
				dirs = append(dirs, p)
			}
		}
	}
	for _, p := range pathSettings {
		add(p.name, p.files != "")
	}
	for _, name := range ownedSettings {
		add(name, slices.Contains(directorySettings, name))
	}
	return dirs
}

// prepare releases reserved space if the start needs it, and runs the script of the same name.
func (l *launch) prepare(ctx context.Context, s settings, fixes []correction) error {
	if err := l.releaseReserves(ctx); err != nil {
		return err
	}
	x, datadir := l.kind, l.Params["datadir"]
	options := slices.DeleteFunc(append(x.options(l.placed), argumentsOf(fixes)...), func(a string) bool {
		return !shapesData(a)
	})
	args := confined(prepare, l.mounts, l.program, x.user(l.placed), datadir, filepath.Dir(x.socket(l.job)), x.log(l.job),
		l.Params["config"], strings.Join(otherDirs(s.values, datadir), "\n"))
	_, err := l.run(ctx, "prepare the data directory", prepareTime, append(args, options...)...)
	return err
}

// upgrade runs mariadb-upgrade if the data is from an earlier release series or an unknown one.
// Debian does that in its systemd unit, which services do not use. A failure is logged and does not
// stop the running server, because the upgrade would fail on every other node too. The next start
// tries again. The program writes to the data directory, so it does not run as root.
func (l *launch) upgrade(ctx context.Context, s settings) error {
	x := l.kind
	_ = os.Remove(x.runFile(l.job, failedUpgradeFile)) // The file is usually missing.
	if x != mariadb || !l.exists || service.CompareSeries(service.SeriesOf(s.values["data-version"]), s.series()) >= 0 {
		return nil
	}
	a := x.accounts(l.job)[0]
	_, err := l.runWith(ctx, append(slices.Clone(l.env), "MYSQL_PWD="+a.password), "mariadb-upgrade", upgradeTime,
		l.asUser("mariadb-upgrade", "--no-defaults", "--silent", "--socket="+x.socket(l.job), "--user="+a.name)...)
	if err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	return errors.Join(createPrivate(x.runFile(l.job, failedUpgradeFile), s.series(), os.Geteuid()),
		x.note(l.job, fmt.Sprintf("%v; run mariadb-upgrade --socket=%s", err, x.socket(l.job))))
}
