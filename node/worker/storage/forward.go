package storage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/block/replica"
	fsmpr "github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// Hosts register on every path, so reservation requests also arrive at ports that do not serve the
// volume. Only the primary can determine when a change is in force (SAFETY §4). Such a port
// therefore forwards the request, and responds once the primary has applied the change and the
// local copy of the record shows it.

// forwarded is the primary's response to a forwarded request.
type forwarded struct {
	Outcome fsmpr.Outcome `json:"outcome"`
	Seq     uint64        `json:"seq"`            // of the record that contains the change
	Void    string        `json:"void,omitempty"` // why the request had no effect
}

// forwardedRequest is a reservation request or a consultation (primary.go).
type forwardedRequest struct {
	ipc.ReserveRequest
	Consult *consultation `json:"consult,omitempty"`
}

// forward sends a request to the primary, which decides and applies it.
func (r *reservations) forward(ctx context.Context, body ipc.ReserveRequest) (pr.Result, error) {
	a, err := r.askPrimary(ctx, forwardedRequest{ReserveRequest: body})
	if err != nil {
		return pr.Result{}, err
	}
	if err := r.awaitActed(ctx, a.Seq); err != nil {
		return pr.Result{}, err
	}
	if r.gate.node.State() != "serving" {
		return pr.Result{}, errNotLeased
	}
	return a.Outcome.Result(), nil
}

// askPrimary returns the primary's response. The error is target.ErrNotReady if the request has had no
// effect.
func (r *reservations) askPrimary(ctx context.Context, q forwardedRequest) (a forwarded, err error) {
	ask, err := json.Marshal(q)
	if err != nil {
		return a, fmt.Errorf("encode the request: %w", err)
	}
	b, err := r.primary(ctx, ask)
	if errors.Is(err, replica.ErrNotAsked) {
		return a, fmt.Errorf("%w: %w", target.ErrNotReady, err)
	}
	if err != nil {
		return a, err
	}
	if err := json.Unmarshal(b, &a); err != nil {
		return a, fmt.Errorf("decode the primary's response: %w", err)
	}
	if a.Void != "" {
		return a, fmt.Errorf("%w: the primary reported: %s", target.ErrNotReady, a.Void)
	}
	return a, nil
}

// awaitActed waits until this node has applied the effects of the record up to seq.
func (r *reservations) awaitActed(ctx context.Context, seq uint64) error {
	for {
		r.mu.Lock()
		acted, next := r.mu.acted, r.mu.changed
		r.mu.Unlock()
		if acted >= seq {
			return nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			return ctx.Err()
		case <-r.over:
			return errors.New("the storage worker is shutting down")
		}
	}
}

// forwardToPrimary sends a request to the node that the volume's record names as primary.
func (rs *replicas) forwardToPrimary(ctx context.Context, volume string, ask []byte) ([]byte, error) {
	rs.mu.Lock()
	mesh, want := rs.mesh, rs.want
	rs.mu.Unlock()
	if mesh == nil || want == nil || want.storage.Volumes[volume] == nil {
		return nil, fmt.Errorf("%w: the volume's primary is unknown", replica.ErrNotAsked)
	}
	return mesh.Ask(ctx, want.storage.Volumes[volume].Config.Primary, volume, ask)
}

// handleForwarded handles a reservation request that another node forwarded, or its evictionQuery.
func (w *worker) handleForwarded(ctx context.Context, node, volume string, ask []byte) ([]byte, error) {
	if string(ask) == evictionQuery {
		return w.answerEvictionQuery(node), nil
	}
	w.res.Lock()
	r := w.res.list[volume]
	w.res.Unlock()
	if r == nil {
		return json.Marshal(forwarded{Void: "this node has no replica of the volume"})
	}
	return r.answer(ctx, ask)
}

// answer returns the response to a forwarded request.
func (r *reservations) answer(ctx context.Context, ask []byte) ([]byte, error) {
	var body forwardedRequest
	if err := json.Unmarshal(ask, &body); err != nil {
		return nil, fmt.Errorf("read the request: %w", err)
	}
	switch {
	case body.Consult != nil:
		return r.confirm(ctx, *body.Consult)
	case body.Request == nil:
		return nil, errors.New("the reservation request is empty")
	case !r.gate.role.Load().Primary:
		return json.Marshal(forwarded{Void: "this node is no longer the volume's primary"})
	}
	res, err := r.change(ctx, ipc.ReserveChange, body.ReserveRequest)
	if errors.Is(err, target.ErrNotReady) || errors.Is(err, target.ErrStandby) {
		return json.Marshal(forwarded{Void: err.Error()})
	}
	if err != nil {
		return nil, err
	}
	return json.Marshal(forwarded{Outcome: fsmpr.OutcomeOf(&res), Seq: r.cur.Load().Seq})
}
