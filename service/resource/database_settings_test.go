package resource

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// otherFilesystem returns a directory that simulates the local disk of a node.
func otherFilesystem(t *testing.T) string {
	t.Helper()
	dir, err := testreaper.MkdirTemp("/dev/shm", "local")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o777); err != nil { // The server runs as another user.
		t.Fatal(err)
	}
	return dir
}

// Files on the node's own disk move into the data directory, unless that would hide data.
func TestCorrectionsOfPaths(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	r := newRig(t)
	host, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	host, _, _ = strings.Cut(host, ".")
	const redo = "innodb-log-group-home-dir"
	const oldLog = "touch data/ibdata1; echo LOCAL/bin.1 >LOCAL/bin.index; "
	const onNFS = `mkdir bin; printf '#!/bin/sh\n[ "$1" = -f ] && echo nfs || exec /usr/bin/stat "$@"\n' >bin/stat; chmod +x bin/stat; `
	for _, c := range []struct {
		kind                     database
		setting, before, mounts  string
		explicit, warns          bool
		corrections, refusalText string
	}{
		{setting: redo + "=LOCAL", before: "touch LOCAL/ib_logfile0", corrections: "--" + redo + "=./"},
		{setting: redo + "=LOCAL", explicit: true},
		{setting: redo + "=LOCAL", mounts: "DIR LOCAL"},
		{setting: redo + "=DIR/redo"},
		{setting: redo + "=../link/redo", before: "ln -s LOCAL link", corrections: "--" + redo + "=./"},
		{setting: redo + "=LOCAL", before: "touch data/ib_logfile0", corrections: "--" + redo + "=./"},
		{setting: redo + "=LOCAL", before: "touch data/ibdata1 LOCAL/ib_logfile0", mounts: "DIR",
			refusalText: "move the files into"},
		{setting: redo + "=LOCAL", before: "touch data/ibdata1 LOCAL/ib_logfile0", warns: true},
		{setting: redo + "=LOCAL", before: onNFS + "touch data/ibdata1 LOCAL/ib_logfile0", mounts: "DIR", warns: true},
		{setting: "innodb-data-file-path=a:1G;LOCAL/b:1G", before: "touch data/a LOCAL/b", warns: true},
		{setting: redo + "=LOCAL", before: "touch data/ibdata1", refusalText: "the node that last ran"},
		{setting: redo + "=LOCAL", before: "touch data/ib_logfile0 LOCAL/ib_logfile0", mounts: "DIR", refusalText: "both"},
		{setting: redo + "=LOCAL", before: "touch data/blockhouse-" + redo + " LOCAL/ib_logfile0",
			corrections: "--" + redo + "=./"},
		{setting: "innodb-undo-directory=LOCAL", before: "touch data/ibdata1", corrections: "--innodb-undo-directory=./"},
		{kind: mysql, setting: "innodb-undo-directory=LOCAL", before: "touch data/ibdata1", refusalText: "undo"},
		{setting: "innodb-data-file-path=a:1G;LOCAL/b:1G", refusalText: "their new names"},
		{setting: "log-tc=LOCAL/tc.log", corrections: "--log-tc=tc.log"},
		{setting: "log-bin=LOCAL/bin", corrections: "--log-bin=bin.log --log-bin-index=bin.index"},
		{setting: "log-bin=LOCAL/bin", explicit: true},
		{setting: "log-bin=LOCAL/bin", before: oldLog + "touch LOCAL/bin.1", mounts: "DIR",
			corrections: "--log-bin=bin.log --log-bin-index=bin.index"},
		{setting: "log-bin=LOCAL/bin", before: oldLog + "truncate -s 11G LOCAL/bin.1", mounts: "DIR", warns: true},
		{setting: "log-bin=LOCAL/bin", before: onNFS + oldLog + "touch LOCAL/bin.1", mounts: "DIR", warns: true},
		{setting: "log-bin=bin log-bin-index=LOCAL/list", corrections: "--log-bin-index=list.index"},
		{setting: "log-bin=0 log-bin-index=LOCAL/list"},
		{kind: mysql, setting: "log-bin=" + host + "-bin", corrections: "--log-bin=last-bin.log --relay-log=last-relay-bin",
			before: "touch -d yesterday data/first-bin.index; touch -d '1 hour ago' data/last-bin.index; touch data/last-relay-bin.index"},
		{mounts: "LOCAL", refusalText: "the data may be on another node"},
		{mounts: "LOCAL", before: "touch data/ibdata1"},
	} {
		dir := t.TempDir()
		expand := strings.NewReplacer("LOCAL", otherFilesystem(t), "DIR", dir).Replace
		if out, err := shell(t, dir, "mkdir data; "+expand(c.before)); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		params, values := map[string]string{"datadir": filepath.Join(dir, "data")}, map[string]string{}
		for _, setting := range strings.Fields(expand(c.setting)) {
			name, value, _ := strings.Cut(setting, "=")
			values[name] = value
			if c.explicit {
				params[name] = value
			}
		}
		if c.kind != mysql {
			c.kind = mariadb
		}
		l := &launch{job: job{placed: placed{Resource: &service.Resource{Params: params}}, supervisor: r}, kind: c.kind,
			env: []string{"PATH=" + dir + "/bin:" + path}, mounts: strings.Fields(expand(c.mounts))}
		fixes, _, err := l.corrections(t.Context(), settings{values: values})
		got := strings.Join(argumentsOf(fixes), " ")
		if got != c.corrections || (err == nil) != (c.refusalText == "") ||
			err != nil && !strings.Contains(err.Error(), c.refusalText) {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
		if warns := slices.ContainsFunc(fixes, func(f correction) bool { return f.warning != "" }); warns != c.warns {
			t.Errorf("%+v: got %+v", c, fixes)
		}
	}
}

// A binary log in the data directory replaces the one on the node's disk only if it is known to be
// the current one.
func TestTwoBinaryLogs(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ before, after, refusal string }{
		{":", "grep -x ./bin.000007 data/bin.index && grep old data/bin.000007 && test -e bin.000007", ""},
		{"touch data/bin.index", "grep old data/bin.000007", ""},
		{"echo ./bin.000001 >data/bin.index", "grep 000001 data/bin.index", "remove the outdated index"},
		{"echo ./bin.000001 >data/bin.index; touch data/blockhouse-log-bin", "grep 000001 data/bin.index", ""},
		{`sed -i "1i $PWD/bin.000006" bin.index`, `test "$(cat data/bin.index)" = ./bin.000007`, ""},
		{"rm bin.000007", "test ! -e data/bin.index", "bin.000007"},
	} {
		dir := t.TempDir()
		if out, err := shell(t, dir, `mkdir data; echo old >bin.000007; echo "$PWD/bin.000007" >bin.index; `+
			c.before); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		out, err := shell(t, dir, adoptBinlog, dir+"/data", dir+"/bin.index", "bin.index", dir+"/bin")
		if (err == nil) != (c.refusal == "") || !strings.Contains(out, c.refusal) {
			t.Errorf("%s: %v: %s, want %q", c.before, err, out, c.refusal)
		}
		if out, err := shell(t, dir, c.after); err != nil {
			t.Errorf("%s: not %s: %s", c.before, c.after, out)
		}
	}
}
