package volumebackup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// hangTime is how long a step may make no progress before it is killed.
const hangTime = 15 * time.Minute

// failure returns a refusal, after which a job fails (corejob.IsRefusal).
func failure(next, format string, a ...any) error {
	return api.Errorf(api.CodeRefused, next, format, a...)
}

// damageError is the refusal of a job that has found damage.
type damageError struct {
	error
	damage *repo.Damage
}

func (e damageError) Unwrap() error { return e.error }

func damaged(repository string, d *repo.Damage) error {
	return damageError{failure("choose an undamaged backup from "+advice.Run("backup list %s", repository), "%v", d), d}
}

// onlineNodes returns the nodes that can access a repository now, sorted by name.
func (b *Backups) onlineNodes(ctx context.Context, r *repository) ([]string, error) {
	p := b.View(ctx)
	if p.Stale {
		return nil, api.Errorf(api.CodeNoQuorum, "clusteradm status", "access to a backup repository needs quorum")
	}
	nodes := slices.DeleteFunc(slices.Sorted(maps.Keys(p.Members.Members)), func(node string) bool {
		return !p.RunsStorage(node) || len(r.Nodes) > 0 && !slices.Contains(r.Nodes, node)
	})
	if len(nodes) == 0 {
		return nil, corejob.Temporary(api.Errorf(api.CodeRefused, "clusteradm node list",
			"no storage node with access to repository %s is online", r.Name))
	}
	return nodes, nil
}

// runStep runs a step on a node until it has finished or ctx is done. The argument jobID is empty for
// a query, and observe may be nil.
func (b *Backups) runStep(ctx context.Context, node, jobID string, r *repository, s step,
	observe func(repo.Progress)) (stepStatus, error) {
	s.Store, s.Access = r.secrets.Store, r.secrets.Access
	q := stepPoll{Job: jobID, Attempt: uuid.NewString(), Start: &s}
	result, err := b.followStep(ctx, node, r, q, observe)
	if err != nil {
		// If this request is lost too, the node kills the step after abandonAfter.
		cancelCtx, cancel := context.WithTimeout(b.Context, 4*pollTime)
		defer cancel()
		_, _ = b.pollStep(cancelCtx, node, stepPoll{Job: jobID, Attempt: q.Attempt, Cancel: true})
		result.Error = api.AsError(err).Message
		if errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
			result.Error = "the location did not respond in time"
		}
	}
	switch {
	case result.Error == "":
		return result, nil
	case result.Damage != nil:
		return result, damaged(r.Name, result.Damage)
	case result.InUse != nil:
		return result, failure("repeat the command when that job has ended", "%v", result.InUse)
	case result.Permanent:
		return result, failure(advice.Run("backup list %s", r.Name), "repository %s: %s", r.Name, result.Error)
	}
	// The code is not api.CodeUnreachable, for which a client would repeat the request on another node.
	return result, corejob.Temporary(api.Errorf(api.CodeRefused, fmt.Sprintf("make sure that %s can access %s", node, r.Location),
		"repository %s on %s: %s", r.Name, node, result.Error))
}

func (b *Backups) followStep(ctx context.Context, node string, r *repository, q stepPoll,
	observe func(repo.Progress)) (stepStatus, error) {
	var last repo.Progress
	for deadline := b.Clock.Now().Add(hangTime); ctx.Err() == nil; q.Start = nil {
		latest, err := b.pollStep(ctx, node, q)
		if err != nil {
			return stepStatus{}, err
		}
		if !reflect.DeepEqual(latest.Progress, last) {
			last, deadline = latest.Progress, b.Clock.Now().Add(hangTime)
			if observe != nil {
				observe(last)
			}
		}
		if latest.Finished {
			return latest, nil
		}
		if q.Job != "" && b.hasMoved(r.Name, r.Location) { // the old location may never respond
			return stepStatus{}, errors.New("its location has changed")
		}
		if b.Clock.Now() > deadline {
			return stepStatus{}, fmt.Errorf("the job has made no progress for %v", hangTime)
		}
	}
	return stepStatus{}, ctx.Err()
}

// hasMoved reports whether a repository is no longer at a location.
func (b *Backups) hasMoved(name, location string) bool {
	r, err := b.repository(name)
	return err == nil && r.Location != location
}

func (b *Backups) pollStep(ctx context.Context, node string, q stepPoll) (stepStatus, error) {
	if node == b.Self().Node {
		return b.processes.poll(ctx, q)
	}
	peer, err := b.Peer(node)
	if err != nil {
		return stepStatus{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, abandonAfter)
	defer cancel()
	return api.Call(ctx, b.Client(peer), routeStep, q)
}
