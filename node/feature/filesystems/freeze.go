package filesystems

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/service/quiesce"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

const (
	// freezeLimit is the deadline of a freeze (SAFETY §9.17). It includes the time in which the hosts
	// write their caches, and in which the kernel reads all journals.
	freezeLimit = 30 * time.Second
	// cleanupTime limits a step that must run even if the client has gone away.
	cleanupTime = 10 * time.Second
)

// The steps of a freeze on a host.
const (
	freezeSync = "sync" // writes the host's cache, which shortens the freeze
	freezeHold = "hold" // GFS2 extends the freeze to all other hosts
	freezeEnd  = "end"  // fails unless the freeze has lasted
)

// freezeRequest is the body of pathFreeze.
type freezeRequest struct {
	Step    string `json:"step"`
	Volume  string `json:"volume"` // UUID
	Attempt string `json:"attempt"`
}

// freezeState holds the freezes of one volume on this node.
type freezeState struct {
	// turn is the leader's lock, which it holds from a freeze to its thaw.
	turn chan struct{}

	mu      sync.Mutex // held during a step on a host
	attempt string
	hold    *quiesce.Hold
}

func (f *filesystems) freezeStateOf(volume string) *freezeState {
	entry, _ := f.freezes.LoadOrStore(volume, &freezeState{turn: make(chan struct{}, 1)})
	return entry.(*freezeState)
}

// Freeze implements feature.ManagedFilesystems.
func (f *filesystems) Freeze(ctx context.Context, v *storage.Volume) (thaw func() error, err error) {
	_, r := f.recordOf(v)
	if r == nil || r.Size == 0 {
		return nil, nil
	}
	c := f.observe(nil)
	nodes := slices.DeleteFunc(r.attachedNodes(c), func(node string) bool { return c.out(node) })
	if len(nodes) == 0 {
		return nil, nil
	}
	if i := slices.IndexFunc(nodes, func(node string) bool { return !c.active(node) }); i >= 0 {
		return nil, api.Errorf(api.CodeConflict, "clusteradm fence list", "%s is lost and not fenced yet", nodes[i])
	}
	limit := 2 * freezeLimit
	if deadline, ok := ctx.Deadline(); ok { // leave time for a snapshot without the freeze
		limit = min(limit, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	turn := f.freezeStateOf(r.Volume).turn
	select {
	case turn <- struct{}{}:
	case <-ctx.Done():
		return nil, api.Errorf(api.CodeTimeout, "", "another snapshot is still using the freeze")
	}
	q := freezeRequest{Volume: r.Volume, Attempt: uuid.NewString()}
	node, err := f.syncHosts(ctx, nodes, q)
	if node == "" {
		<-turn
		return nil, err
	}
	thaw = func() error {
		defer func() { <-turn }()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
		defer cancel()
		return f.freezeOn(ctx, node, freezeEnd, q)
	}
	if err := f.freezeOn(ctx, node, freezeHold, q); err != nil {
		go thaw() //nolint:errcheck // the host may have frozen the filesystem although its response was lost
		return nil, err
	}
	return thaw, nil
}

// syncHosts makes the nodes write their caches, and returns a node that has the filesystem mounted,
// or "". Every node must respond, because a freeze can block the replay of a failed host's journal.
func (f *filesystems) syncHosts(ctx context.Context, nodes []string, q freezeRequest) (mounted string, err error) {
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		wg.Go(func() { errs[i] = f.freezeOn(ctx, node, freezeSync, q) })
	}
	wg.Wait()
	for i, failure := range errs {
		if failure == nil {
			mounted = cmp.Or(mounted, nodes[i])
		} else if api.AsError(failure).Code != api.CodeNotFound {
			return "", failure
		}
	}
	return mounted, nil
}

func (f *filesystems) freezeOn(ctx context.Context, node, step string, q freezeRequest) (err error) {
	var peer localnode.Peer
	q.Step = step
	if node == f.Self().Node {
		err = f.freezeHere(ctx, q)
	} else if peer, err = f.Peer(node); err == nil {
		_, err = api.Call(ctx, f.Client(peer), routeFreeze, q)
	}
	if err != nil {
		e := api.AsError(err)
		return api.Errorf(e.Code, e.Next, "%s: %s", node, e.Message)
	}
	return nil
}

// routeFreeze syncs, freezes or thaws a filesystem for a snapshot.
var routeFreeze = httpapi.NodeRoute[freezeRequest, api.Done]("POST", pathFreeze, api.ForMembers)

func (f *filesystems) freezeHandler(ctx context.Context, _ api.Principal, q freezeRequest) (api.Done, error) {
	leader, _ := f.Leader()
	if q.Step != freezeEnd { // a former leader may end its own attempt
		if err := httpapi.AsItself(ctx, leader.Name); err != nil {
			return api.Done{}, err
		}
	}
	return api.Done{APIVersion: api.Version}, f.freezeHere(ctx, q)
}

func (f *filesystems) freezeHere(ctx context.Context, q freezeRequest) error {
	v := f.Storage().Volumes[q.Volume]
	if v == nil {
		return api.Errorf(api.CodeNotFound, "", "the volume no longer exists")
	}
	s := f.freezeStateOf(v.Config.UUID)
	if q.Step == freezeEnd {
		return s.end(q.Attempt)
	}
	dir := hostdisk.Inspect(v.Name, wwidOf(v)).Mount
	if dir == "" {
		return api.Errorf(api.CodeNotFound, "", "the filesystem is not mounted")
	}
	if _, r := f.recordOf(v); r != nil && hostdisk.RecoveringGFS2(r.Format.Table) {
		return api.Errorf(api.CodeConflict, "clusteradm fs status", "the filesystem is waiting for the recovery of a host")
	}
	mount, err := resource.FreezableMount(dir, f.Config.DataDir, f.Config.RunDir, f.Config.VolumeDir())
	switch {
	case err != nil:
		return err
	case q.Step == freezeSync:
		return mount.Sync(ctx)
	}
	marker := filepath.Join(f.markerDir(), v.Config.UUID)
	if err := os.MkdirAll(marker, 0o700); err != nil {
		return err
	}
	return s.begin(ctx, q.Attempt, quiesce.Marker(marker), mount)
}

// begin returns when ctx ends, even if the kernel is still waiting for another host.
func (s *freezeState) begin(ctx context.Context, attempt string, marker quiesce.Marker, mount quiesce.Filesystem) error {
	result := make(chan error, 1)
	go func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		hold, err := quiesce.Begin(ctx, marker, quiesce.Plan{Filesystems: []quiesce.Filesystem{mount}}, freezeLimit)
		if err == nil {
			s.attempt, s.hold = attempt, hold
		}
		result <- err
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *freezeState) end(attempt string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hold == nil || s.attempt != attempt {
		return api.Errorf(api.CodeConflict, "", "clusterd was restarted, or the time limit of the freeze has passed")
	}
	return s.hold.End()
}

// markerDir returns the directory that has a quiesce.Marker for each volume.
func (f *filesystems) markerDir() string { return filepath.Join(f.Config.RunDir, "filesystem-freezes") }

// thawOverdue thaws the filesystems whose guards have missed their deadline, until ctx is done.
func (f *filesystems) thawOverdue(ctx context.Context) {
	for f.Clock.Sleep(ctx, time.Second) == nil {
		dirs, _ := os.ReadDir(f.markerDir()) // the first freeze creates it
		for _, dir := range dirs {
			marker := quiesce.Marker(filepath.Join(f.markerDir(), dir.Name()))
			if !marker.Overdue(f.Clock.Now()) {
				continue
			}
			if thawed, err := marker.Thaw(ctx); len(thawed) > 0 || err != nil {
				f.Log.Warn("thawed filesystems that were frozen for a snapshot", zap.Strings("mounts", thawed), zap.Error(err))
			}
		}
	}
}
