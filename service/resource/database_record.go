package resource

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Databases stores the records of database resources in the cluster state.
type Databases interface {
	// Get returns a record, which is the zero value if the cluster has none.
	Get(name, resource string) service.Database
	// Record returns when the cluster has stored the facts.
	Record(ctx context.Context, name, resource string, facts service.DatabaseFacts) error
}

// recordTime limits the wait for the cluster to store a record.
const recordTime = time.Minute

// seriesFile is the file in a data directory that has the latest release series that was started on
// the data. Unlike the cluster's record, it follows the data through snapshots and restores.
const seriesFile = "blockhouse-series"

func (m *Machine) databaseRecord(j job) service.Database {
	if m.Databases == nil {
		return service.Database{}
	}
	return m.Databases.Get(j.service, j.Name)
}

func (m *Machine) recordDatabase(ctx context.Context, j job, facts service.DatabaseFacts) error {
	if m.Databases == nil || facts.Series == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, recordTime)
	defer cancel()
	if err := m.Databases.Record(ctx, j.service, j.Name, facts); err != nil {
		return fmt.Errorf("record the database in the cluster: %w", err)
	}
	return nil
}

// findDatabase prints "exists" if the data directory $1 has a database for the server $2, and
// nothing if the server may initialize one. $3 explains why the database must exist, or is empty.
// The other arguments are the data directories of the service's other servers.
//
// A database elsewhere on the service's filesystems is most likely the one that the user means. On
// a filesystem that several services can share, the databases of those services do not count.
const findDatabase = confinement + `data=$1 program=$2 recorded=$3
shift 3
holds() { [ -e "$1/ibdata1" ] || [ -e "$1/mysql.ibd" ] || [ -e "$1/aria_log_control" ]; }
if holds "$data" || { [ -d "$data/mysql" ] && ! holds "$data/mysql"; }; then
	case $program in
	*/mariadbd)
		[ ! -e "$data/mysql.ibd" ] ||
			fail "$data holds the data of MySQL, which MariaDB cannot read: add the service with --mysql" ;;
	*)
		[ ! -e "$data/aria_log_control" ] ||
			fail "$data holds the data of MariaDB, which MySQL cannot read: add the service with --mariadb" ;;
	esac
	echo exists
	exit
fi
other=$(printf '%s\n' "${mounts:-${data%/*}}" | while IFS= read -r root; do
	inside "$root" || continue
	find -H "$root/" -xdev -maxdepth 6 -path "$data.blockhouse-new" -prune -o \
		\( -name ibdata1 -o -name mysql.ibd -o -name aria_log_control \) -printf '%h\n' 2>/dev/null || true
done | while IFS= read -r dir; do
	[ -d "$dir/mysql" ] || continue
	for own; do [ ! "$dir" -ef "$own" ] || continue 2; done
	if [ -e "$dir/` + seriesFile + `" ] || [ -d "$dir/` + checkAccount + `" ]; then
		[ -n "$mounts" ] || continue
		case " $SHARED " in *" $(stat -f -c %T "$dir") "*) continue ;; esac
	fi
	realpath -s -- "$dir"
done | head -n 1)
[ -z "$other" ] || fail "$data contains no database, but another directory does: set datadir to $other"
[ -z "$recorded" ] || fail "$data contains no database, $recorded"
[ -z "$(ls -A "$data/" 2>/dev/null)" ] ||
	fail "$data is not empty and contains no database: set datadir to another directory, such as $data/mysql"
[ ! -L "$data" ] || fail "$data is a link to an empty or missing directory: mount it, or set datadir to the link's target"`

// findData reports whether the data directory has a database. It returns an error if it has none
// and the server must not initialize one.
func (l *launch) findData(ctx context.Context) (exists bool, err error) {
	recorded := ""
	if l.record.Series != "" {
		recorded = "although the service has one: correct datadir or restore the data; " +
			"to begin with an empty database, remove the resource in one edit and add it again in another"
	}
	args := append([]string{l.Params["datadir"], l.program, recorded}, l.datadirs...)
	out, err := l.runWith(ctx, append([]string{"SHARED=" + strings.Join(sharedFilesystems, " ")}, l.env...),
		"find the database", prepareTime, confined(findDatabase, l.mounts, args...)...)
	return strings.TrimSpace(out) == "exists", err
}

// datadirsOf returns the data directories of a service's databases.
func datadirsOf(s *service.Spec) (dirs []string) {
	for _, r := range ordered(s.Resources, "") {
		if r.IsDatabase() {
			dirs = append(dirs, r.Params["datadir"])
		}
	}
	return dirs
}

// importing reports whether this is the resource's first start, on a database that already exists.
func (l *launch) importing() bool { return l.record.New && l.exists }

// imported reports whether the database existed before the resource.
func (l *launch) imported() bool { return l.record.Imported || l.importing() }

// checkSeries returns an error unless this node's server may run on the data. An earlier series
// could corrupt the data, and a later one changes it irreversibly.
func (l *launch) checkSeries(s settings) error {
	server, data, d := s.series(), s.dataSeries(), l.record
	allow := fmt.Sprintf("run %s", advice.Run("service edit %s --series %s", l.service, server))
	switch recorded := cmp.Or(d.Series, d.Upgrade); {
	case server == "":
	case service.CompareSeries(data, server) > 0:
		return fmt.Errorf("the data belongs to version %s, and the older server %s on this node could corrupt it: "+
			"upgrade %s on this node", s.dataVersion(), s.values["server-version"], l.kind.needs)
	case !d.Accepts(server) && service.CompareSeries(recorded, server) > 0:
		return fmt.Errorf("the database has release series %s, but the server on this node has %s: upgrade %s on "+
			"this node; if you have restored data from before an upgrade, stop the service and %s",
			recorded, server, l.kind.needs, allow)
	case !d.Accepts(server) && data == server && d.Series != "":
		return fmt.Errorf("the data already has release series %s, but the cluster has recorded %s, as after the restore of "+
			"an older configuration: %s", server, d.Series, allow)
	case !d.Accepts(server), l.importing() && data != "" && data != server && d.Upgrade != server:
		return fmt.Errorf("the server on this node would irreversibly upgrade the database from release series %s to %s: "+
			"to allow that, make a backup and %s", cmp.Or(d.Series, data, d.Upgrade), server, allow)
	case l.importing() && data == "" && d.Upgrade != server:
		return fmt.Errorf("the data directory does not show its release series, so the server on this node may upgrade it "+
			"irreversibly to %s: to allow that, make a backup and %s", server, allow)
	}
	return nil
}

// printUnknownOption prints the first option that the MySQL server in its arguments does not know.
const printUnknownOption = `"$@" --skip-log-error --validate-config 2>&1 | grep -m 1 -Eo "unknown (variable|option) '.*'" || true`

// validation returns the command that runs printUnknownOption.
func (l *launch) validation() []string {
	return slices.Concat([]string{"/bin/sh", "-c", printUnknownOption, "sh"}, l.command(), []string{"--datadir=" + l.missingDataDir()})
}

// unknownOptionError returns an error if the output of the validation names an option.
func (l *launch) unknownOptionError(output string) error {
	if !strings.HasPrefix(output, "unknown ") {
		return nil
	}
	return fmt.Errorf("the server would upgrade the data and then exit with %s: remove that option from the service or from "+
		"%s, or give it the prefix loose- if a plugin provides it", l.mask(strings.TrimSpace(output)),
		distro.Local().Layout().MySQLConfigDir)
}

// checkUpgradeOptions returns an error if MySQL is about to upgrade the data and does not know an
// option. The server itself detects that only after the upgrade. Other starts are not checked,
// because the validation does not know the options of plugins.
func (l *launch) checkUpgradeOptions(ctx context.Context, s settings) error {
	if l.kind != mysql || !l.exists || l.record.Upgrade == "" || l.record.Upgrade != s.series() || s.dataSeries() == s.series() {
		return nil
	}
	out, err := l.run(ctx, "validate the options", prepareTime, l.validation()...)
	if err != nil {
		return err
	}
	if err := l.unknownOptionError(out); err != nil {
		return hardError{err}
	}
	return nil
}

// needsSystemTablespace fails if the file $2 is missing although the data directory $1 has InnoDB
// tables of the user.
const needsSystemTablespace = `[ ! -e "$2" ] || exit 0
for table in "$1"/*/*.ibd; do
	case ${table#"$1"/} in mysql/* | ` + checkAccount + `/*) continue ;; esac
	[ -e "$table" ] || continue
	echo "$2 is missing, and a new one would hide every InnoDB table:" \
		"copy that file and the redo log from the database's innodb_data_home_dir and innodb_log_group_home_dir" >&2
	exit 1
done`

// checkSystemTablespace returns an error if MariaDB would create an empty InnoDB in an existing
// database. MySQL refuses that itself.
func (l *launch) checkSystemTablespace(ctx context.Context, s settings, fixes []correction) error {
	file, _, _ := strings.Cut(s.values[dataFilesSetting], ":")
	if l.kind != mariadb || !l.exists || file == "" {
		return nil
	}
	home, datadir := s.values[dataHomeSetting], l.Params["datadir"]
	moved := slices.ContainsFunc(fixes, func(c correction) bool { return c.name == dataHomeSetting && c.warning == "" })
	if home != "" && !moved {
		file = strings.TrimSuffix(home, "/") + "/" + file
	}
	if !filepath.IsAbs(file) {
		file = datadir + "/" + file
	}
	_, err := l.run(ctx, "find the system tablespace", prepareTime, "/bin/sh", "-c", needsSystemTablespace, "sh", datadir, file)
	return err
}

// writeSeries replaces the file $1 durably with one that has the text $2.
const writeSeries = `echo "$2" >"$1.new" && sync "$1.new" && mv "$1.new" "$1" && sync "${1%/*}/"`

// remember stores the facts in the cluster and the series in the data directory, unless they are
// unchanged. A failover therefore writes nothing.
func (l *launch) remember(ctx context.Context, m *Machine, s settings, facts service.DatabaseFacts) error {
	if facts.Series == "" {
		return nil
	}
	if facts != l.record.DatabaseFacts {
		if err := m.recordDatabase(ctx, l.job, facts); err != nil {
			return err
		}
	}
	if facts.Series == s.values[seriesFile] {
		return nil
	}
	err := l.markSeries(ctx, facts.Series)
	if data := s.dataSeries(); data == "" || data == facts.Series { // Only an upgrade must not begin without the file.
		return ctx.Err()
	}
	return err
}

func (l *launch) markSeries(ctx context.Context, series string) error {
	return l.runAsUser(ctx, "record the release series", writeSeries, l.Params["datadir"]+"/"+seriesFile, series)
}

// needsRecovery matches the error with which either server refuses the redo log of an earlier series.
var needsRecovery = regexp.MustCompile(`Upgrade (is not supported )?after a crash`)

// undoUpgrade returns the error of a failed start. If a server of a later series has refused to
// recover the data after a crash, the data is unchanged and only the earlier series can start on
// it. undoUpgrade then restores both records.
func (l *launch) undoUpgrade(ctx context.Context, m *Machine, s settings, facts service.DatabaseFacts, failure error) error {
	before := cmp.Or(s.dataSeries(), l.record.Series)
	if before == "" || before == facts.Series || !needsRecovery.MatchString(failure.Error()) {
		return failure
	}
	facts.Series = before
	return hardError{errors.Join(fmt.Errorf("a server of series %s must recover the data and shut down before the upgrade: %w",
		before, failure), l.markSeries(ctx, before), m.recordDatabase(ctx, l.job, facts))}
}
