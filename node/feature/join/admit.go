package join

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// admission is a node's request to be admitted as a member, for the first time or after an
// eviction.
type admission struct {
	Node   string `json:"node"`
	BootID string `json:"boot_id"`
	Format uint32 `json:"format"`
	// Incarnation is the node incarnation that makes the request and to which Proof applies.
	Incarnation uint64            `json:"incarnation"`
	Proof       kernelstate.Proof `json:"proof"`
	// ProofError explains why there is no proof.
	ProofError string `json:"proof_error,omitempty"`

	epoch  uint64       // cluster epoch of the proof; see admissionRequest
	caller pki.Identity // from the certificate; zero for the leader's own request
}

// clean returns a description of what the request proves about the kernel of rec, or "" if it
// proves nothing. A delayed request proves nothing about a later incarnation, in which the host may
// have written again. A proof for a higher incarnation than that of rec comes from a history that a
// rollback discarded.
func (q *admission) clean(rec *members.Record) string {
	if q.ProofError == "" && q.Incarnation < rec.Incarnation {
		q.ProofError = fmt.Sprintf("the node checked its kernel state in incarnation %d, "+
			"but was evicted in incarnation %d", q.Incarnation, rec.Incarnation)
	}
	if q.ProofError == "" {
		q.ProofError = predates(q.epoch, rec)
	}
	if q.ProofError != "" {
		return ""
	}
	return q.Proof.Clean()
}

type admitted struct {
	Incarnation uint64 `json:"incarnation"`
	Index       uint64 `json:"index"`
}

// plannedCheck is the entry of Proof.Checked that stands for "no unplanned stop". It lets the fence
// history distinguish a node that was stopped cleanly from one that flaps.
const plannedCheck = "unplanned stop"

// admissionRequest is an admission with the epoch of its proof. The epoch is not a field of the
// body, because older leaders reject unknown fields.
type admissionRequest struct {
	Epoch uint64 `query:"epoch"`
	Body  admission
}

// ofCaller returns the admission, or an error if the caller is not the node that it names.
func (req admissionRequest) ofCaller(ctx context.Context) (admission, error) {
	q := req.Body
	q.epoch, q.caller = req.Epoch, httpapi.CallerOf(ctx).ID
	return q, httpapi.AsItself(ctx, q.Node)
}

var routeAdmit = httpapi.NodeRoute[admissionRequest, admitted]("POST", PathAdmit, api.ForApplicants)

// handleAdmit handles an admission request on the leader. If the node has rebooted or has proved that its
// kernel is clean, that confirms its own fence, because the evicted incarnation is gone.
func (jo *Joins) handleAdmit(ctx context.Context, _ api.Principal, req admissionRequest) (admitted, error) {
	q, err := req.ofCaller(ctx)
	if err != nil {
		return admitted{}, err
	}
	return jo.admitNode(ctx, q)
}

// admitNode admits a node. The leader is admitted in the same way, because after a power failure of
// all nodes a leader is elected before any node has been readmitted.
func (jo *Joins) admitNode(ctx context.Context, q admission) (admitted, error) {
	jo.admitting.Lock() // the steps of two requests from one node must not interleave
	defer jo.admitting.Unlock()
	rec, known := jo.Record(q.Node)
	if !known {
		return admitted{}, api.Errorf(api.CodeNotFound, "clusteradm join HOST:PORT",
			"%s is not a cluster member: it was removed or has never joined", q.Node)
	}
	if jo.Standing.MustEvict(q.Node) {
		return admitted{}, api.Errorf(api.CodeTimeout, "", "the eviction of %s is still being recorded", q.Node)
	}
	if rec.Active() && rec.BootID == q.BootID && q.Incarnation <= rec.Incarnation {
		if err := jo.refuseOldMember(ctx, &rec, q.Format); err != nil {
			return admitted{}, err
		}
		return admitted{rec.Incarnation, jo.Cluster().Index()}, nil // the node only needs its incarnation
	}
	why := q.clean(&rec)
	if rec.BootID != q.BootID {
		why = fencing.GoneText(rec.BootID, q.BootID)
	}

	//  1. Check that the request does not come from a clone of the admitted machine.
	if err := jo.refuseSecondMachine(ctx, &rec, &q); err != nil {
		if api.AsError(err).Code != api.CodeTimeout {
			jo.adm.markRefused(q.Node, q.BootID)
		}
		return admitted{}, err
	}

	//  2. Record the fence evidence before any delay, because other nodes are waiting for the
	//     fence.
	if rec.Active() {
		reason := "the node has rebooted: boot ID " + q.BootID
		if rec.BootID == q.BootID {
			reason = "the node was evicted and readmitted in a cluster history that a restore or forced quorum has discarded"
		}
		if _, err := jo.Lead.Evict(ctx, localnode.MemberOf(&rec), reason); err != nil {
			return admitted{}, err
		}
		if rec, known = jo.Record(q.Node); !known {
			return admitted{}, api.Errorf(api.CodeNotFound, "", "%s was removed from the cluster in the meantime", q.Node)
		}
	}
	if err := jo.completeFenceOnReturn(ctx, &rec, &q, why); err != nil {
		return admitted{}, err
	}
	if rec.Status == members.Fenced && why == "" && !mutation.Off(mutation.AdmitByKernel) {
		return admitted{}, jo.refuseUnclean(&q)
	}

	//  3. A node that may return still has to wait if it is too old, is stalled, flaps or is being held out.
	if err := jo.refuseOldMember(ctx, &rec, q.Format); err != nil {
		return admitted{}, err
	}
	if jo.Lead.StillStalled(q.Node, q.BootID) {
		return admitted{}, api.Errorf(api.CodeRefused, "check the disk that holds data_dir, and that the leader reaches the node's Raft port",
			"%s does not apply the Raft log, and may rejoin once it does", q.Node)
	}
	if err := jo.refuseFlapping(&rec, why); err != nil {
		return admitted{}, err
	}
	if err := jo.fences.RefuseHeld(q.Node); err != nil {
		return admitted{}, err
	}

	admit := members.Admit{Now: jo.Clock.Wall(), Node: q.Node, From: rec.Incarnation, BootID: q.BootID,
		Format: q.Format, Clean: why}
	err := jo.reconcile(ctx, &rec, &q, &admit)
	if err != nil {
		return admitted{}, err
	}
	if admit.Secret, err = jo.accounts.NextSecret(ctx, q.Node, admit.Next()); err != nil {
		return admitted{}, err
	}
	res, err := jo.Apply(ctx, admit)
	nr, err := httpapi.Value[members.Record](res, err)
	if err != nil {
		return admitted{}, err
	}
	jo.adm.forgetClones(q.Node)
	jo.Log.Info("node admitted to the cluster", zap.String("peer", q.Node), zap.Uint64("incarnation", nr.Incarnation))
	jo.Event("node.admitted", fmt.Sprintf("node %s was admitted to the cluster as incarnation %d", q.Node,
		nr.Incarnation), map[string]any{"node": q.Node, "incarnation": nr.Incarnation})
	return admitted{nr.Incarnation, res.Index}, nil
}

// refuseSecondMachine refuses a kernel other than the admitted one while the admitted one may still
// be running. It also refuses a kernel that was already counted as gone. In both cases there are
// two machines, and one is a clone of the other (SAFETY §3).
func (jo *Joins) refuseSecondMachine(ctx context.Context, rec *members.Record, q *admission) error {
	var history []fencing.Record
	jo.Cluster().Read(func(v machines.View) { history, _ = v.Fencing.History(0, 0) })
	if fencing.CountedGone(history, q.Node, q.BootID) && !mutation.Off(mutation.GoneStaysGone) {
		return api.Errorf(api.CodeRefused, "reboot the node, and make sure that no clone of its disk is running elsewhere",
			"this boot of %s (boot ID %s) was declared dead when another machine or boot used the same node name, "+
				"so its state is stale", q.Node, q.BootID)
	}
	if rec.BootID == q.BootID {
		return nil
	}
	t := jo.Config.Times()
	newcomer := jo.adm.noteRequest(q.Node, q.BootID, "", jo.Clock.Now())
	admitted, isClone := jo.adm.runsConcurrently(q.Node, rec.BootID, q.BootID, t.TTL/2) // the leader may read requests late
	at := cmp.Or(admitted.api, rec.Addresses.API)
	if mutation.Off(mutation.RebootProvesLate) {
		return nil
	}
	if jo.Table.Ended(localnode.MemberOf(rec), admitted.last) {
		return jo.refuseClone(rec, q.BootID, newcomer, isClone, at)
	}
	if isClone {
		jo.recordClone(ctx, rec, q.BootID)
	}
	if admitted.last <= newcomer.first.Add(t.Renew) {
		return api.Errorf(api.CodeTimeout, "", "%s cannot rejoin until its previous lease has expired", q.Node)
	}
	return api.Errorf(api.CodeExists, powerOffCloneHint,
		"another machine is running as node %s at %s and renews its lease; this machine has a clone of its data", q.Node, at)
}

// completeFenceOnReturn completes the fence of an evicted node that has returned, if the node has
// rebooted or proved that it is clean.
func (jo *Joins) completeFenceOnReturn(ctx context.Context, rec *members.Record, q *admission, why string) error {
	if rec.Status != members.Evicted || mutation.Off(mutation.AdmitNeedsFenced) {
		return nil
	}
	ev := fencing.Evidence{Method: fencing.Rejoin, BootID: q.BootID, Output: why}
	if rec.BootID == q.BootID {
		if why == "" {
			return jo.refuseUnclean(q)
		}
		ev.Method = fencing.Clean
	}
	return jo.Lead.Fenced(ctx, q.Node, ev)
}

// refuseFlapping returns an error while a node is held out for flapping (SAFETY §3).
func (jo *Joins) refuseFlapping(rec *members.Record, why string) error {
	var left time.Duration
	if !planned(why) {
		left = jo.heldOut(rec.Name)
	}
	if left == 0 {
		jo.adm.holdUntil(rec.Name, 0)
		return nil
	}
	jo.adm.holdUntil(rec.Name, jo.Clock.Now().Add(left))
	return api.Errorf(api.CodeRefused, "clusteradm fence history",
		"%s was evicted too often and must wait another %v to rejoin, because every eviction forces the other nodes "+
			"to recover", rec.Name, left.Round(time.Second))
}

// heldOut returns how long a flapping node still has to wait.
func (jo *Joins) heldOut(node string) time.Duration {
	var h []fencing.Record
	jo.Cluster().Read(func(v machines.View) { h, _ = v.Fencing.History(0, 0) })
	return holdOut(h, node, jo.Clock.Wall(), jo.Config.Fence.HoldOut.D())
}

// A node that is evicted up to flapFree times within flapWindow is readmitted immediately. After
// the next eviction it waits for fence.hold_out, and the wait doubles with each further eviction.
const (
	flapFree   = 2
	flapWindow = 10 * time.Minute
	flapMax    = 10 * time.Minute
)

// planned reports whether the reason for an admission shows a planned absence: the node was
// rebooted, or clusterd was stopped.
func planned(why string) bool {
	return fencing.BootedAnew(why) || strings.Contains(why, plannedCheck)
}

// holdOut computes the remaining wait of a node from the fence history. The argument first is the
// shortest wait, and 0 disables waiting. holdOut is a pure function. Wall-clock time decides only
// when a node is admitted, never whether a node is dead.
func holdOut(history []fencing.Record, node string, now time.Time, first time.Duration) time.Duration {
	var flaps, away []time.Time // away has the evictions since the last admission
	for _, r := range history {
		switch {
		case r.Node != node || now.Sub(r.At) >= flapWindow:
		case r.Event == fencing.EventEvicted:
			away = append(away, r.At)
		case r.Event == fencing.EventAdmit:
			if !planned(r.Text) {
				flaps = append(flaps, away...)
			}
			away = nil
		}
	}
	flaps = append(flaps, away...)
	if len(flaps) <= flapFree || first == 0 {
		return 0
	}
	wait := retry.Delay(first, flapMax, len(flaps)-flapFree-1)
	return max(0, flaps[len(flaps)-1].Add(wait).Sub(now))
}
