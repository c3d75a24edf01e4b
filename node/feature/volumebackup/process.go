package volumebackup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

const (
	// pathStep is the route on which the leader starts, polls and cancels a step.
	pathStep = "/v1/cluster/backup-step"
	// pollTime is how long a poll waits for the end of a step.
	pollTime = 500 * time.Millisecond
	// abandonAfter is the time without a poll after which a node kills a step.
	abandonAfter = 20 * time.Second
	// maxProcesses limits the processes for one location on a node, for jobs and for queries each. A
	// process on a hung filesystem counts until it has exited.
	maxProcesses = 12
)

// stepPoll requests the status of a step.
type stepPoll struct {
	// Job is empty for a query. A new step of a job kills the job's previous step.
	Job     string `json:"job,omitempty"`
	Attempt string `json:"attempt"`
	Start   *step  `json:"start,omitempty"` // only in the first poll
	Cancel  bool   `json:"cancel,omitempty"`
}

// processes runs the steps of this node.
type processes struct {
	ctx    context.Context
	runDir string
	binary localnode.Binary

	mu    sync.Mutex
	byKey map[string]*process // by job, or by attempt for a query
	live  map[string]int      // counts towards maxProcesses
}

// process is a step that is running, or whose result has not been collected.
type process struct {
	attempt string
	release context.CancelFunc // kills and forgets the process
	idle    *time.Timer
	exited  chan struct{}
	latest  atomic.Pointer[stepStatus]
}

// routeStep is like an httpapi.NodeRoute, but its request can carry a saved cluster in base64.
var routeStep = api.NewEndpoint[stepPoll, stepStatus]("POST", pathStep, api.ForMembers,
	api.Rules{AcceptUnknown: true, MaxBody: api.MaxSaved/3*4 + httpapi.MaxBody})

func (b *Backups) handleStep(ctx context.Context, _ api.Principal, q stepPoll) (stepStatus, error) {
	if current, _ := b.Leader(); current.Name == "" || current.Name != httpapi.CallerOf(ctx).ID.Name {
		return stepStatus{}, api.Errorf(api.CodeConflict, "repeat the command", "only the current leader may request a backup step")
	}
	return b.processes.poll(ctx, q)
}

func (ps *processes) poll(ctx context.Context, q stepPoll) (stepStatus, error) {
	p, err := ps.find(q)
	if err != nil {
		return stepStatus{}, err
	}
	if p.idle.Reset(abandonAfter); q.Cancel {
		p.release()
	}
	select {
	case <-p.exited:
	case <-ctx.Done():
	case <-time.After(pollTime):
	}
	latest := *p.latest.Load()
	if latest.Finished {
		p.release()
	}
	return latest, nil
}

// find returns the process of a poll, and starts it for the first poll.
func (ps *processes) find(q stepPoll) (*process, error) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	key := cmp.Or(q.Job, q.Attempt)
	switch old := ps.byKey[key]; {
	case old != nil && old.attempt == q.Attempt:
		return old, nil
	case q.Start == nil:
		return nil, errors.New("the backup process was interrupted")
	case old != nil:
		old.release()
	}
	pool := fmt.Sprint(q.Job == "", q.Start.Store.Location)
	if ps.live[pool] >= maxProcesses {
		return nil, fmt.Errorf("%d earlier accesses to the repository have not finished", maxProcesses)
	}
	ctx, release := context.WithCancel(ps.ctx)
	p := &process{attempt: q.Attempt, release: release, idle: time.AfterFunc(abandonAfter, release), exited: make(chan struct{})}
	p.latest.Store(&stepStatus{})
	ps.byKey[key] = p
	ps.live[pool]++
	go ps.supervise(ctx, p, q.Start, key, pool) // not awaited, because a process on a hung filesystem cannot exit
	return p, nil
}

func (ps *processes) supervise(ctx context.Context, p *process, s *step, key, pool string) {
	err := p.run(ctx, ps.binary, ps.runDir, s)
	if !p.latest.Load().Finished {
		p.latest.Store(&stepStatus{Progress: p.latest.Load().Progress, Finished: true,
			Error: fmt.Sprintf("the backup process exited without a result: %v", err)})
	}
	close(p.exited)
	<-ctx.Done()
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.live[pool]--; ps.live[pool] == 0 {
		delete(ps.live, pool)
	}
	if ps.byKey[key] == p {
		delete(ps.byKey, key)
	}
}

// run runs the process to its end. The step travels through a pipe, so its secrets reach no file.
func (p *process) run(ctx context.Context, binary localnode.Binary, runDir string, s *step) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	c := run.Program{Path: binary.Running(), Args: []string{os.Args[0], "worker", StepWorker, runDir},
		Env: binary.Environ(), Stderr: binary.Stderr(),
		Group: run.NewSession}.Command() // leaves the scheduling group of the control process
	in, err := c.StdinPipe()
	if err != nil {
		return err
	}
	out, err := c.StdoutPipe()
	if err != nil {
		return err
	}
	if err := c.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = c.Process.Kill() })()
	err = json.NewEncoder(in).Encode(s)
	for lines := json.NewDecoder(out); err == nil; {
		var line stepStatus
		if err = lines.Decode(&line); err == nil {
			p.latest.Store(&line)
		}
	}
	_ = in.Close() // makes the process exit if it is still running
	return cmp.Or(c.Wait(), err)
}
