package storage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target"
)

// A standby port has neither the volume's running commands nor the certainty that its copy of the
// reservations is current. It therefore consults the primary before it completes a reset or a
// PERSISTENT RESERVE IN.

var _ target.Replicated = (*reservations)(nil)

const (
	// refreshWait and clearWait limit the wait for the primary. They allow for a failover, and are
	// below the timeouts of initiators.
	refreshWait = 5 * time.Second
	clearWait   = 10 * time.Second
	// consultRetry is the pause before the next attempt.
	consultRetry = 100 * time.Millisecond
)

// consultation asks the primary to confirm that it serves the volume. The response has the Seq of the
// primary's reservations.
type consultation struct {
	// Clear, if not 0, makes the primary first call target.Server.ClearTasks with this code.
	Clear scsi.ASC `json:"clear,omitempty"`
}

// Refresh implements target.Replicated.
func (r *reservations) Refresh(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, refreshWait)
	defer cancel()
	seq, err := r.consult(ctx, consultation{})
	if err != nil || r.cur.Load().Seq >= seq {
		return err
	}
	return r.awaitActed(ctx, seq)
}

// ClearPrimary implements target.Replicated.
func (r *reservations) ClearPrimary(ctx context.Context, code scsi.ASC) error {
	if mutation.Off(mutation.ResetReachesPrimary) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, clearWait)
	defer cancel()
	_, err := r.consult(ctx, consultation{Clear: code})
	return err
}

// consult repeats a consultation until the node that serves the volume has confirmed it. It returns 0
// if that is this node.
func (r *reservations) consult(ctx context.Context, c consultation) (seq uint64, err error) {
	for !r.gate.serves() {
		seq, err = r.consultOnce(ctx, c)
		if err == nil {
			return seq, nil
		}
		select {
		case <-time.After(consultRetry):
		case <-ctx.Done():
			return 0, fmt.Errorf("consult the primary: %w", err)
		case <-r.over:
			return 0, errors.New("the storage worker is shutting down")
		}
	}
	return 0, nil
}

func (r *reservations) consultOnce(ctx context.Context, c consultation) (seq uint64, err error) {
	if r.gate.role.Load().Primary {
		return 0, errors.New("this node is the primary, but does not serve the volume")
	}
	a, err := r.askPrimary(ctx, forwardedRequest{Consult: &c})
	return a.Seq, err
}

// confirm handles a consultation on the primary.
func (r *reservations) confirm(ctx context.Context, c consultation) ([]byte, error) {
	// A node that serves before the tasks are cleared knows that no other node has any.
	if !r.gate.serves() {
		return json.Marshal(forwarded{Void: "this node does not serve the volume"})
	}
	if c.Clear != 0 {
		if err := r.clear(ctx, r.volume, c.Clear); err != nil {
			return nil, err
		}
	}
	return json.Marshal(forwarded{Seq: r.cur.Load().Seq})
}

// serves reports whether this node is the only one that may execute the volume's commands now.
func (g *VolumeGate) serves() bool {
	r := g.role.Load()
	return r.Access == Serving && r.valid(g.Now()) && g.node.State() != "shut"
}
