package resource

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// settings describes how a server would run on this node without corrections.
type settings struct {
	// values has those settings of interest that are set. server-version is the version of the binary,
	// such as "10.11.19-MariaDB". data-version is the version that last created or upgraded the data
	// completely. seriesFile has the contents of that file.
	values map[string]string
}

// series returns the release series of the server, or "" if it is unknown.
func (s settings) series() string { return service.SeriesOf(s.values["server-version"]) }

// dataVersion returns the latest version that is known to have run on the data, or "".
func (s settings) dataVersion() string {
	if v := s.values["data-version"]; service.CompareSeries(service.SeriesOf(v), service.SeriesOf(s.values[seriesFile])) >= 0 {
		return v
	}
	return s.values[seriesFile]
}

// dataSeries returns the release series of dataVersion.
func (s settings) dataSeries() string { return service.SeriesOf(s.dataVersion()) }

// enabled reports whether a flag or a level is switched on.
func (s settings) enabled(name string) bool {
	return !slices.Contains([]string{"", "0", "FALSE", "OFF"}, s.values[name])
}

// printSettings prints the lines of the server's help text that match the pattern in $1, and the
// versions of the data directory $2. The supervisor keeps only the tail of the output, so the script
// does the filtering. The help text lacks the values from MySQL's SET PERSIST_ONLY, of which the
// script adds those that can keep the server from writing.
const printSettings = `pattern=$1 data=$2
shift 2
help=$("$@" --verbose --help 2>&1)
status=$?
case $help in
*"Variables (--"*) ;; # The start itself reports any other error.
*)
	printf '%s\n' "$help" | grep -m 1 -F '[ERROR]' || printf '%s\n' "$help" | tail -n 1
	exit $((status ? status : 1)) ;;
esac
printf '%s\n' "$help" | sed -n 's/^.*  Ver \([^ ]*\) .*/server-version \1/p; /^Variables (--/,$p' |
	grep -E "^(server-version|$pattern) " | sed 's/  */ /'
# Every failover waits for this script, so it starts no process for a missing file.
has() { [ -f "$data/$1" ] && [ ! -L "$data/$1" ]; }
show() { head -c 1000000 "$data/$1" | tr -d '\n\0 '; }
word() { has "$1" && head -c 40 "$data/$1" | tr -cd "$2"; }
version=
! has mysql_upgrade_history ||
	version=$(show mysql_upgrade_history | sed -n 's/.*"version":"\([^"]*\)".*/\1/p' | head -c 40 | tr -cd 0-9A-Za-z.-)
printf 'data-version %s' "$version"
[ -n "$version" ] || word mariadb_upgrade_info 0-9A-Za-z.- || word mysql_upgrade_info 0-9A-Za-z.-
printf '\n` + seriesFile + ` '
word ` + seriesFile + ` 0-9.
echo
! has mysqld-auto.cnf || show mysqld-auto.cnf |
	grep -Eo '"innodb_(force_recovery|read_only)":[{]"Value":"[0-9A-Z]*' | sed 's/":.*"/ /; s/"//; y/_/-/'`

// missingDataDir returns a directory that does not exist. MariaDB opens files in its data directory
// even to print its help. The directory is not on the service's filesystems, where it could be a link.
func (*launch) missingDataDir() string { return "/nonexistent/blockhouse" }

// settings asks the server for the values that result from its configuration files and the
// service's options.
func (l *launch) settings(ctx context.Context) (settings, error) {
	names := slices.Concat([]string{"init-file"}, accountBlockers, ownedSettings)
	for _, f := range flushSettings {
		names = append(names, f.name)
	}
	for _, p := range pathSettings {
		names = append(names, p.name)
	}
	missing := l.missingDataDir()
	out, err := l.run(ctx, "read the server's settings", prepareTime, slices.Concat(
		[]string{"/bin/sh", "-c", printSettings, "sh", strings.Join(names, "|"), l.Params["datadir"]},
		l.command(), []string{"--datadir=" + missing, "--skip-log-error"})...)
	if err != nil {
		return settings{}, err
	}
	values := map[string]string{}
	for line := range strings.Lines(out) {
		if name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " "); value != "(No default value)" {
			values[name] = strings.TrimPrefix(value, missing+"/")
		}
	}
	return settings{values: values}, nil
}

// correction overrides a setting from the configuration files, or only warns about it.
type correction struct {
	name, from, to string
	why            string   // why states what the value from would do, unless that is to lose transactions.
	script         []string // script is a shell script with arguments that adapts the data directory, or nil.
	warning        string   // warning is the text for the server's log if the setting stays as it is.
}

func argumentsOf(fixes []correction) (args []string) {
	for _, c := range fixes {
		if c.warning == "" {
			args = append(args, "--"+c.name+"="+c.to)
		}
	}
	return args
}

// corrections returns the overrides that make acknowledged transactions survive a failover. It
// changes nothing, and it leaves the service's own options alone. It returns an error if an
// override would hide existing data. names are those of the logs in the data directory.
func (l *launch) corrections(ctx context.Context, s settings) (fixes []correction, names logNames, err error) {
	given := l.kind.given(l.placed)
	for _, f := range flushSettings {
		_, explicit := given[f.name]
		if v, ok := s.values[f.name]; ok && !explicit && !f.allows(v) {
			fixes = append(fixes, correction{name: f.name, from: v, to: f.safe[0]})
		}
	}

	y := layout{launch: l, values: s.values}
	if err := y.resolve(ctx); err != nil {
		return nil, names, err
	}
	if y.isNew() && len(l.mounts) > 0 && !within(y.data.dir, y.resolvedMounts) {
		return nil, names, fmt.Errorf("data directory %s is empty and outside the service's filesystems, "+
			"so the data may be on another node: "+
			"move the data below %s and set datadir", y.data.dir, l.mounts[0])
	}
	for _, p := range pathSettings {
		if _, explicit := given[p.name]; explicit || p.name == binlogSetting || p.name == binlogIndexSetting {
			continue
		}
		more, err := y.correctPath(ctx, p)
		if err != nil {
			return nil, names, err
		}
		fixes = append(fixes, more...)
	}
	renames, names, err := y.keepLogNames(ctx, given)
	if err != nil || names.overridden {
		return append(fixes, renames...), names, err
	}
	more, err := y.correctBinlog(ctx, given)
	for _, c := range more {
		if c.name == binlogSetting && c.warning == "" { // The log moves into the data directory.
			names.binlog = strings.TrimSuffix(c.to, ".log")
		}
	}
	return slices.Concat(fixes, renames, more), names, err
}

// apply adapts the data directory to the corrections, and records each correction in the server's
// log.
func (l *launch) apply(ctx context.Context, fixes []correction) error {
	for _, c := range fixes {
		if c.script != nil {
			if err := l.runAsUser(ctx, "move "+c.name+" into the data directory", c.script[0], c.script[1:]...); err != nil {
				return err
			}
		}
		text := fmt.Sprintf("using %s=%s instead of %s, which %s", c.name, c.to, c.from,
			cmp.Or(c.why, "could lose acknowledged transactions in a failover"))
		if err := l.kind.note(l.job, cmp.Or(c.warning, text)); err != nil {
			return err
		}
	}
	return nil
}

// location describes a directory, which does not have to exist.
type location struct {
	dir    string // dir is the path without symbolic links.
	device string // device identifies the filesystem that contains the directory or would contain it.
	fsType string // fsType is the type of that filesystem, as stat(1) names it.
	newest string // newest is the last modified file that matches the patterns, or "".
}

// printLocation prints the fields of a location for the directory $1 and the patterns $2.
const printLocation = `set -eu
dir=$(realpath -m -- "$1")
existing=$dir
while [ ! -e "$existing" ]; do existing=$(dirname "$existing"); done
echo "$dir"
stat -c %d "$existing"
stat -f -c %T "$existing"
if [ -n "$2" ] && [ -d "$dir" ]; then
	cd "$dir"
	ls -dt -- $2 2>/dev/null | head -n 1
fi`

// locate inspects a directory. It uses another process, because the directory's filesystem may
// hang.
func (l *launch) locate(ctx context.Context, dir, patterns string) (location, error) {
	out, err := l.run(ctx, "inspect "+dir, prepareTime, "/bin/sh", "-c", printLocation, "sh", dir, patterns)
	lines := append(strings.Split(out, "\n"), "", "", "")
	return location{dir: lines[0], device: lines[1], fsType: lines[2], newest: lines[3]}, err
}

// layout decides where a server keeps its durable files.
type layout struct {
	*launch
	values         map[string]string
	data           location
	resolvedMounts []string
}

// resolve locates the data directory and the mount points.
func (y *layout) resolve(ctx context.Context) (err error) {
	for _, dir := range y.mounts {
		at, err := y.locate(ctx, dir, "")
		if err != nil {
			return err
		}
		y.resolvedMounts = append(y.resolvedMounts, at.dir)
	}
	y.data, err = y.locate(ctx, y.Params["datadir"], "*")
	return err
}

func (y layout) isNew() bool { return y.data.newest == "" }

// outside reports whether a directory would be left behind in a failover, and returns its location
// if so.
func (y layout) outside(ctx context.Context, dir, patterns string) (location, bool, error) {
	if rest, ok := strings.CutPrefix(dir, y.Params["datadir"]+"/"); ok && filepath.Clean(rest) == "." {
		return location{}, false, nil
	}
	at, err := y.locate(ctx, dir, patterns)
	return at, err == nil && at.device != y.data.device && !within(at.dir, y.resolvedMounts), err
}

// sharedFilesystems are the types of cluster and network filesystems. GlusterFS is one of the FUSE
// types.
var sharedFilesystems = []string{"nfs", "gfs/gfs2", "ocfs2", "ceph", "cifs", "smb2", "lustre", "gpfs", "fhgfs", "vxfs",
	"fuse", "fuseblk"}

// mayFollow reports whether the next node may see the same files at a location outside the
// service's filesystems. That holds for a cluster or network filesystem. If the service has no
// filesystems, its script may mount any filesystem except the root.
func (y layout) mayFollow(ctx context.Context, at location) (bool, error) {
	if shared := slices.Contains(sharedFilesystems, at.fsType); shared || len(y.mounts) > 0 {
		return shared, nil
	}
	root, err := y.locate(ctx, "/", "")
	return err == nil && at.device != root.device, err
}

// correctPath returns the correction that moves the files of a setting into the data directory, if
// they need one. Existing files that may follow the service stay where they are, with a warning.
func (y layout) correctPath(ctx context.Context, p pathSetting) ([]correction, error) {
	var warnings []correction
	value, datadir := y.values[p.name], y.Params["datadir"]
	for _, path := range pathsIn(y.values, p.name, datadir) {
		dir, files, to := path, p.files, "./"
		switch {
		case p.name == dataHomeSetting && y.values[dataFilesSetting] != "":
			files = filepath.Base(pathsIn(y.values, dataFilesSetting, datadir)[0])
		case p.files == "":
			dir, files = filepath.Split(path)
			to = files
		}
		there, outside, err := y.outside(ctx, dir, files)
		if err != nil {
			return nil, err
		}
		if !outside {
			continue
		}
		problem := fmt.Sprintf("%s=%s in the configuration files puts %s outside the service's filesystems", p.name,
			value, p.contents)
		// The marker records that the data directory has its own files. Any files outside then belong to
		// another server, such as the one that the distribution's package initialized.
		marker := "blockhouse-" + p.name
		fix := []correction{{name: p.name, from: value, to: to,
			script: []string{`touch "$1" && sync "$1"`, datadir + "/" + marker}}}
		marked, err := y.locate(ctx, datadir, marker)
		if err != nil {
			return nil, err
		}
		follows, err := y.mayFollow(ctx, there)
		switch {
		case err != nil:
			return nil, err
		case follows && there.newest != "" && !y.isNew() && marked.newest == "":
			warnings = []correction{{name: p.name,
				warning: problem + "; a failover loses data unless every node sees the same files in " + there.dir}}
			continue
		case p.name == dataFilesSetting: // The files may be raw devices, and their sizes are part of the value.
			return nil, fmt.Errorf("%s: move the files into %s, and give the service the option %s with their "+
				"new names", problem, datadir, p.name)
		case y.isNew() || marked.newest != "":
			return fix, nil
		}
		here, err := y.locate(ctx, datadir, files)
		optional := p.optional || p.name == undoSetting && y.kind == mariadb // MariaDB can keep undo logs in ibdata1.
		switch {
		case err != nil:
			return nil, err
		case there.newest != "" && here.newest != "":
			return nil, fmt.Errorf("%s, and both %s and %s contain %s: keep the current files in the data directory, "+
				"and give the service "+
				"the option %s=%s", problem, there.dir, datadir, there.newest, p.name, to)
		case there.newest != "" || here.newest == "" && !optional:
			return nil, fmt.Errorf("%s: move the files into %s from the node that last ran the service", problem, datadir)
		}
		return fix, nil
	}
	return warnings, nil
}

// adoptBinlog copies the index $2 of a binary log into the data directory $1 under the name $3,
// unless that index has entries. If $4 is not empty, it also copies the logs. The new index appears
// last, so an interrupted copy is repeated. The marker has the same meaning as in correctPath.
const adoptBinlog = `set -eu
cd "$1"
old=$2 new=$3 logs=$4 marker=blockhouse-log-bin
if [ -s "$new" ] && [ -s "$old" ] && [ ! -e "$marker" ]; then
	echo "both $old and $1/$new list binary logs: remove the outdated index" >&2
	exit 1
fi
umask 007
[ -e "$marker" ] || { touch "$marker" && sync "$marker"; }
[ ! -s "$new" ] && [ -s "$old" ] || exit 0
while IFS= read -r file; do
	if [ -n "$logs" ]; then
		[ -e "$file" ] || [ "$file" = "$(tail -n 1 "$old")" ] || continue # An operator has deleted an old log.
		name=./${file##*/}
		[ "$file" -ef "$name" ] || cp -p -- "$file" "$name"
		file=$name
	fi
	printf '%s\n' "$file"
done <"$old" >"$new.blockhouse-new"
[ -z "$logs" ] || [ ! -e "$logs.state" ] || cp -p -- "$logs.state" .
sync -f .
mv "$new.blockhouse-new" "$new"
sync -f .`

// printTooLarge prints a line if the logs that the index $2 lists exceed 10 GiB, which could
// outlast prepareTime, or half of the free space in the directory $1.
const printTooLarge = `cd "$1" || exit
size=0 free=$(stat -f -c '%a * %S' .)
while IFS= read -r file; do
	size=$((size + $(stat -c %s -- "$file" 2>/dev/null || echo 0)))
done <"$2"
[ $size -le $((10 << 30)) ] && [ $((2 * size)) -le $(($free)) ] || echo yes`

// binlogStays returns why the existing binary log with the given index is not copied into the data
// directory, or "".
func (y layout) binlogStays(ctx context.Context, index string) (why string, err error) {
	marked, err := y.locate(ctx, y.Params["datadir"], "blockhouse-log-bin")
	if err != nil || marked.newest != "" {
		return "", err
	}
	there, err := y.locate(ctx, filepath.Dir(index), filepath.Base(index))
	if err != nil || there.newest == "" {
		return "", err
	}
	// A node of release 0.2.0 would continue the shared log, and the copy would become outdated.
	if follows, err := y.mayFollow(ctx, there); follows || err != nil {
		return "a failover loses data unless every node sees the same files in " + there.dir, err
	}
	out, err := y.run(ctx, "measure the binary log", prepareTime, "/bin/sh", "-c", printTooLarge, "sh",
		y.Params["datadir"], index)
	if strings.TrimSpace(out) == "yes" {
		why = "it is too large to be copied, and a failover may fail: run PURGE BINARY LOGS, then restart the service"
	}
	return why, err
}

func (y layout) hasBinlog() bool {
	base := y.values[binlogSetting]
	return base != "" && base != "0" // MariaDB prints 0 after skip-log-bin.
}

// binlogIndex returns the path of the binary log's index, and reports whether that is the default.
func (y layout) binlogIndex() (path string, isDefault bool) {
	datadir := y.Params["datadir"]
	base, index := pathsIn(y.values, binlogSetting, datadir)[0], y.values[binlogIndexSetting]
	// By default the index is next to the logs. MySQL prints that default without its directory.
	if index == "" || y.kind == mysql && index == filepath.Base(base)+".index" {
		return base + ".index", true
	}
	if path = pathsIn(y.values, binlogIndexSetting, datadir)[0]; filepath.Ext(path) == "" {
		path += ".index"
	}
	return path, false
}

// correctBinlog returns the corrections that let every node find the binary log. A crash recovery
// needs the binary log to decide which prepared transactions were acknowledged.
func (y layout) correctBinlog(ctx context.Context, given map[string]string) (fixes []correction, err error) {
	base, datadir := y.values[binlogSetting], y.Params["datadir"]
	if !y.hasBinlog() {
		return nil, nil
	}
	basePath := pathsIn(y.values, binlogSetting, datadir)[0]
	dir, name := filepath.Split(basePath)
	indexPath, defaultIndex := y.binlogIndex()

	var moveLogs, moveIndex bool
	if _, explicit := given[binlogSetting]; !explicit {
		if _, moveLogs, err = y.outside(ctx, dir, ""); err != nil {
			return nil, err
		}
	}
	if _, explicit := given[binlogIndexSetting]; !explicit && (moveLogs || !defaultIndex) {
		indexDir, _ := filepath.Split(indexPath)
		if _, moveIndex, err = y.outside(ctx, indexDir, ""); err != nil {
			return nil, err
		}
	}
	if moveLogs && moveIndex && !y.isNew() {
		if why, err := y.binlogStays(ctx, indexPath); why != "" || err != nil {
			return []correction{{name: binlogSetting,
				warning: "log-bin=" + base + " in the configuration files is outside the service's filesystems; " + why}}, err
		}
	}
	logs := ""
	if moveLogs {
		logs = basePath
		fixes = append(fixes, correction{name: binlogSetting, from: base, to: name + ".log"}) // The server drops the extension.
	}
	if moveIndex {
		old, to := indexPath, filepath.Base(indexPath)
		if y.isNew() { // Logs that are older than the data directory belong to another server.
			old = ""
		}
		fixes = append(fixes, correction{name: binlogIndexSetting, from: indexPath, to: to,
			script: []string{adoptBinlog, datadir, old, to, logs}})
	}
	return fixes, nil
}
