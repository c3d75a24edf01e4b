package filesystems

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/stopping"
)

const (
	// agentInterval is how often the agent compares the records with the kernel's state.
	agentInterval = 500 * time.Millisecond
	// The pause after a step doubles with each failure, within these limits.
	minPause = 2 * time.Second
	maxPause = time.Minute
)

// claim records on this node that the agent has attached a disk. It outlasts the record, so that a
// node that was down during the removal of a filesystem still removes its own configuration.
type claim struct {
	Volume string `json:"volume"` // name
	WWID   string `json:"wwid"`
	// LogicalMount is the mount point if Volume is a logical volume. Package hostdisk records that of a disk.
	LogicalMount string `json:"logical_mount,omitempty"`
	// Boot and Request identify the boot and the request for which the filesystem was last mounted.
	Boot    string `json:"boot,omitempty"`
	Request uint64 `json:"request,omitempty"`
	// Paused is set from the start of a pause until the next mount step has succeeded.
	Paused bool `json:"paused,omitempty"`
	// Journals is the number of journals that the filesystem had when it was last seen unmounted.
	Journals int `json:"journals,omitempty"`
	// Generation is the generation of the filesystem to which Journals applies.
	Generation uint64 `json:"generation,omitempty"`
}

// progress is the agent's memory of one filesystem.
type progress struct {
	hostReport
	running bool
	last    stepKind
	repeats int // repeats counts the steps since the last request, and doubles the pause after each.
	retryAt env.Boot
}

// agent brings this node's disks and mounts into line with the records. It never reads a disk or a
// mounted filesystem, because a blocked thread would keep the control process from exiting.
type agent struct {
	localnode.Base

	claims   map[uuid.UUID]claim // nil until loaded; only run uses it
	progress map[uuid.UUID]*progress

	mu      sync.Mutex // guards results and latest
	results map[uuid.UUID]finished
	latest  nodeReport
}

// finished is a step that has ended, with its outcome.
type finished struct {
	step
	result stepResult
	err    error
}

func newAgent(b localnode.Base) *agent {
	return &agent{Base: b, progress: map[uuid.UUID]*progress{}, results: map[uuid.UUID]finished{}}
}

func (a *agent) report() any {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.latest) == 0 {
		return nil
	}
	return a.latest
}

func (a *agent) run(ctx context.Context) {
	var steps sync.WaitGroup
	defer steps.Wait()
	for logged := ""; a.Clock.Sleep(ctx, agentInterval) == nil; {
		todo, err := a.reconcile()
		if err != nil && err.Error() != logged {
			logged = err.Error()
			a.Log.Warn("cannot reconcile filesystems", zap.Error(err))
		}
		for _, s := range todo {
			a.Log.Info("filesystem step started", zap.String("volume", s.Volume), zap.String("step", string(s.Kind)))
			steps.Go(func() {
				res, err := a.execute(ctx, s)
				a.mu.Lock()
				defer a.mu.Unlock()
				a.results[s.ID] = finished{s, res, err}
			})
		}
	}
}

// reconcile updates the report, and returns the steps to start.
func (a *agent) reconcile() (todo []step, err error) {
	if !a.CaughtUp() {
		return nil, nil
	}
	all, err := stored.Get(a)
	if err == nil && a.claims == nil {
		a.claims, err = loadClaims(a.claimFile())
	}
	if err != nil || len(all)+len(a.claims)+len(a.progress) == 0 {
		return nil, err
	}
	c, node := &cluster{}, a.Self().Node
	a.Cluster().Read(c.read)
	byID := map[uuid.UUID]*record{}
	for id := range a.progress {
		byID[id] = nil
	}
	for id := range a.claims {
		byID[id] = nil
	}
	for _, r := range all {
		byID[r.ID] = r
	}

	claims, report := maps.Clone(a.claims), nodeReport{}
	a.collectResults(claims)
	for id, r := range byID {
		p := a.progress[id]
		if p == nil {
			p = &progress{}
			a.progress[id] = p
		}
		if r != nil {
			a.inspect(r, c, node, p, claims)
			report[id] = p.hostReport
		}
		if p.running || !c.active(node) || a.LeaseLeft() <= 0 {
			continue
		}
		s := nextStep(id, r, c, node, p.hostReport, claims)
		switch {
		case s.Kind == "" && r == nil:
			delete(a.progress, id)
		case s.Kind == "":
			p.Error, p.repeats, p.PauseFailed = nil, 0, false
		case s.Kind != p.last || a.Clock.Now() >= p.retryAt:
			if _, has := claims[id]; !has && s.Kind != stepRescan {
				claims[id] = claim{Volume: s.Volume, WWID: s.WWID, LogicalMount: r.logicalMount(), Journals: p.KnownJournals,
					Generation: s.Generation}
			}
			if s.Kind == stepPause {
				held := claims[id]
				held.Paused = true
				claims[id] = held
			}
			todo = append(todo, s)
		}
	}
	a.mu.Lock()
	a.latest = report
	a.mu.Unlock()
	if err := a.saveClaims(claims); err != nil {
		return nil, err
	}
	for _, s := range todo {
		p := a.progress[s.ID]
		p.running, p.Pausing, p.PauseFailed = true, s.Kind == stepPause, false
	}
	return todo, nil
}

// collectResults applies the outcomes of the steps that have ended.
func (a *agent) collectResults(claims map[uuid.UUID]claim) {
	a.mu.Lock()
	results := a.results
	a.results = map[uuid.UUID]finished{}
	a.mu.Unlock()
	for id, done := range results {
		p := a.progress[id]
		p.running, p.last, p.Error = false, done.Kind, nil
		p.Pausing, p.PauseFailed = false, done.Kind == stepPause && done.err != nil
		pause := retry.Delay(minPause, maxPause, p.repeats)
		p.repeats++
		if done.err != nil {
			a.Log.Warn("filesystem step failed", zap.String("volume", done.Volume), zap.String("step", string(done.Kind)),
				zap.Error(done.err))
		}
		if held, has := claims[id]; has && done.Kind == stepSuspend {
			held.Boot = "" // the unmount is not an operator's, so the agent mounts the filesystem again
			claims[id] = held
		}
		if held, has := claims[id]; has && done.Kind == stepMount && done.err == nil {
			held.Paused = false
			claims[id] = held
		}
		switch {
		case done.err != nil && done.Request != p.Request:
			pause, p.repeats = 0, 0 // an operator has made a new request meanwhile
		case done.err != nil:
			e := api.AsError(done.err)
			p.Error = api.Errorf(e.Code, fmt.Sprintf("%.200s", e.Next), "%.400s", e.Message).WithReason(e.Reason)
		case done.Kind == stepRelease:
			delete(claims, id)
		case done.result.Size > 0 && done.Generation == p.Generation:
			p.Size, p.Journals = done.result.Size, done.result.Journals
		}
		p.retryAt = a.Clock.Now().Add(pause)
	}
}

// inspect updates the report of a filesystem from the kernel's state, and records a mount in its
// claim.
func (a *agent) inspect(r *record, c *cluster, node string, p *progress, claims map[uuid.UUID]claim) {
	if p.Request != r.Request {
		p.Request, p.Error, p.repeats, p.retryAt = r.Request, nil, 0, 0
	}
	if p.Generation != r.Generation {
		p.Generation, p.Size, p.Journals = r.Generation, 0, 0
	}
	b := c.backing(r)
	if b == nil {
		return
	}
	p.DeviceSize, p.Mounted = b.inspect(r.Mount)
	held, hasClaim := claims[r.ID]
	if held.Generation != r.Generation {
		held.Generation, held.Journals, held.Boot = r.Generation, 0, ""
	}
	if c.outOfService(r) {
		held.Boot = "" // the unmount is not an operator's, so the agent mounts the filesystem again
	}
	if !hostdisk.HasGFS2(r.Format.Table) {
		held.Journals = r.Journals
	}
	p.KnownJournals = held.Journals
	if hasClaim {
		claims[r.ID] = held
	}
	request, isHost := r.Hosts[node]
	mounted := claim{Volume: b.name, WWID: b.wwid, LogicalMount: r.logicalMount(), Boot: a.Boot, Request: request,
		Journals: held.Journals, Generation: r.Generation, Paused: held.Paused}
	if isHost && p.Mounted {
		claims[r.ID] = mounted
	}
	p.Unmounted = isHost && !p.Mounted && !held.Paused && claims[r.ID] == mounted
}

// nextStep returns the step that a node must run for a filesystem, or a step without a kind. r is
// nil if the filesystem no longer exists.
func nextStep(id uuid.UUID, r *record, c *cluster, node string, here hostReport, claims map[uuid.UUID]claim) step {
	held, hasClaim := claims[id]
	release := step{Kind: stepRelease, ID: id, Request: here.Request, Volume: held.Volume, WWID: held.WWID,
		Logical: held.LogicalMount != "", Mount: held.LogicalMount}
	var b *backing
	if r != nil {
		b = c.backing(r)
	}
	switch {
	case b == nil && hasClaim, hasClaim && held.Volume != b.name:
		return release
	case b == nil, b.volume != nil && b.volume.State != storage.Ready:
		return step{}
	}
	for other, x := range claims {
		if other != id && (x.Volume == b.name || x.LogicalMount == r.Mount) {
			return step{} // an earlier filesystem with this name or this mount point is released first
		}
	}

	s := step{ID: id, Request: r.Request, Volume: b.name, WWID: b.wwid, Logical: b.volume == nil, Mount: r.Mount,
		Options: r.Options, Format: r.Format, Size: max(r.Size, r.GrowTo), Journals: max(r.Journals, r.journalsNeeded()),
		Generation: r.Generation, Clone: b.volume != nil && b.volume.Source != nil,
		Rescan: here.DeviceSize > 0 && here.DeviceSize < b.size}
	loss := c.loss(r)
	switch _, isHost := r.Hosts[node]; {
	case !isHost && (hasClaim || r.isLeaving(node) && c.attached(r, node)):
		s.Kind = stepRelease
	case isHost && (b.volume != nil && r.rollingBack(b.volume) || r.Existing && r.Size == 0 && here.Mounted): // a boot may have mounted it
		if here.DeviceSize > 0 || c.attached(r, node) {
			s.Kind = stepSuspend
		}
	case isHost && loss.Why != "":
		if loss.Stop && here.Mounted && c.stopping.Nodes[node] != stopping.Begun { // otherwise systemd unmounts it
			s.Kind = stepPause
		}
	case isHost && r.Size == 0:
		if r.formatter(c) == node && here.Size == 0 {
			s.Kind = stepFormat
			if r.Existing {
				s.Kind = stepAdopt
			}
		}
	case isHost && (!here.Mounted || held.Paused) && !here.Unmounted && !r.waitsForJournal(c, node) && !c.outOfService(r):
		s.Kind = stepMount
	case s.Rescan && (isHost || !s.Logical):
		s.Kind = stepRescan
	case r.Extender == node && here.Mounted && (max(here.Size, r.Size) < s.Size || max(here.Journals, r.Journals) < s.Journals):
		s.Kind = stepExtend
	}
	return s
}

func (a *agent) claimFile() string { return filepath.Join(a.Config.DataDir, "filesystems.json") }

func loadClaims(path string) (map[uuid.UUID]claim, error) {
	claims := map[uuid.UUID]claim{}
	b, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(b, &claims)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return claims, nil
}

func (a *agent) saveClaims(claims map[uuid.UUID]claim) error {
	if maps.Equal(claims, a.claims) {
		return nil
	}
	b, err := json.Marshal(claims)
	if err == nil {
		err = durable.WriteFile(a.claimFile(), b, 0o600)
	}
	if err != nil {
		return fmt.Errorf("save %s: %w", a.claimFile(), err)
	}
	a.claims = claims
	return nil
}
