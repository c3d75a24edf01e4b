package storage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// The primary of a snapshot's first volume coordinates the steps in snapshotsteps.go. Each step
// completes for all volumes before the next begins. There is therefore a moment at which all volumes
// are held, and the snapshot shows that moment.

const (
	// stragglerWait is how long a step waits for further replicas after the first has succeeded. A
	// replica that is left out copies the snapshot later.
	stragglerWait = 3 * time.Second
	// cutAttempts is how often a cut is tried if writes in progress exceed the limit of the hold.
	cutAttempts = 3
)

// takeSnapshot takes a snapshot and reports the result until ctx ends, which happens when the record
// shows a result.
func (ss *snapshotService) takeSnapshot(ctx context.Context, volume string, s *fsmstorage.Snapshot) error {
	volumes := s.Group
	if volumes == nil {
		volumes = []string{volume}
	}
	result := fsmstorage.SnapshotTaken{UUID: volume, ID: s.ID}
	var err error
	for range cutAttempts {
		if result.Cuts, err = ss.cutVolumes(ctx, volumes, s.ID); !errors.Is(err, errNotCut) {
			break
		}
	}
	if err != nil {
		result.Error = err.Error()
	}
	for ctx.Err() == nil {
		err = ss.requestWithin(ctx, ipc.SnapshotTaken, result)
		_ = ss.clock.Sleep(ctx, time.Second)
	}
	return err
}

// errNotCut marks a failure after which no replica has committed the snapshot.
var errNotCut = errors.New("cannot hold the writes")

// volumeCut is the progress of one volume in an attempt.
type volumeCut struct {
	rec     *fsmstorage.Volume
	request cutRequest
	result  fsmstorage.SnapshotCut // Nodes lists the replicas for which all steps have succeeded
}

// cutVolumes makes one attempt to take a snapshot.
func (ss *snapshotService) cutVolumes(ctx context.Context, volumes []string, id uint64) (map[string]fsmstorage.SnapshotCut, error) {
	attempt := uuid.NewString()
	var cuts []*volumeCut
	for _, volume := range volumes {
		rec := ss.reps.stateOf(volume).rec
		if rec == nil {
			return nil, errors.New("one of the volumes was deleted")
		}
		cuts = append(cuts, &volumeCut{rec, cutRequest{Volume: volume, ID: id, Attempt: attempt},
			fsmstorage.SnapshotCut{Nodes: rec.Config.ISR}})
	}
	for _, step := range []cutStep{stepPrepare, stepHold, stepCut, stepCommit} {
		var g errgroup.Group
		for _, c := range cuts {
			g.Go(func() error { return ss.runCutStep(ctx, c, step) })
		}
		if err := g.Wait(); err != nil {
			return nil, err
		}
	}
	results := map[string]fsmstorage.SnapshotCut{}
	for _, c := range cuts {
		results[c.request.Volume] = c.result
	}
	return results, nil
}

func (ss *snapshotService) runCutStep(ctx context.Context, c *volumeCut, step cutStep) error {
	c.request.Step, c.request.Size = step, c.result.Size
	if step == stepPrepare || step == stepCommit {
		return ss.runOnReplicas(ctx, c)
	}
	result, err := ss.sendCutRequest(ctx, c.rec.Config.Primary, c.request)
	if err != nil {
		return fmt.Errorf("%w of volume %s: %w", errNotCut, c.rec.Name, err)
	}
	if step == stepCut {
		result.Nodes = slices.DeleteFunc(result.Nodes, func(n string) bool { return !slices.Contains(c.result.Nodes, n) })
		c.result = result
	}
	return nil
}

// runOnReplicas runs a step on the remaining replicas, and fails only if it fails on all of them.
func (ss *snapshotService) runOnReplicas(ctx context.Context, c *volumeCut) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	nodes := c.result.Nodes
	failures := make([]error, len(nodes))
	var g errgroup.Group
	for i, node := range nodes {
		g.Go(func() error {
			if _, err := ss.sendCutRequest(ctx, node, c.request); err != nil {
				failures[i] = fmt.Errorf("replica of volume %s on %s: %w", c.rec.Name, node, err)
				return failures[i]
			}
			time.AfterFunc(stragglerWait, cancel)
			return nil
		})
	}
	err := g.Wait()
	c.result.Nodes = nil
	for i, node := range nodes {
		if failures[i] == nil {
			c.result.Nodes = append(c.result.Nodes, node)
		} else {
			ss.log.Warn("a replica cannot take a snapshot", zap.Error(failures[i]))
		}
	}
	if c.result.Nodes != nil {
		return nil
	}
	return cmp.Or(err, fmt.Errorf("%w of volume %s on any replica", errNotCut, c.rec.Name))
}

func (ss *snapshotService) sendCutRequest(ctx context.Context, node string, q cutRequest) (result fsmstorage.SnapshotCut, err error) {
	if node == ss.reps.stateOf(q.Volume).want.node {
		return ss.handleCutRequest(ctx, q)
	}
	body, err := json.Marshal(q)
	if err == nil {
		err = ss.snapshotPeer(node).Do(ctx, http.MethodPost, cutPath, body, &result)
	}
	return result, err
}
