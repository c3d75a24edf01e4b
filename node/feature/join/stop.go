package join

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// A node that is shut down cleanly releases what it held, so it does not have to be reset. After
// its workers have exited, two steps follow:
//
//	1. The leader evicts the node. From then on this incarnation gets no lease, and the
//	   targets refuse its initiator.
//	2. The node inspects its kernel. If nothing is left there, that completes the fence, as
//	   it would when the node returns.
//
// Lost or delayed messages are safe. The first step alone leaves an open fence, and the second step
// applies only to that one eviction.

// These are the paths of the two steps. They are not for users.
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

// reasonRestarted marks the refusal to stop a node that has a newer control process.
const reasonRestarted api.Reason = "restarted"

// startedAgain ends the message of that refusal and must not change. A node with an older release
// sends no reason, and drops the reason when it forwards the refusal.
const startedAgain = "was started again"

// isObsolete reports whether the leader will never accept the stop that it refused with err. Only
// the conflict with a newer control process is temporary, because it ends when the node is evicted.
func isObsolete(err *api.Error) bool {
	restarted := err.Reason == reasonRestarted || err.Reason == "" && strings.HasSuffix(err.Message, startedAgain)
	return err.Code == api.CodeConflict && !restarted
}

// ProcessReport is the key under which a node reports which control process renews its lease.
const ProcessReport = "process"

// stopping is the request of a control process that has stopped its workers and is about to exit.
type stopping struct {
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"`
	BootID      string `json:"boot_id"`
	Control     uint64 `json:"control"` // incarnation of the control process
}

type stopReply struct {
	Epoch uint64 `json:"epoch"` // of the eviction
}

// Stop lets the other nodes take over this node's resources immediately. The workers must have
// exited and must not be restarted. If Stop fails, the other nodes wait for a fence, as they do for
// any lost node. With endsQuorum, a leader records its own stop, because no other leader will follow.
func (jo *Joins) Stop(ctx context.Context, endsQuorum bool) error {
	ctx, cancel := context.WithTimeout(ctx, max(stopTime, jo.Config.Times().TTL))
	defer cancel()
	jo.mu.Lock()
	waits := jo.mu.asking
	jo.mu.asking = true // never reset: this process must not request readmission
	jo.mu.Unlock()
	if waits {
		return errors.New("this node is not an active cluster member")
	}

	evict := func() (in stopReply, err error) {
		err = jo.withLeader(ctx, endsQuorum, func(p localnode.Peer, us bool) (err error) {
			if us {
				in, err = jo.evictStopped(ctx, jo.stopping())
			} else {
				in, err = api.Call(ctx, jo.Client(p), routeStopping, jo.stopping())
			}
			return err
		})
		if err == nil {
			jo.stopped.Store(true)
		}
		return in, err
	}
	return stopCleanly(jo.inspectSelf, evict, func(q admissionRequest) (done api.Done, err error) {
		return done, jo.withLeader(ctx, endsQuorum, func(p localnode.Peer, us bool) (err error) {
			if us {
				return jo.fenceStopped(ctx, q.Body)
			}
			_, err = api.Call(ctx, jo.Client(p), routeStopped, q)
			return err
		})
	})
}

// stopping returns the request of the first step.
func (jo *Joins) stopping() stopping {
	id := jo.Identity.Get()
	return stopping{Node: id.Node, Incarnation: id.Incarnation, BootID: jo.Boot,
		Control: jo.member.ControlIncarnation()}
}

// stopCleanly performs the two steps of a stop. look inspects this machine, and the other functions
// reach the leader.
func stopCleanly(look func() admission, evict func() (stopReply, error),
	prove func(q admissionRequest) (api.Done, error)) error {
	// A node that still has a mount or a session stays a member until its lease expires.
	if q := look(); q.Proof.Clean() == "" {
		return q.heldResourcesError()
	}
	in, err := evict()
	if err != nil {
		return err
	}
	q := look()
	if q.Proof.Clean() == "" {
		return q.heldResourcesError()
	}
	q.epoch = in.Epoch
	_, err = prove(admissionRequest{Epoch: in.Epoch, Body: q})
	return err
}

// HasStopped reports whether Stop has ended this incarnation of the node. No lease is valid after
// that, even one that was granted earlier.
func (jo *Joins) HasStopped() bool { return jo.stopped.Load() }

// heldResourcesError returns an error that lists what prevents a clean proof.
func (q *admission) heldResourcesError() error {
	return fmt.Errorf("this node is still using cluster resources: %s", strings.Join(append(q.Proof.Found, q.ProofError), "; "))
}

// withLeader calls send with the current leader. It retries until the request succeeds or is refused, no node
// leads, or ctx is done. This node counts as a leader only if orSelf is set.
func (jo *Joins) withLeader(ctx context.Context, orSelf bool, send func(p localnode.Peer, us bool) error) (err error) {
	for lastLeader := jo.Clock.Now(); ; {
		switch p, us := jo.Leader(); {
		case us && !orSelf:
			return errors.New("no other node can take over as the leader")
		case us || p.API != "":
			if err = send(p, us); err == nil || !Retryable(err) && api.AsError(err).Code != api.CodeUnreachable {
				return err
			}
			lastLeader = jo.Clock.Now()
		case jo.LeaseLeft() <= 0 || jo.Clock.Now().Sub(lastLeader) > electionTime:
			return errors.New("the cluster has no quorum")
		}
		if jo.Clock.Sleep(ctx, 10*time.Millisecond) != nil {
			return errors.Join(err, ctx.Err())
		}
	}
}

var routeStopping = httpapi.NodeRoute[stopping, stopReply]("POST", pathStopping, api.ForItself)

// handleStopping handles the first step on the leader.
func (jo *Joins) handleStopping(ctx context.Context, _ api.Principal, q stopping) (stopReply, error) {
	if err := httpapi.AsItself(ctx, q.Node); err != nil {
		return stopReply{}, err
	}
	return jo.evictStopped(ctx, q)
}

func (jo *Joins) evictStopped(ctx context.Context, q stopping) (stopReply, error) {
	jo.admitting.Lock()
	defer jo.admitting.Unlock()
	rec, known := jo.Record(q.Node)
	switch {
	case !known || rec.Incarnation != q.Incarnation || rec.BootID != q.BootID:
		return stopReply{}, api.Errorf(api.CodeConflict, "", "%s is not a cluster member in incarnation %d", q.Node,
			q.Incarnation)
	case rec.Status == members.Evicted || rec.Status == members.Fenced:
		return stopReply{rec.EvictEpoch}, nil // a retry, or it was already evicted
	case !rec.Active():
		return stopReply{}, api.Errorf(api.CodeConflict, "", "%s is %s", q.Node, rec.Status)
	}
	// A delayed request must not evict a node that has been restarted since.
	now, said := lease.FeatureReport[uint64](jo.Table.Leases()[q.Node], ProcessReport)
	switch {
	case !said && rec.Lease > 0 && jo.Table.TimeAsLeader() >= jo.Config.Times().TTL/2:
		// The stop was deferred under an earlier leader. A new control process would have renewed
		// the lease here by now.
	case !said:
		return stopReply{}, api.Errorf(api.CodeTimeout, "", "%s has not renewed its lease with this leader yet", q.Node)
	case now != q.Control:
		return stopReply{}, api.Errorf(api.CodeConflict, "", "%s %s", q.Node, startedAgain).WithReason(reasonRestarted)
	}
	ev, err := httpapi.Value[members.Eviction](jo.Lead.EvictStopped(ctx, localnode.MemberOf(&rec)))
	return stopReply{ev.Epoch}, err
}

var routeStopped = httpapi.NodeRoute[admissionRequest, api.Done]("POST", pathStopped, api.ForItself)

// handleStopped handles the second step on the leader.
func (jo *Joins) handleStopped(ctx context.Context, _ api.Principal, req admissionRequest) (api.Done, error) {
	q, err := req.ofCaller(ctx)
	if err != nil {
		return api.Done{}, err
	}
	return api.Done{APIVersion: api.Version}, jo.fenceStopped(ctx, q)
}

func (jo *Joins) fenceStopped(ctx context.Context, q admission) error {
	jo.admitting.Lock()
	defer jo.admitting.Unlock()
	rec, known := jo.Record(q.Node)
	switch {
	case !known || rec.Incarnation != q.Incarnation || rec.BootID != q.BootID:
		return api.Errorf(api.CodeConflict, "", "%s is not a cluster member in incarnation %d", q.Node, q.Incarnation)
	case rec.Status != members.Evicted && rec.Status != members.Fenced:
		return api.Errorf(api.CodeTimeout, "", "the leader has not recorded the eviction of %s yet", q.Node)
	}
	why := q.clean(&rec)
	if why == "" || q.epoch == 0 {
		return api.Errorf(api.CodeRefused, "", "%s did not confirm that it has released all cluster resources: %v",
			q.Node, q.heldResourcesError())
	}
	if rec.Status == members.Evicted { // otherwise this is a retry, or the targets fenced it first
		ev := fencing.Evidence{Method: fencing.Clean, BootID: q.BootID, Output: fencing.StoppedText(why)}
		if err := jo.Lead.FencedIn(ctx, q.Node, rec.EvictEpoch, ev); err != nil {
			return err
		}
	}
	if !rec.Roles.Storage {
		return nil
	}
	// Record the worker as dead, so that other nodes need not wait for its volume leases to expire
	// or for a reset.
	_, err := jo.fences.WorkerDead(ctx, &rec)
	return err
}
