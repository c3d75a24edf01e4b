package services

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/snapshots"
)

const retrySnapshot = "repeat the command, if necessary with a longer --max-freeze"

// cleanupTime limits each step that must run even if the client has gone away.
const cleanupTime = 10 * time.Second

// snapshot takes a consistent snapshot of a service.
func (s *services) snapshot(ctx context.Context, who api.Principal,
	req api.Named[api.ServiceSnapshot]) (api.SnapshotGroup, error) {
	q := req.Body
	taken, err := s.takeSnapshot(ctx, SnapshotRequest{Service: req.Name, MaxFreeze: q.MaxFreeze,
		RequestID: q.RequestID, Name: q.Name, Labels: q.Labels})
	if err != nil {
		return api.SnapshotGroup{}, err
	}
	p := s.View(ctx)
	group, err := snapshots.Describe(&p, who, taken.ID, taken.Volumes...)
	group.Warning = strings.TrimSuffix(strings.Join(append(taken.Warnings, group.Warning), "; "), "; ")
	return group, err
}

// SnapshotRequest describes a consistent snapshot of a service.
type SnapshotRequest struct {
	Service string
	// MaxFreeze, RequestID, Name and Labels have the same meaning as in api.ServiceSnapshot.
	MaxFreeze time.Duration
	RequestID string
	Name      string
	Labels    api.Labels
	// Schedule names the schedule to which the snapshot belongs, or is empty for a user's snapshot.
	Schedule string
	// Purpose and By are those of storage.Snapshot for the snapshot of a schedule. They select the
	// retention that applies.
	Purpose storage.SnapshotPurpose
	By      string
	// Tags is appended to storage.Snapshot.Request, where the schedule's retention reads it.
	Tags string
}

// Snapshot is a consistent snapshot of a service.
type Snapshot struct {
	ID      uint64
	Volumes []string // UUIDs
	// Warnings describe the data that the snapshot leaves out, or that was not frozen.
	Warnings []string
}

// requestPrefix returns the start of storage.Snapshot.Request for all attempts at one request.
func requestPrefix(requestID string) string {
	return "service/" + uuid.NewSHA1(uuid.Nil, []byte(requestID)).String()
}

// takenFor reports whether a snapshot is the complete result of the request with the given prefix.
func takenFor(x *storage.Snapshot, prefix string) bool {
	return x.Usable() && x.Consistent && strings.HasPrefix(x.Request, prefix)
}

func (s *services) takeSnapshot(ctx context.Context, q SnapshotRequest) (Snapshot, error) {
	hold := quiesceRequest{Step: stepPlan, Service: q.Service, Attempt: uuid.NewString(),
		Limit: cmp.Or(q.MaxFreeze, api.DefaultFreeze)}
	node, err := s.nodeToQuiesce(hold)
	if err != nil {
		return Snapshot{}, err
	}
	plan, err := s.quiesceOn(ctx, node, hold)
	if err != nil {
		return Snapshot{}, err
	}
	// With the attempt in its request ID, a snapshot from an earlier freeze is never confirmed.
	request := requestPrefix(cmp.Or(q.RequestID, hold.Attempt))
	c := storage.SnapshotCreate{Request: request + "/" + hold.Attempt + q.Tags, Volumes: plan.Volumes, Name: q.Name,
		Purpose: storage.ForUser, By: "service " + q.Service, Labels: q.Labels}
	if q.Schedule != "" {
		c.Purpose, c.By = q.Purpose, q.By
	}
	id, err := s.prepareSnapshot(&c, cmp.Or(q.Schedule, strings.ToLower(q.Service)), request)
	if id == 0 && err == nil {
		id, err = s.takeQuiesced(ctx, node, hold, c)
	}
	return Snapshot{id, c.Volumes, plan.Warnings}, err
}

// nodeToQuiesce validates a request, and returns the node that runs its service.
func (s *services) nodeToQuiesce(q quiesceRequest) (string, error) {
	switch x := s.state().Services[q.Service]; {
	case q.Limit < api.ShortestFreeze || q.Limit > api.LongestFreeze:
		return "", api.Errorf(api.CodeUsage, "", "invalid time limit %v for the freeze: must be between %v and %v",
			q.Limit, api.ShortestFreeze, api.LongestFreeze)
	case x == nil:
		return "", api.Errorf(api.CodeNotFound, "clusteradm service list", "service %q not found", q.Service)
	case x.Owner == nil:
		return "", api.Errorf(api.CodeRefused,
			advice.Run("snapshot create %s NAME", cmp.Or(strings.Join(x.Volumes(), ","), "VOLUME")),
			"service %s is not running, so there is nothing to freeze", q.Service)
	case !runsSteadily(x):
		return "", api.Errorf(api.CodeConflict, advice.Run("service show %s", q.Service),
			"service %s has failed, or is being started, stopped or edited", q.Service)
	default:
		return x.Owner.Node, nil
	}
}

// prepareSnapshot names the snapshot, and finds mistakes before they cost the service a pause. It
// returns the ID of the snapshot that an earlier request with the same ID has taken, or 0.
func (s *services) prepareSnapshot(c *storage.SnapshotCreate, stem, request string) (uint64, error) {
	for _, id := range c.Volumes {
		v := s.Storage().Volumes[id]
		if v == nil {
			return 0, status.VolumeNotFound(id)
		}
		for i := range v.Snapshots {
			if x := &v.Snapshots[i]; takenFor(x, request) && (c.Name == "" || c.Name == x.Name) {
				return x.ID, nil
			}
		}
		c.Name = cmp.Or(c.Name, snapshots.TimedName(v, stem, s.Clock.Wall()))
		if v.SnapshotNamed(c.Name) != nil {
			return 0, api.Errorf(api.CodeExists, advice.Run("snapshot list %s", v.Name), "snapshot %s@%s already exists",
				v.Name, c.Name)
		}
	}
	if err := cmp.Or(c.Validate(), storage.CheckLabels(c.Labels)); err != nil {
		return 0, api.Errorf(api.CodeUsage, "clusteradm service snapshot --help", "%s", httpapi.Error(err).Message)
	}
	return 0, nil
}

// takeQuiesced takes a snapshot during a hold, and marks it as consistent only after the node has
// reported that the hold lasted until the snapshot was ready (SAFETY §9.18).
func (s *services) takeQuiesced(ctx context.Context, node string, hold quiesceRequest, c storage.SnapshotCreate) (uint64, error) {
	began := s.Clock.Now()
	id, err := s.holdAndTake(ctx, node, hold, c)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
	defer cancel()
	hold.Step = stepEnd
	_, interrupted := s.quiesceOn(ctx, node, hold)
	switch {
	case err != nil:
		return 0, err
	case interrupted != nil:
		return 0, s.discardSnapshot(ctx, hold.Service, c, id, interrupted)
	}
	took := s.Clock.Now().Sub(began).Round(time.Millisecond)
	if _, err := s.Apply(ctx, storage.SnapshotConfirm{Volumes: c.Volumes, ID: id}); err != nil {
		return 0, err
	}
	s.Event("service.snapshot", fmt.Sprintf("snapshot %s of service %s is consistent; writes were held for at most %v",
		c.Name, hold.Service, took), map[string]any{"service": hold.Service, "node": node, "snapshot": c.Name})
	return id, nil
}

func (s *services) holdAndTake(ctx context.Context, node string, hold quiesceRequest, c storage.SnapshotCreate) (uint64, error) {
	hold.Step = stepHold
	held, err := s.quiesceOn(ctx, node, hold)
	if err != nil {
		return 0, err
	}
	if !slices.Equal(held.Volumes, c.Volumes) {
		return 0, api.Errorf(api.CodeConflict, "repeat the command", "the volumes of service %s have just changed", hold.Service)
	}
	ctx, cancel := context.WithTimeout(ctx, hold.Limit)
	defer cancel()
	return snapshots.TakeHeld(ctx, &s.Deps, c)
}

// discardSnapshot removes a snapshot whose hold may have ended early, and returns the error for the client.
func (s *services) discardSnapshot(ctx context.Context, name string, c storage.SnapshotCreate, id uint64, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
	defer cancel()
	outcome := "was discarded"
	for _, volume := range c.Volumes {
		if snapshots.RemoveTemporary(ctx, &s.Deps, volume, id, "the freeze may have ended early") != nil {
			outcome = "is only crash-consistent"
		}
	}
	return api.Errorf(api.CodeConflict, retrySnapshot,
		"snapshot %s of service %s %s, because the freeze may have ended early: %s",
		c.Name, name, outcome, api.AsError(cause).Message)
}
