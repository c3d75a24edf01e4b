package resource

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// ownParameters are the parameters that are not passed to the server as they are.
var ownParameters = []string{"config", "datadir", "socket", "user"}

var option = regexp.MustCompile(`^[a-z][a-z0-9_-]*$`)

func (database) check(r placed) error {
	for k := range r.Params {
		if !option.MatchString(k) {
			return fmt.Errorf("%s: %q is not a valid server option name", label(r), k)
		}
	}
	return cmp.Or(need(r, "datadir"), absolute(r, "datadir"))
}

// options returns the options of the service that are not secret, as arguments of the server.
func (database) options(r placed) []string { return optionsOf(r, false) }

// optionsOf returns either the secret options or the others. An empty parameter is a flag without a
// value. A parameter that ends with a newline is a list with one value per line, and each value may
// be empty.
func optionsOf(r placed, secrets bool) (out []string) {
	hidden := slices.DeleteFunc(secret.Names(r.Resource), interpreted)
	for _, k := range slices.Sorted(maps.Keys(r.Params)) {
		v := r.Params[k]
		switch list, isList := strings.CutSuffix(v, "\n"); {
		case slices.Contains(ownParameters, k), slices.Contains(hidden, k) != secrets:
		case v == "":
			out = append(out, "--"+k)
		case isList:
			for item := range strings.SplitSeq(list, "\n") {
				out = append(out, "--"+k+"="+item)
			}
		default:
			out = append(out, "--"+k+"="+v)
		}
	}
	return out
}

// flushSetting is a setting that decides whether an acknowledged transaction survives the loss of
// the node.
type flushSetting struct {
	name string
	safe []string // safe lists the harmless values. A correction uses the first. "" is the flag without a value.
}

var flushSettings = []flushSetting{
	{"innodb-flush-log-at-trx-commit", []string{"1", "3"}},
	{"sync-binlog", []string{"1"}},
	{"innodb-flush-method", []string{"O_DIRECT", "fsync", "O_DSYNC", "0", "1", "4"}},
	{"innodb-doublewrite", []string{"ON", "TRUE", "1", "DETECT_AND_RECOVER", ""}},
	{"innodb-force-recovery", []string{"0", "1", "2", "3"}}, // Higher levels skip parts of the crash recovery.
	{"debug-no-sync", []string{"OFF", "FALSE", "0"}},
	{"sync-frm", []string{"ON", "TRUE", "1", ""}},
	{"aria-sync-log-dir", []string{"NEWFILE", "ALWAYS", "1", "2"}},
}

func (f flushSetting) allows(value string) bool {
	return slices.ContainsFunc(f.safe, func(s string) bool { return strings.EqualFold(s, value) })
}

// pathSetting is a setting that locates files which a crash recovery needs.
type pathSetting struct {
	name     string
	contents string // contents describes the files in messages.
	files    string // files has shell patterns for the files in a directory. It is empty if the setting names a file.
	optional bool   // optional is true if a valid data directory can be without these files.
}

// The settings that need special treatment.
const (
	binlogSetting      = "log-bin"
	binlogIndexSetting = "log-bin-index"
	dataHomeSetting    = "innodb-data-home-dir"
	dataFilesSetting   = "innodb-data-file-path"
	redoSetting        = "innodb-log-group-home-dir"
	undoSetting        = "innodb-undo-directory"
)

var pathSettings = []pathSetting{
	{name: dataFilesSetting, contents: "the system tablespace"},
	{name: dataHomeSetting, contents: "the system tablespace", files: "ibdata1"},
	{name: redoSetting, contents: "the redo log", files: "ib_logfile0 #innodb_redo"},
	{name: undoSetting, contents: "the undo tablespaces", files: "undo001 undo_001"},
	{name: "innodb-doublewrite-dir", contents: "the doublewrite files", files: "*.dblwr", optional: true},
	{name: "aria-log-dir-path", contents: "the Aria log", files: "aria_log_control"},
	{name: "log-tc", contents: "the transaction coordinator log", optional: true},
	{name: "log-ddl-recovery", contents: "the DDL recovery log", optional: true},
	{name: binlogSetting, contents: "the binary log"},
	{name: binlogIndexSetting, contents: "the index of the binary log"},
}

// pathsIn returns the paths in the value of a path setting, with relative paths placed in datadir.
func pathsIn(values map[string]string, name, datadir string) []string {
	paths := []string{values[name]}
	if name == dataFilesSetting { // The value has the form "ibdata1:1G;ibdata2:12M:autoextend".
		paths = strings.Split(values[name], ";")
		for i, p := range paths {
			paths[i], _, _ = strings.Cut(p, ":")
		}
	}
	for i, p := range paths {
		if !filepath.IsAbs(p) {
			paths[i] = datadir + "/" + p // Join would resolve "..", which is wrong behind a symbolic link.
		}
	}
	return paths
}

// settingOf returns the setting that an argument changes and its new value. The servers accept
// several spellings: underscores, prefixes such as "loose-" and "skip-", and in MariaDB unique
// abbreviations.
func settingOf(argument string) (name, value string) {
	name, value, _ = strings.Cut(strings.TrimPrefix(argument, "--"), "=")
	name = strings.TrimPrefix(strings.ReplaceAll(name, "_", "-"), "loose-")
	if prefix, rest, _ := strings.Cut(name, "-"); prefix == "skip" || prefix == "disable" || prefix == "enable" {
		name = rest
		if (prefix == "enable") == (value == "0") {
			value = "0"
		} else {
			value = "1"
		}
	}
	known := []string{"datadir", "init-file"}
	for _, f := range flushSettings {
		known = append(known, f.name)
	}
	for _, p := range pathSettings {
		known = append(known, p.name)
	}
	// Single words such as "aria" and "debug" are options of their own.
	abbreviation := strings.Contains(name, "-") || strings.HasPrefix(name, "data")
	known = slices.DeleteFunc(known, func(k string) bool { return !strings.HasPrefix(k, name) })
	if abbreviation && len(known) == 1 {
		name = known[0]
	}
	return name, value
}

// SameSetting reports whether two parameters of a database are spellings of one option, such as log-bin and skip-log-bin.
func SameSetting(a, b string) bool {
	nameA, _ := settingOf(a)
	nameB, _ := settingOf(b)
	return nameA == nameB && !slices.Contains(ownParameters, nameA)
}

// given returns the settings that the service's options change, each with the value that takes
// effect.
func (x database) given(r placed) map[string]string {
	values := map[string]string{}
	for _, argument := range x.options(r) {
		name, value := settingOf(argument)
		values[name] = value
	}
	return values
}

// mountPoints returns the directories on which a service mounts filesystems.
func mountPoints(s *service.Spec) []string {
	return mountPointsExcept(s, func(placed) bool { return false })
}

// mountPointsExcept is like mountPoints, but leaves out the resources for which skip returns true.
func mountPointsExcept(s *service.Spec, skip func(placed) bool) (dirs []string) {
	for _, r := range ordered(s.Resources, "") {
		if dir := mountPointOf(r); dir != "" && !skip(r) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// within reports whether a path is one of dirs or is below one of them, judging by the names alone.
func within(path string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool {
		rel, err := filepath.Rel(dir, path)
		return err == nil && filepath.IsLocal(rel)
	})
}

// misplaced describes each parameter that puts durable files outside the filesystems in mounts. It
// returns nothing if mounts is empty, because then a script or the node provides storage that the
// configuration does not describe.
func (x database) misplaced(r placed, mounts []string) (out []string) {
	if len(mounts) == 0 {
		return nil
	}
	report := func(name, value, contents string) {
		out = append(out, fmt.Sprintf("%s: %s=%s puts %s outside the service's filesystems, "+
			"where a failover would leave the files behind; "+
			"use a path below %s", label(r), name, value, contents, strings.Join(mounts, " or ")))
	}
	values := x.given(r)
	datadir := cmp.Or(values["datadir"], r.Params["datadir"])
	if !within(datadir, mounts) {
		report("datadir", datadir, "the data")
		return out
	}
	for _, p := range pathSettings {
		if slices.ContainsFunc(pathsIn(values, p.name, datadir), func(path string) bool { return !within(path, mounts) }) {
			report(p.name, values[p.name], p.contents)
		}
	}
	return out
}

// weakened returns the flush settings that the service's options set to an unsafe value, with those
// values.
func (x database) weakened(r placed) map[string]string {
	values, out := x.given(r), map[string]string{}
	for _, f := range flushSettings {
		if v, ok := values[f.name]; ok && !f.allows(v) {
			out[f.name] = v
		}
	}
	return out
}

// databaseOf returns the server that a resource runs, and reports whether the resource is a
// database.
func databaseOf(r placed) (database, bool) {
	k, _ := kindOf(r) // A resource of an unknown type is not a database.
	x, ok := k.(database)
	return x, ok
}

// Warnings returns one sentence for each option of a service that can lose acknowledged
// transactions in a failover. These options stay in force. The result depends only on s, and
// includes the paths that Unsafe refuses.
func Warnings(s *service.Spec) (out []string) {
	for _, r := range ordered(s.Resources, "") {
		x, ok := databaseOf(r)
		if !ok {
			continue
		}
		out = append(out, x.misplaced(r, mountPoints(s))...)
		weak := x.weakened(r)
		for _, f := range flushSettings {
			if v, ok := weak[f.name]; ok {
				out = append(out, fmt.Sprintf("%s: %s can lose acknowledged transactions in a failover; "+
					"remove the option or set it to %s",
					label(r), strings.TrimSuffix(f.name+"="+v, "="), f.safe[0]))
			}
		}
	}
	return out
}

// Unsafe returns an error if a service must not be created or edited to have this configuration: a
// database would keep durable files outside the service's filesystems, or has several values for a
// parameter that takes only one. The result depends only on s. Unsafe does not apply to a service
// that is already stored.
func Unsafe(s *service.Spec) error {
	for _, r := range ordered(s.Resources, "") {
		x, ok := databaseOf(r)
		if !ok {
			continue
		}
		for _, name := range ownParameters {
			if strings.Contains(r.Params[name], "\n") {
				return fmt.Errorf("service %s: %s: %s must be given once and must not be empty", s.Name, label(r), name)
			}
		}
		if _, ok := x.given(r)["datadir"]; ok {
			return fmt.Errorf("service %s: %s: the data directory must be set with the exact name datadir", s.Name, label(r))
		}
		if all := x.misplaced(r, mountPoints(s)); len(all) > 0 {
			return fmt.Errorf("service %s: %s", s.Name, all[0])
		}
	}
	return nil
}
