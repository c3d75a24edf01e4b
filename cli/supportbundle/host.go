package supportbundle

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/text/redact"
)

const (
	// maxJournalLines bounds each log in the bundle. The newest lines are kept.
	maxJournalLines = 100_000
	maxFileSize     = 16 << 20
)

// Host returns the sources that describe this machine: the public settings of the configuration
// file, the logs from the given time on, and the state of its disks, sessions and network. Passwords
// in URLs and options are masked.
func Host(configFile string, since time.Time) []Source {
	journal := func(name string, selection ...string) Source {
		return command(name, "journalctl", append(selection, "--no-pager", "--output=short-iso-precise", "--utc",
			"--since=@"+strconv.FormatInt(since.Unix(), 10), "--lines="+strconv.Itoa(maxJournalLines))...)
	}
	return []Source{
		{Name: "host/clusterd.toml", Read: func(context.Context) ([]byte, error) { return readConfig(configFile) }},
		journal("clusterd.log", "--unit=clusterd*", "--unit=blockhouse*"),
		journal("initiator.log", "--unit=iscsid.service", "--unit=multipathd.service"),
		journal("kernel.log", "_TRANSPORT=kernel"), // unlike --dmesg, this includes earlier boots
		file("os-release.txt", "/etc/os-release"),
		file("kernel-version.txt", "/proc/version"),
		file("mounts.txt", "/proc/self/mountinfo"),
		file("memory.txt", "/proc/meminfo"),
		file("load.txt", "/proc/loadavg"),
		command("disks.txt", "lsblk", "--output=NAME,SIZE,TYPE,FSTYPE,MODEL,MOUNTPOINT"),
		command("addresses.txt", "ip", "-stats", "address"),
		command("routes.txt", "ip", "route", "show", "table", "all"),
		command("iscsi-sessions.txt", "iscsiadm", "--mode", "session", "--print", "1"),
		command("multipath.txt", "multipath", "-l"), // -ll would wait for the paths that are down
		command("time.txt", "timedatectl", "show"),
	}
}

// masked returns text without the passwords that redact recognizes.
func masked(text []byte) []byte { return []byte(redact.Text(string(text))) }

func file(name, path string) Source {
	return Source{Name: "host/" + name, Read: func(context.Context) ([]byte, error) {
		text, err := textfile.ReadFile(path, maxFileSize)
		return masked(text), err
	}}
}

// maxCommandOutput leaves space for a journal with long lines.
const maxCommandOutput = 1 << 30

func command(name, program string, args ...string) Source {
	return Source{Name: "host/" + name, Read: func(ctx context.Context) ([]byte, error) {
		r, err := run.Program{Args: append([]string{program}, args...), MaxOutput: maxCommandOutput}.Run(ctx)
		if err != nil {
			err = fmt.Errorf("%w: %s", err, bytes.TrimSpace(masked([]byte(r.Stderr))))
		}
		return masked([]byte(r.Stdout)), err
	}}
}
