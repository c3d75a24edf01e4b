package claims

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// outOfService reports whether the cluster state or a report to this node says that a disk has failed.
func (cl *Claims) outOfService(d *lockspace.Disk) (failed bool) {
	cl.Cluster().Read(func(v machines.View) { failed = v.Locks.FailureOf(d) != nil })
	cl.mu.Lock()
	defer cl.mu.Unlock()
	return failed || slices.ContainsFunc(cl.unrecorded, func(f lockspace.Failure) bool { return f.Disk.MayBe(d) })
}

// fail takes a filesystem out of service, on the leader.
func (cl *Claims) fail(ctx context.Context, c *lockspace.Fail) error {
	var known bool
	cl.Cluster().Read(func(v machines.View) { known = v.Locks.FailureOf(&c.Disk) != nil })
	if err := cl.apply(ctx, *c); err != nil || known {
		return err
	}
	cl.Event("gfs.failed", fmt.Sprintf("filesystem %s is out of service, because %s crashed with this error: %s", c.Table, c.Node, c.Why),
		map[string]any{"node": c.Node, "filesystem": c.Table})
	return nil
}

func (cl *Claims) resume(ctx context.Context, _ api.Principal, q api.FilesystemResume) (api.Done, error) {
	table := q.Name
	var failures []lockspace.Failure
	cl.Cluster().Read(func(v machines.View) { failures = v.Locks.Failures() })
	for _, f := range failures {
		if strings.HasSuffix(f.Table, ":"+q.Name) {
			table = f.Table
		}
	}
	if !slices.ContainsFunc(failures, func(f lockspace.Failure) bool { return f.Table == table }) {
		return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm status", "no filesystem %.80q is out of service", q.Name)
	}
	return api.Done{}, cl.apply(ctx, lockspace.Resume{Table: table})
}

// forgetErased ends the failures whose volumes no longer exist.
func (cl *Claims) forgetErased(ctx context.Context) {
	var failures []lockspace.Failure
	cl.Cluster().Read(func(v machines.View) { failures = v.Locks.Failures() })
	st := cl.Storage()
	for _, f := range failures {
		if !f.Disk.Served || slices.ContainsFunc(f.Disk.WWIDs, func(id string) bool { return volumeOf(st, id) != nil }) {
			continue
		}
		if err := cl.apply(ctx, lockspace.Resume{Table: f.Table}); err != nil && ctx.Err() == nil {
			cl.Log.Warn("cannot forget the failure of an erased filesystem", zap.String("filesystem", f.Table), zap.Error(err))
		}
	}
}

func (cl *Claims) problems(p status.View) (out []api.Problem) {
	if p.Locks != nil {
		for _, f := range p.Locks.Failures {
			out = append(out, failureProblem(&f, p.Locks.Claims, cl.Storage()))
		}
	}
	for _, node := range slices.Sorted(maps.Keys(p.Leases)) {
		if r, ok := lease.FeatureReport[nodeReport](p.Leases[node], reportKey); ok && p.Leases[node].Left > 0 {
			out = append(out, api.Problem{Code: api.ProblemNodeNoCrashReports, Severity: api.HealthOK, Kind: "node", Name: node,
				What:   "if a GFS2 error crashes " + node + ", the other hosts cannot unmount the filesystem in time",
				Cause:  r.ConsoleError,
				Action: "make the netconsole kernel module usable on " + node, Command: "modinfo netconsole"})
		}
	}
	return out
}

func failureProblem(f *lockspace.Failure, claims []lockspace.Claim, st *storage.State) api.Problem {
	device := "/dev/disk/by-uuid/" + f.Disk.UUID
	if len(f.Disk.WWIDs) == 1 && f.Disk.Part == "" {
		if v := volumeOf(st, f.Disk.WWIDs[0]); v != nil && v.Disk != nil {
			device = hostdisk.DevicePath(v.Identity.WWID())
		}
	}
	p := api.Problem{Code: api.ProblemFilesystemOutOfService, Severity: api.HealthDegraded, Kind: "filesystem",
		What:  "filesystem " + f.Table + " is out of service",
		Cause: fmt.Sprintf("%s crashed at %s with this error: %s", f.Node, f.At.Format(time.RFC3339), f.Why),
		Action: "check the filesystem on one host that has the disk, which puts it back into service; if you have fixed the cause " +
			"in another way, run " + advice.Run("fs resume %s", f.Table),
		Command: advice.Shell("fsck-gfs -y %s", device)}
	if f.Disk.Part != "" {
		p.Action += "; a logical volume must first be active on that host (lvchange -asy)"
	}
	_, p.Name, _ = strings.Cut(f.Table, ":")
	var mounted []string
	for _, c := range claims {
		if c.Kind == lockspace.SharedMount && c.Disk.MayBe(&f.Disk) {
			mounted = append(mounted, c.Node)
		}
	}
	if len(mounted) > 0 {
		p.Action = "wait until " + strings.Join(mounted, ", ") + " have unmounted the filesystem or are fenced, and stop any NFS " +
			"export of it; then " + p.Action
	}
	return p
}
