package lockspaces

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// A filesystem can hang although its lockspace runs, so each host reports the state of its kernel.

// reportKey is the key of a nodeReport in a lease renewal.
const reportKey = "mounts"

// blockedAfter is how long a blockage must last before it is reported. It exceeds a failover and the
// freeze for a snapshot.
const blockedAfter = 40 * time.Second

// nodeReport describes a node's shared GFS2 mounts, by lock table.
type nodeReport map[string]mountReport

type mountReport struct {
	Dir        string               `json:"dir,omitempty"`
	DeviceSize int64                `json:"device_size,omitempty"`
	Withdraws  bool                 `json:"withdraws,omitempty"` // Withdraws is set without errors=panic.
	Blocked    kernelstate.Blockage `json:"blocked,omitempty"`
	mountSetup
}

// mountSetup is the part of a mountReport that waits for clusterformat.MountSetup.
type mountSetup struct {
	// KnownJournals and UsedJournals are the results of kernelstate.GFS2.Journals.
	KnownJournals int `json:"known_journals,omitempty"`
	UsedJournals  int `json:"used_journals,omitempty"`
	// RequiresDaemon is set if the mount's fstab line has the option requiresDaemon.
	RequiresDaemon bool `json:"requires_daemon,omitempty"`
}

// mountWatch keeps the report of this node up to date. It reads no shared disk.
type mountWatch struct {
	root    string // root is "/" except in tests.
	runDir  string
	blocked status.FailureTracker
	latest  atomic.Pointer[nodeReport]
}

// watchMounts updates this node's report every second.
func (lo *lockspaces) watchMounts(ctx context.Context) {
	for lo.Clock.Sleep(ctx, time.Second) == nil {
		lo.mounts.update(lo.Clock.Now(), lo.Format() >= clusterformat.MountSetup)
	}
}

func (w *mountWatch) update(now env.Boot, withSetup bool) {
	mounts, _ := kernelstate.ListGFS2(w.root) // the keeper of the claims logs this error
	report := nodeReport{}
	var blocked []string
	for _, m := range mounts {
		if !m.HasLockspace() {
			continue
		}
		r := mountReport{DeviceSize: m.DeviceSize()}
		r.Dir, r.Withdraws = m.MountPoint()
		if withSetup {
			r.KnownJournals, r.UsedJournals = m.Journals(w.runDir)
			r.RequiresDaemon = slices.Contains(mountsRequiringDaemon(w.root), r.Dir)
		}
		report[m.Name] = r
		if why := m.Blockage(); why != "" {
			w.blocked.Fail(m.Name, string(why), now)
			blocked = append(blocked, m.Name)
		}
	}
	w.blocked.Retain(blocked)
	for _, f := range w.blocked.List(now, blockedAfter) {
		r := report[f.Name]
		r.Blocked = kernelstate.Blockage(f.Why)
		report[f.Name] = r
	}
	w.latest.Store(&report)
}

func (w *mountWatch) report() any {
	if r := w.latest.Load(); r != nil && len(*r) > 0 {
		return *r
	}
	return nil
}

// reportedMounts returns the mounts of the running members, by lock table and node.
func reportedMounts(p *status.View) map[string]map[string]mountReport {
	out := map[string]map[string]mountReport{}
	for node, l := range p.Leases {
		if !running(&p.NodeInput, node) {
			continue
		}
		report, _ := lease.FeatureReport[nodeReport](l, reportKey)
		for table, r := range report {
			if out[table] == nil {
				out[table] = map[string]mountReport{}
			}
			out[table][node] = r
		}
	}
	return out
}

// running reports whether a node is an active member and has its lease.
func running(p *status.NodeInput, node string) bool {
	m := p.Members.Members[node]
	return m != nil && m.Active() && p.Leases[node].Left > 0
}

// blockageOf returns the most basic blockage of a filesystem and the hosts that report it, or no hosts.
func blockageOf(mounts map[string]mountReport) (why kernelstate.Blockage, nodes []string) {
	for _, why := range []kernelstate.Blockage{kernelstate.NoPath, kernelstate.Frozen, kernelstate.Recovering} {
		nodes = slices.DeleteFunc(slices.Sorted(maps.Keys(mounts)), func(n string) bool { return mounts[n].Blocked != why })
		if len(nodes) > 0 {
			return why, nodes
		}
	}
	return "", nil
}

// awaited describes what ends each blockage. The names of the hosts follow.
var awaited = map[kernelstate.Blockage]string{kernelstate.NoPath: "a path to the disk on ",
	kernelstate.Frozen: "the end of a freeze on ", kernelstate.Recovering: "the recovery of locks and journals on "}

// Filesystems returns the shared filesystems with the reports of their hosts.
func Filesystems(p status.View) []api.Filesystem {
	out, mounts := status.Filesystems(p), reportedMounts(&p)
	for i := range out {
		f := &out[i]
		f.DeviceSizes, f.KnownJournals = map[string]int64{}, map[string]int{}
		for node, r := range mounts[f.Table] {
			if r.DeviceSize > 0 {
				f.DeviceSizes[node] = r.DeviceSize
			}
			if r.KnownJournals > 0 {
				f.KnownJournals[node] = r.KnownJournals
			}
		}
		if why, nodes := blockageOf(mounts[f.Table]); nodes != nil && len(f.Waits) == 0 {
			f.Waits = []string{awaited[why] + strings.Join(nodes, ", ")}
		}
	}
	return out
}

func mountProblems(p status.View) (out []api.Problem) {
	all := reportedMounts(&p)
	for _, table := range slices.Sorted(maps.Keys(all)) {
		_, name, _ := strings.Cut(table, ":")
		// A pending fence stops every recovery, and has its own problem.
		if why, nodes := blockageOf(all[table]); nodes != nil && (why != kernelstate.Recovering || len(p.Fences) == 0) {
			out = append(out, blockedProblem(name, why, nodes, all[table]))
		}
		for _, node := range slices.Sorted(maps.Keys(all[table])) {
			out = append(out, setupProblems(name, node, all[table])...)
		}
	}
	return out
}

// setupProblems returns what is wrong with the way in which a node has mounted a filesystem.
func setupProblems(name, node string, mounts map[string]mountReport) (out []api.Problem) {
	r := mounts[node]
	if r.Withdraws {
		out = append(out, api.Problem{Code: api.ProblemFilesystemUnsafeMount, Severity: api.HealthOK,
			Kind: "filesystem", Name: name, What: node + " has mounted filesystem " + name + " without errors=panic",
			Cause:   "after a filesystem error, the other hosts would replay the host's journal while it can still write",
			Action:  "add errors=panic to the configured mount options, and run this command on " + node,
			Command: advice.Shell("mount -i -o remount,errors=panic %s", r.Dir)})
	}
	if r.RequiresDaemon {
		out = append(out, api.Problem{Code: api.ProblemFilesystemFstab, Severity: api.HealthOK, Kind: "filesystem", Name: name,
			What:    node + " unmounts filesystem " + name + " and stops its applications whenever clusterd restarts",
			Cause:   "its line in /etc/fstab has the option " + requiresDaemon,
			Action:  "replace that option with x-systemd.after=clusterd.service, and run this command on " + node,
			Command: "systemctl daemon-reload"})
	}
	larger := slices.DeleteFunc(slices.Sorted(maps.Keys(mounts)), func(n string) bool { return mounts[n].DeviceSize <= r.DeviceSize })
	if r.DeviceSize > 0 && len(larger) > 0 {
		out = append(out, api.Problem{Code: api.ProblemFilesystemDeviceSmaller, Severity: api.HealthOK, Kind: "filesystem", Name: name,
			What:   node + " gets I/O errors if filesystem " + name + " grows, or has grown",
			Cause:  "its device has " + status.Bytes(r.DeviceSize) + ", and is smaller than that of " + strings.Join(larger, ", "),
			Action: "on " + node + ", rescan the LUN, or run lvchange --refresh for the logical volume"})
	}
	later := slices.DeleteFunc(slices.Sorted(maps.Keys(mounts)), func(n string) bool { return mounts[n].UsedJournals <= r.KnownJournals })
	if r.KnownJournals > 0 && len(later) > 0 {
		out = append(out, api.Problem{Code: api.ProblemFilesystemUnknownJournal, Severity: api.HealthDegraded,
			Kind: "filesystem", Name: name,
			What:    "filesystem " + name + " can hang after a failure of " + strings.Join(later, " or "),
			Cause:   node + " cannot replay the journals that were added after it had mounted the filesystem",
			Action:  "run this command on " + node + ", and mount the filesystem there again",
			Command: advice.Shell("umount %s", cmp.Or(r.Dir, "DIRECTORY"))})
	}
	return out
}

func blockedProblem(name string, why kernelstate.Blockage, nodes []string, mounts map[string]mountReport) api.Problem {
	p := api.Problem{Code: api.ProblemFilesystemBlocked, Severity: api.HealthFaulted, Kind: "filesystem", Name: name,
		What: "access to filesystem " + name + " hangs", Cause: "it is waiting for " + awaited[why] + strings.Join(nodes, ", ")}
	switch {
	case why == kernelstate.Frozen:
		p.Severity, p.What = api.HealthDegraded, "writes to filesystem "+name+" wait"
		p.Action = "thaw the filesystem on the host that has frozen it"
		p.Command = advice.Shell("fsfreeze --unfreeze %s", cmp.Or(mounts[nodes[0]].Dir, "DIRECTORY"))
	case why == kernelstate.Recovering:
		p.Action = "read the kernel log of those hosts; if the recovery makes no progress, reset them, " +
			"and run fsck-gfs if the next mount fails"
		p.Command = "clusteradm lock spaces"
	case len(nodes) < len(mounts):
		p.Action = "restore the path; if that is not possible, fence and reboot " + nodes[0] + ", which releases its locks"
		p.Command = advice.Run("fence run %s", nodes[0])
	default:
		p.Action = "restore the paths; reset a host that is no longer allowed to log in"
		p.Command = "clusteradm session list"
	}
	return p
}
