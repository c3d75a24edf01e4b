package diagnosis

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// historyOf returns the history of probes that are good (.), interrupted (x) or impaired (s).
func historyOf(probes string) (h history) {
	for _, c := range probes {
		h.add(outcome(strings.IndexRune(".xs", c)), "WHY")
	}
	return h
}

func TestHistory(t *testing.T) {
	for probes, unreliable := range map[string]bool{
		"":                             false,
		"..xxxxxxxxxxxxxxxx..":         false, // a reboot
		"xxxx....xxxx....":             false,
		"xxxx....xxxx....x":            true,
		"x..x.x.......":                true,
		"x..x.x........":               false,
		"x........x........x":          false,
		"s.s.ss":                       false,
		"s.s.ss.s":                     true,
		"s....s....s....s....s....s..": false,
	} {
		if got := historyOf(probes).fault != ""; got != unreliable {
			t.Errorf("%q: unreliable is %v, want %v", probes, got, unreliable)
		}
	}
}

func TestPingWaitsForTheProcess(t *testing.T) {
	t.Chdir(t.TempDir()) // the path of a Unix socket must be short
	l, err := net.Listen("unix", "socket")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if err := ping(t.Context(), "socket", 50*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a worker that accepts nothing: %v", err)
	}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			c.Close()
		}
	}()
	if err := ping(t.Context(), "socket", time.Minute); err != nil {
		t.Errorf("a running worker: %v", err)
	}
}

func TestReadFromDisk(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte("shorter than a sector"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := readFromDisk(path); err != nil {
		t.Error(err)
	}
}

func TestSuccessor(t *testing.T) {
	with := func(f status.Finding) (l lease.Seen) {
		l.Reports.Add(status.FindingsFeature, []status.Finding{f})
		return l
	}
	leases := map[string]lease.Seen{
		"me":          {Renewal: lease.Renewal{Unreached: []lease.Unreached{{Port: lease.Port{Node: "no API", What: "api"}}}}},
		"no API":      {},
		"bad disk":    with(status.Finding{Kind: status.FailingDataDir, Node: "bad disk"}),
		"silent":      {},
		"slow worker": with(status.Finding{Kind: status.SlowProcess, Node: "slow worker", Part: "locks"}),
	}
	voters, responds := []string{"me", "bad disk", "no API", "silent", "unknown"}, func(v string) bool { return v != "silent" }
	if got := successor("me", voters, leases, responds); got != "" {
		t.Errorf("leadership goes to %q", got)
	}
	if got := successor("me", append(voters, "slow worker"), leases, responds); got != "slow worker" {
		t.Errorf("leadership goes to %q", got)
	}
}
