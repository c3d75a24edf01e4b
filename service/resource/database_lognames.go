package resource

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Unless a setting names them, MariaDB names its logs after the pid file, and MySQL after the node.
// Both names change when a database becomes a service, and MySQL's changes with each move. A new
// binary log restarts the GTIDs of MariaDB, so its replicas skip transactions. A new relay log stops
// replication.

const relayLogSetting = "relay-log"

// logNames has the names of logs in a data directory, without the extensions of their files.
type logNames struct{ binlog, relayLog string }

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
		case strings.Contains(name, "relay") && name != filepath.Base(y.values[binlogSetting]), name == own:
			relayLogs = append(relayLogs, name)
		default:
			binlogs = append(binlogs, name)
		}
	}
	return binlogs, relayLogs, err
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
	const why = "would abandon the existing log"
	base := y.values[binlogSetting]
	if y.hasBinlog() && !strings.Contains(base, "/") {
		names.binlog = strings.TrimSuffix(base, filepath.Ext(base))
	}
	if _, standard := y.binlogIndex(); names.binlog != "" && standard && given[binlogSetting] == "" && y.isDefaultName(base) {
		if names.binlog = continued(y.record.Binlog, binlogs, base); names.binlog != base { // The server drops the extension.
			fixes = append(fixes, correction{name: binlogSetting, from: base, to: names.binlog + ".log", why: why})
		}
	}
	if _, explicit := given[binlogSetting]; y.importing() && !explicit && !slices.Contains(binlogs, names.binlog) {
		if err := y.refuseNewBinlog(ctx, binlogs); err != nil {
			return nil, names, err
		}
	}

	relay, index := y.values[relayLogSetting], y.values["relay-log-index"]
	// A relay log must never change its name, so it does not matter if a configuration file has such a name.
	derived := relay == "" || y.kind == mysql && strings.HasSuffix(relay, "-relay-bin") && !strings.Contains(relay, "/")
	if given[relayLogSetting] == "" && derived && (index == "" || index == relay+".index") {
		if names.relayLog = continued(y.record.RelayLog, relayLogs, relay); names.relayLog != relay {
			fixes = append(fixes, correction{name: relayLogSetting, from: cmp.Or(relay, "the default"), to: names.relayLog, why: why})
		}
	}
	return fixes, names, nil
}

// refuseNewBinlog returns an error if the configuration files of this node do not continue the
// binary log of a database that is being imported. binlogs are the logs in the data directory.
func (y layout) refuseNewBinlog(ctx context.Context, binlogs []string) error {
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
		return fmt.Errorf("the data directory has the binary log %s, which this node's configuration would abandon, "+
			"so replicas would miss transactions: add %slog_bin=%[1]s to continue it, or %[2]sskip-log-bin", binlogs[0], flag)
	case y.hasBinlog() && y.kind == mariadb: // MySQL also has its GTIDs in a table.
		return fmt.Errorf("the binary log of the database is missing, and a new one restarts the GTIDs, so replicas would "+
			"skip transactions: copy the log into the data directory, or add %slog_bin to begin a new one", flag)
	}
	return nil
}
