package joins

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/lease"
	"github.com/blockhouse-san/blockhouse/node/web"
)

// A machine that is shut down in order frees what it held, and nobody is asked to reset it. Once
// its workers have ended, in this order:
//
//  1. The leader evicts it. From then on nobody grants this life of the node a lease, and the
//     targets refuse its initiator.
//  2. It looks at its kernel. If nothing is left there, that closes the fence, as it would when
//     the node is back.
//
// Whatever is lost or late on the way, the first step alone leaves an open fence, and the second
// one is about that eviction and no other.

// Paths of the two steps; not for users.
const (
	pathStopping = "/v1/cluster/stopping"
	pathStopped  = "/v1/cluster/stopped"
)

const (
	// stopTime is how long a stop waits for a leader that is slow to respond, unless a lease is
	// longer. The node is fenced if it gives up.
	stopTime = 5 * time.Second
	// electionTime is how long a stop waits while there is no leader.
	electionTime = time.Second
)

// startedAgain is the leader's reason for refusing the stop of a node that has a newer control process.
const startedAgain = "was started again"

// Process is the noun under which a node says which control process renews its lease.
const Process = "process"

// SaysProcess is what this node says of it.
func (jo *Joins) SaysProcess() any { return jo.Control }

// stopping is what a control process says whose workers have ended, and which ends itself.
type stopping struct {
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"`
	BootID      string `json:"boot_id"`
	Control     uint64 `json:"control"` // its number
}

type stoppedIn struct {
	Epoch uint64 `json:"epoch"` // of the eviction
}

// Stop has the others go on at once with what this node had. Its workers have ended, and nobody
// starts them again. After an error they wait for a fence, as for any node that is gone.
func (jo *Joins) Stop(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, max(stopTime, jo.Config.Times().TTL))
	defer cancel()
	jo.mu.Lock()
	waits := jo.mu.asking
	jo.mu.asking = true // for good: this process asks for no other life
	jo.mu.Unlock()
	if waits {
		return errors.New("it is no member at the moment")
	}

	evict := func() (stoppedIn, error) {
		in, err := tellLeader[stoppedIn](ctx, jo, pathStopping, jo.stopping())
		if err == nil {
			jo.stopped.Store(true)
		}
		return in, err
	}
	return stopInOrder(jo.looked, evict, func(path string, q admission) (api.Done, error) { return tellLeader[api.Done](ctx, jo, path, q) })
}

// stopping returns the request of the first step.
func (jo *Joins) stopping() stopping {
	id := jo.ID.Get()
	return stopping{Node: id.Node, Incarnation: id.Incarnation, BootID: jo.BootID, Control: jo.Control}
}

// stopInOrder performs the two steps of a stop. look inspects this machine, and the other functions reach the leader.
func stopInOrder(look func() admission, evict func() (stoppedIn, error), prove func(path string, q admission) (api.Done, error)) error {
	// A node that keeps a mount or a session also stays a member, for as long as its lease runs.
	if q := look(); q.Proof.Clean() == "" {
		return q.left()
	}
	in, err := evict()
	if err != nil {
		return err
	}
	q := look()
	if q.Proof.Clean() == "" {
		return q.left()
	}
	_, err = prove(datedPath(pathStopped, in.Epoch), q)
	return err
}

// HasStopped tells whether Stop has ended this life of the node: no lease counts any more, also
// one that was granted before.
func (jo *Joins) HasStopped() bool { return jo.stopped.Load() }

// left says what is in the way of a proof.
func (q *admission) left() error {
	return fmt.Errorf("this machine still holds: %s", strings.Join(append(q.Proof.Found, q.ProofError), "; "))
}

// tellLeader posts body to whoever leads, again and again until ctx ends or it is refused.
func tellLeader[T any](ctx context.Context, jo *Joins, path string, body any) (out T, err error) {
	for lastLeader := jo.Clock.Now(); ; {
		p, us := jo.Leader()
		switch {
		case us:
			return out, errors.New("there is no other node that could lead")
		case p.API == "" && (jo.LeaseLeft() <= 0 || jo.Clock.Now().Sub(lastLeader) > electionTime):
			return out, errors.New("there is no quorum")
		case p.API != "":
			if out, err = api.Post[T](ctx, jo.Client(p), path, body); err == nil {
				return out, nil
			}
			if !Retryable(err) && api.AsError(err).Code != api.CodeUnreachable {
				return out, err
			}
			lastLeader = jo.Clock.Now()
		}
		if jo.Clock.Sleep(ctx, 10*time.Millisecond) != nil {
			return out, errors.Join(err, ctx.Err())
		}
	}
}

// stoppingHere is the leader's part of the first step.
func (jo *Joins) stoppingHere(r *http.Request) (any, error) {
	q, err := web.Decode[stopping](r)
	if err != nil {
		return nil, err
	}
	if err := web.AsItself(r, q.Node); err != nil {
		return nil, err
	}
	return jo.evictStopped(r.Context(), q)
}

func (jo *Joins) evictStopped(ctx context.Context, q stopping) (stoppedIn, error) {
	jo.Admitting.Lock()
	defer jo.Admitting.Unlock()
	rec, known := jo.Record(q.Node)
	switch {
	case !known || rec.Incarnation != q.Incarnation || rec.BootID != q.BootID:
		return stoppedIn{}, api.Errorf(api.CodeConflict, "", "%s is no member in incarnation %d", q.Node, q.Incarnation)
	case rec.Status == members.Evicted || rec.Status == members.Fenced:
		return stoppedIn{rec.EvictEpoch}, nil // repeated, or somebody else was quicker
	case !rec.Active():
		return stoppedIn{}, api.Errorf(api.CodeConflict, "", "%s is %s", q.Node, rec.Status)
	}
	// A word that was long on its way must not evict a node that was started again.
	now, said := lease.Said[uint64](jo.Table.Leases()[q.Node], Process)
	switch {
	case !said && rec.Lease > 0 && jo.Table.Led() >= jo.Config.Times().TTL/2:
		// The stop was deferred under an earlier leader. A new control process would have renewed
		// the lease here by now.
	case !said:
		return stoppedIn{}, api.Errorf(api.CodeTimeout, "", "%s has not renewed its lease here yet", q.Node)
	case now != q.Control:
		return stoppedIn{}, api.Errorf(api.CodeConflict, "", "%s %s", q.Node, startedAgain)
	}
	ev, err := web.Value[members.Eviction](jo.Lead.EvictStopped(ctx, host.MemberOf(&rec)))
	return stoppedIn{ev.Epoch}, err
}

// stoppedHere is the leader's part of the second step.
func (jo *Joins) stoppedHere(r *http.Request) (any, error) {
	q, err := asked(r)
	if err != nil {
		return nil, err
	}
	return api.Done{APIVersion: api.Version}, jo.fenceStopped(r.Context(), q)
}

func (jo *Joins) fenceStopped(ctx context.Context, q admission) error {
	jo.Admitting.Lock()
	defer jo.Admitting.Unlock()
	rec, known := jo.Record(q.Node)
	switch {
	case !known || rec.Incarnation != q.Incarnation || rec.BootID != q.BootID:
		return api.Errorf(api.CodeConflict, "", "%s is no member in incarnation %d", q.Node, q.Incarnation)
	case rec.Status != members.Evicted && rec.Status != members.Fenced:
		return api.Errorf(api.CodeTimeout, "", "the eviction of %s is not known here yet", q.Node)
	}
	why := q.clean(&rec)
	if why == "" || q.epoch == 0 {
		return api.Errorf(api.CodeRefused, "", "%s did not prove that nothing is left on it: %v", q.Node, q.left())
	}
	if rec.Status == members.Evicted { // else the targets were quicker, or this is repeated
		ev := fencing.Evidence{Method: fencing.Clean, BootID: q.BootID, Output: fencing.StoppedText(why)}
		if err := jo.Lead.FencedIn(ctx, q.Node, rec.EvictEpoch, ev); err != nil {
			return err
		}
	}
	if !rec.Roles.Storage {
		return nil
	}
	// Others need not wait until its leases of volumes have run out, nor for a reset.
	_, err := jo.Fences.WorkerDead(ctx, &rec)
	return err
}
