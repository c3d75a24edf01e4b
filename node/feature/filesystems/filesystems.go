// Package filesystems manages GFS2 filesystems for the "clusteradm fs" commands.
//
// The desired state of each filesystem is a record in the cluster state. On every node, an agent
// compares the records with the kernel's mounts, runs one step at a time in a separate process,
// and reports with the node's lease renewals. The leader commits the progress that the agents
// report. Every step can be repeated.
package filesystems

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// reportKey is the key of this feature's nodeReport in a lease renewal.
const reportKey = "filesystems"

// The routes between nodes.
const (
	pathCheck    = "/v1/cluster/filesystem-check"
	pathExtend   = "/v1/cluster/filesystem-extend"
	pathFreeze   = "/v1/cluster/filesystem-freeze"
	pathShutdown = "/v1/cluster/filesystem-shutdown"
)

type filesystems struct {
	feature.Deps
	creator *volumes.Creator
	editor  *volumes.Editor
	deleter *volumes.Deleter
	agent   *agent
	// changing is a lock for the requests that change both a record and its volume.
	changing chan struct{}
	// steps has the start of each unfinished creation and mount, as the leader has observed it.
	steps status.FailureTracker
	// suspending is the ID of the filesystem that a request on this node keeps unmounted, or nil.
	suspending atomic.Pointer[uuid.UUID]
	freezes    sync.Map // volume UUID to *freezeState
}

// New returns the feature of the control process that manages filesystems, and its interface for
// snapshots.
func New(deps feature.Deps, managers *volumes.Managers) (feature.Feature, feature.ManagedFilesystems) {
	f := &filesystems{Deps: deps, creator: managers.Creator, editor: managers.Editor, deleter: managers.Deleter,
		changing: make(chan struct{}, 1), agent: newAgent(deps.Base)}
	return feature.Feature{
		Routes:     f.routes,
		Name:       reportKey,
		NodeReport: f.agent.report,
		Loops:      feature.Loops(f.agent.run, f.thawOverdue),
		Stopping:   f.awaitOtherHosts,
		Awaited:    f.awaited,
		Tasks:      f.tasks,
		Summarize:  f.summarize,
		Problems: func(p status.View) []api.Problem {
			all, err := stored.Get(f)
			if err != nil || len(all) == 0 || p.Stale || p.Leases == nil {
				return nil
			}
			c := f.observe(p.Leases)
			c.inGrace = graceAt(&f.steps, f.Clock.Now())
			return problemsOf(all, c)
		},
		LeaderTasks: []leader.Task{
			{Name: "advance filesystems", Every: leader.SlowInterval, Limit: time.Minute, Run: f.advance},
		},
	}, f
}

// observe returns the cluster state, with the agents' reports from leases.
func (f *filesystems) observe(leases map[string]lease.Seen) *cluster {
	c := &cluster{reports: map[string]nodeReport{}}
	f.Cluster().Read(c.read)
	for node, l := range leases {
		if report, ok := lease.FeatureReport[nodeReport](l, reportKey); ok && l.Left > 0 && c.active(node) {
			c.reports[node] = report
		}
	}
	return c
}

// update changes the records on the leader, and then commits the progress that follows from the
// agents' reports.
func (f *filesystems) update(ctx context.Context, change func(records) error) (records, error) {
	return stored.Update(ctx, f, func(all *records) error {
		if *all == nil {
			*all = records{}
		}
		if err := change(*all); err != nil {
			return err
		}
		c := f.observe(f.Table.Leases())
		var claims []lockspace.Claim
		f.Cluster().Read(func(v machines.View) { claims = v.Locks.State().Claims })
		for _, r := range *all {
			r.noteDisks(claims)
			if id := f.suspending.Load(); r.Suspended && (id == nil || *id != r.ID) { // the request or its leader has ended
				r.Suspended = false
				r.Request++
			}
			r.advance(c)
		}
		return nil
	})
}

// advance is the leader task. It records progress, and revokes the access of removed hosts that
// are down and so cannot detach their disks.
func (f *filesystems) advance(ctx context.Context) {
	all, err := stored.Get(f)
	if len(all) == 0 {
		f.steps.Retain(nil)
	} else {
		trackSteps(&f.steps, f.Clock.Now(), all, f.observe(f.Table.Leases()))
		all, err = f.update(ctx, func(records) error { return nil })
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if err == nil {
			err = f.detachFenced(ctx, all[name], all[name].Leaving)
		}
	}
	if err != nil && ctx.Err() == nil {
		f.Log.Warn("cannot record the progress of filesystems", zap.Error(err))
	}
}

// detachFenced revokes the access of those nodes that have the disk and cannot write.
func (f *filesystems) detachFenced(ctx context.Context, r *record, nodes []string) (err error) {
	for _, node := range nodes {
		if c := f.observe(nil); err == nil && r.Logical == nil && c.out(node) && c.attached(r, node) {
			_, err = f.Apply(ctx, storage.DiskDetach{Volume: r.Volume, Host: node, By: storage.DiskCaller{Kind: storage.ByOperator}})
		}
	}
	return err
}
