package volumegroups

import (
	"context"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

// MountWorker is a process of its own. It keeps the error of each mount that it still retries in a file, and the
// control process reports those files to the leader.

// reportKey is the key of a bootReport in a lease renewal.
const reportKey = "fstab"

// unmountedAfter is how long a mount must fail before it is reported. The first attempts of a boot wait for the
// disks and the quorum.
const unmountedAfter = 40 * time.Second

// bootReport has the errors of the filesystems in fstab that a node cannot mount, by mount point.
type bootReport map[string]string

// failureFiles is the directory with one file for each failing mount.
type failureFiles string

func failureFilesIn(runDir string) failureFiles {
	return failureFiles(filepath.Join(runDir, "fstab-failures"))
}

// set records the error of a mount point. A nil error removes the record.
func (f failureFiles) set(dir string, failure error) error {
	file := filepath.Join(string(f), url.PathEscape(dir))
	if failure == nil {
		return os.RemoveAll(file)
	}
	if err := os.MkdirAll(string(f), 0o755); err != nil {
		return err
	}
	return os.WriteFile(file, []byte(failure.Error()), 0o600)
}

func (f failureFiles) read() bootReport {
	report := bootReport{}
	entries, _ := os.ReadDir(string(f)) // the directory exists only after a failure
	for _, e := range entries {
		dir, nameErr := url.PathUnescape(e.Name())
		if text, err := os.ReadFile(filepath.Join(string(f), e.Name())); err == nil && nameErr == nil {
			report[dir] = string(text)
		}
	}
	return report
}

// bootWatch keeps the report of this node up to date.
type bootWatch struct {
	failing status.FailureTracker
	latest  atomic.Pointer[bootReport]
}

func (g *volumeGroups) watchBootMounts(ctx context.Context) {
	for g.Clock.Sleep(ctx, 2*time.Second) == nil {
		if g.Format() >= clusterformat.MountSetup {
			g.boot.update(failureFilesIn(g.Config.RunDir).read(), g.Clock.Now())
		}
	}
}

func (w *bootWatch) update(current bootReport, now env.Boot) {
	for dir, why := range current {
		w.failing.Fail(dir, why, now)
	}
	w.failing.Retain(slices.Collect(maps.Keys(current)))
	report := bootReport{}
	for _, f := range w.failing.List(now, unmountedAfter) {
		report[f.Name] = f.Why
	}
	w.latest.Store(&report)
}

func (w *bootWatch) report() any {
	if r := w.latest.Load(); r != nil && len(*r) > 0 {
		return *r
	}
	return nil
}

// bootProblems reports the running nodes that cannot mount a filesystem of their fstab.
func bootProblems(leases map[string]lease.Seen) (out []api.Problem) {
	for _, node := range slices.Sorted(maps.Keys(leases)) {
		report, _ := lease.FeatureReport[bootReport](leases[node], reportKey)
		if len(report) == 0 || leases[node].Left <= 0 {
			continue
		}
		dirs := slices.Sorted(maps.Keys(report))
		action := "remove the cause, or add noauto to the line; " + node + " keeps trying"
		if strings.Contains(report[dirs[0]], sharedlv.LockedElsewhere) {
			action = "run lvchange -asy for the logical volume on the host that has activated it exclusively"
		}
		out = append(out, api.Problem{Code: api.ProblemNodeFstabNotMounted, Severity: api.HealthDegraded, Kind: "node", Name: node,
			What:  node + " cannot complete the mount of " + strings.Join(dirs, ", ") + " from its /etc/fstab",
			Cause: dirs[0] + ": " + report[dirs[0]], Action: action})
	}
	return out
}
