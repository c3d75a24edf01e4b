package resource

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// Unless a setting names them, MariaDB names its logs after the pid file, and MySQL after the node.
// Both names change when a database becomes a service, and MySQL's changes with each move. A new
// binary log restarts the GTIDs of MariaDB, so its replicas skip transactions. A new relay log stops
// replication.

const relayLogSetting = "relay-log"

// logNames has the names of logs in a data directory, without the extensions of their files.
type logNames struct {
	binlog, relayLog string
	// overridden is true if the recorded binary log replaces the one in the configuration files.
	overridden bool
}

// abandons is the reason for a correction that continues a log.
const abandons = "would abandon the existing log"

// existingLogs returns the names of the logs in the data directory, the most recently used first.
func (y layout) existingLogs(ctx context.Context) (binlogs, relayLogs []string, err error) {
	out, err := y.run(ctx, "list the logs", prepareTime, "/bin/sh", "-c",
		`! cd "$1" 2>/dev/null || ls -dt -- *.index 2>/dev/null || true`, "sh", y.Params["datadir"])
	own := filepath.Base(y.values[relayLogSetting])
	for line := range strings.Lines(out) {
		name := strings.TrimSuffix(strings.TrimSuffix(line, "\n"), ".index")
		switch prefix, _, usual := strings.Cut(name, "-relay-bin"); {
		case usual: // The name of a replication channel may follow.
			relayLogs = append(relayLogs, prefix+"-relay-bin")
		case looksLikeRelayLog(name) && name != filepath.Base(y.values[binlogSetting]), name == own:
			relayLogs = append(relayLogs, name)
		default:
			binlogs = append(binlogs, name)
		}
	}
	return binlogs, relayLogs, err
}

// relayWord matches a name in which "relay" is not just a part of a longer word, such as a host name.
var relayWord = regexp.MustCompile(`(^|[-_.])relay(log)?[-_.]`)

// looksLikeRelayLog reports whether an administrator has probably chosen a name for a relay log.
func looksLikeRelayLog(name string) bool {
	return strings.Contains(name, "relay") && (!strings.HasSuffix(name, "-bin") || relayWord.MatchString(name))
}

// isDefaultName reports whether the server has chosen the name of its binary log.
func (y layout) isDefaultName(name string) bool {
	source := filepath.Base(y.kind.runFile(y.job, ".pid"))
	if y.kind == mysql {
		source, _ = os.Hostname() // Without a name, MySQL uses the same default on every node.
	}
	prefix, ok := strings.CutSuffix(name, "-bin")
	return ok && strings.HasPrefix(source+".", prefix+".") || y.kind == mysql && name == "binlog"
}

// continued returns the name with which a log continues.
func continued(recorded string, existing []string, derived string) string {
	if len(existing) > 0 && !slices.Contains(existing, recorded) {
		return existing[0]
	}
	return cmp.Or(recorded, derived)
}

// keepLogNames returns the corrections that continue the logs of the data directory, and the names
// that these logs then have.
func (y layout) keepLogNames(ctx context.Context, given map[string]string) (fixes []correction, names logNames, err error) {
	binlogs, relayLogs, err := y.existingLogs(ctx)
	if err != nil {
		return nil, names, err
	}
	if fixes = y.continueRecordedBinlog(given, binlogs); fixes != nil {
		names.binlog, names.overridden = y.record.Binlog, true
	} else if fixes, names.binlog, err = y.keepBinlogName(ctx, given[binlogSetting], binlogs); err != nil {
		return nil, names, err
	}

	relay, index := y.values[relayLogSetting], y.values["relay-log-index"]
	// A relay log must never change its name, so it does not matter if a configuration file has such a name.
	derived := relay == "" || y.kind == mysql && strings.HasSuffix(relay, "-relay-bin") && !strings.Contains(relay, "/")
	if given[relayLogSetting] == "" && derived && (index == "" || index == relay+".index") {
		if names.relayLog = continued(y.record.RelayLog, relayLogs, relay); names.relayLog != relay {
			fixes = append(fixes, correction{name: relayLogSetting, from: cmp.Or(relay, "the default"), to: names.relayLog,
				why: abandons})
		}
	}
	return fixes, names, nil
}

// configuredBinlog returns the name of the binary log that the settings put into the data directory,
// or "".
func (y layout) configuredBinlog() string {
	base := strings.TrimPrefix(y.values[binlogSetting], y.Params["datadir"]+"/")
	if !y.hasBinlog() || strings.Contains(base, "/") {
		return ""
	}
	return strings.TrimSuffix(base, filepath.Ext(base))
}

// continueRecordedBinlog returns the corrections for a node whose configuration files have no binary
// log, or another one than the record. Only an option of the service ends or renames the recorded log,
// because the files may differ between nodes. A service of an earlier release follows the files.
func (y layout) continueRecordedBinlog(given map[string]string, binlogs []string) (fixes []correction) {
	recorded := y.record.Binlog
	if !y.record.Pinned || !slices.Contains(binlogs, recorded) || given[binlogSetting] != "" || given[binlogIndexSetting] != "" {
		return nil
	}
	if y.configuredBinlog() == recorded {
		return nil
	}
	from := y.values[binlogSetting]
	if !y.hasBinlog() {
		from = "skip-log-bin"
	}
	fixes = []correction{{name: binlogSetting, from: from, to: recorded + ".log", why: abandons}} // The server drops the extension.
	if index, standard := y.binlogIndex(); !standard {
		fixes = append(fixes, correction{name: binlogIndexSetting, from: index, to: recorded + ".index", why: abandons})
	}
	return fixes
}

// keepBinlogName returns the name of the binary log in the data directory, or "", and the correction
// that replaces a default name. option is the value of the service's option log_bin.
func (y layout) keepBinlogName(ctx context.Context, option string, binlogs []string) (fixes []correction, name string, err error) {
	base, name := y.values[binlogSetting], y.configuredBinlog()
	if _, standard := y.binlogIndex(); name != "" && standard && option == "" && y.isDefaultName(base) {
		if name = continued(y.record.Binlog, binlogs, base); name != base { // The server drops the extension.
			fixes = append(fixes, correction{name: binlogSetting, from: base, to: name + ".log", why: abandons})
		}
	}
	switch {
	case option == "0" || slices.Contains(binlogs, name):
	case y.importing():
		err = y.refuseNewBinlog(ctx, binlogs, option != "")
	case name != "" && len(binlogs) > 0:
		fixes = append(fixes, correction{name: binlogSetting,
			warning: "the new binary log " + name + " replaces " + binlogs[0] + ", so set the replicas up again"})
	}
	return fixes, name, err
}

// refuseNewBinlog returns an error if the settings do not continue the binary log of a database that
// is being imported. binlogs are the logs in the data directory. If there are none, an option that
// names the log is the consent to a new one. A bare log_bin is not, because every import has it.
func (y layout) refuseNewBinlog(ctx context.Context, binlogs []string, named bool) error {
	flag := "--" + y.Type + "="
	if y.hasBinlog() {
		index, _ := y.binlogIndex()
		at, err := y.locate(ctx, filepath.Dir(index), filepath.Base(index))
		if err != nil || at.newest != "" || slices.Contains(binlogs, strings.TrimSuffix(filepath.Base(index), ".index")) {
			return err
		}
	}
	switch {
	case len(binlogs) > 0:
		return fmt.Errorf("the data directory has the binary log %s, which the server's settings would abandon, "+
			"so replicas would miss transactions: add %slog_bin=%[1]s to continue it, or %[2]sskip-log-bin", binlogs[0], flag)
	case y.hasBinlog() && y.kind == mariadb && !named: // MySQL also has its GTIDs in a table.
		return fmt.Errorf("the binary log of the database is missing, and a new one restarts the GTIDs, so replicas would "+
			"skip transactions: copy the log and its index into the data directory, or use %slog_bin=%s-bin to begin a new one",
			flag, y.service)
	}
	return nil
}
