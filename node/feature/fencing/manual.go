package fencing

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/fence/manual"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

func (fe *Fences) ack(ctx context.Context, _ api.Principal, q api.FenceAck) (api.Done, error) {
	if q.Confirm != "absolutely" && q.Confirm != q.Node {
		return api.Done{}, api.Errorf(api.CodeRefused, advice.Run("fence_manual %s", q.Node),
			"confirm with the word absolutely or the node's name: if the node is still running, "+
				"it will corrupt the data that the other nodes recover")
	}
	if q.Operator == "" {
		return api.Done{}, api.Errorf(api.CodeUsage, "",
			"the request has no operator: a name is required to record who confirmed the action")
	}
	if q.Reason == "" {
		q.Reason = "reset manually"
	}
	var opens []fencing.Open
	fe.Cluster().Read(func(v machines.View) { opens = v.Fencing.OpenFences() })
	open, err := manual.Find(opens, q.Node)
	if err != nil {
		if d, taken, werr := fe.confirmFencedNode(ctx, q); taken {
			return d, werr
		}
		if rec, _ := fe.Record(q.Node); rec.Status == members.Fenced {
			return api.Done{}, &fsm.Error{Kind: fsm.KindNoOpenFence, Op: "fence_manual", Object: q.Node,
				Why:  "the node has no open fence, because it is already fenced; it rejoins after a reboot",
				Next: "run clusteradm fence history"}
		}
		return api.Done{}, err
	}
	if q.Epoch != 0 && q.Epoch != open.Epoch {
		return api.Done{}, api.Errorf(api.CodeRefused, advice.Run("fence_manual %s", q.Node),
			"%s rejoined and was lost again in the meantime, so this confirmation is out of date", q.Node)
	}
	rec, err := manual.Record(open, q.Operator, q.Reason, fe.Clock.Wall())
	if err != nil {
		return api.Done{}, err
	}
	fe.Cluster().Read(func(v machines.View) { rec.Evidence.Pending = drive.Pending(v, open.Node) })
	res, err := fe.Apply(ctx, rec)
	return httpapi.Done(res, err,
		fmt.Sprintf("node %s (incarnation %d, epoch %d) is now considered fenced, as confirmed by %s", q.Node,
			open.Incarnation, open.Epoch, q.Operator))
}

// confirmFencedNode accepts a manual confirmation for a node whose fence is already complete, if
// the confirmation adds information. Target-level fencing proves that the node can no longer reach
// storage, but not that its processes are dead (SAFETY §1.15). That stronger guarantee is needed to
// continue a volume on a replica that may be missing writes, and to free a service that the node
// could not stop. It also releases the node's additional initiator names. taken is false if nothing
// is waiting for the confirmation.
func (fe *Fences) confirmFencedNode(ctx context.Context, q api.FenceAck) (d api.Done, taken bool, err error) {
	var rec members.Record
	var said storage.Worker
	var known bool
	fe.Cluster().Read(func(v machines.View) {
		rec, _ = v.Members.Get(q.Node)
		said, known = v.Storage.Worker(q.Node)
	})
	owned := fe.owned(&rec)
	waited := rec.Roles.Storage && (!known || said.Incarnation != "")
	revoked := len(rec.RevokedInitiators) > 0 && !rec.InitiatorsReleased
	if rec.Status != members.Fenced || !waited && len(owned) == 0 && !revoked {
		return api.Done{}, false, nil
	}
	if q.Epoch != 0 && q.Epoch != rec.EvictEpoch {
		return api.Done{}, true, api.Errorf(api.CodeRefused, advice.Run("fence_manual %s", q.Node),
			"%s rejoined and was lost again in the meantime, so this confirmation is out of date", q.Node)
	}
	var res fsm.Result
	for _, s := range owned {
		if res, err = fe.Apply(ctx,
			service.Release{Name: s.Name, Seq: s.Seq, By: q.Operator, Reason: q.Reason}); err != nil || res.Err != nil {
			return api.Done{}, true, errors.Join(err, res.Err)
		}
	}
	if revoked {
		if res, err = fe.Apply(ctx, members.ReleaseInitiators{Node: q.Node, Epoch: rec.EvictEpoch}); err != nil || res.Err != nil {
			return api.Done{}, true, errors.Join(err, res.Err)
		}
	}
	if waited {
		res, err = fe.WorkerDead(ctx, &rec)
	}
	if err == nil {
		text := fmt.Sprintf("node %s was reset, as confirmed by %s: %s", q.Node, q.Operator, q.Reason)
		fe.Log.Warn(text, zap.String("victim", q.Node), zap.Uint64("incarnation", rec.Incarnation))
		fe.Event("node.fenced", text, map[string]any{"node": q.Node, "epoch": rec.EvictEpoch, "operator": q.Operator})
	}
	d, err = httpapi.Done(res, err,
		fmt.Sprintf("node %s (incarnation %d) was already fenced and is now also considered reset, as confirmed by %s",
			q.Node, rec.Incarnation, q.Operator))
	return d, true, err
}

// WorkerDead records that the evicted incarnation of a node has no live storage worker.
func (fe *Fences) WorkerDead(ctx context.Context, rec *members.Record) (fsm.Result, error) {
	return fe.Apply(ctx,
		storage.WorkerSet{Node: rec.Name, Incarnation: rec.Incarnation, Control: storage.ControlOfResetNode, Seq: 1})
}

// owned returns the services that the fenced incarnation of a node may still be running.
func (fe *Fences) owned(rec *members.Record) (out []*service.Service) {
	fe.Cluster().Read(func(v machines.View) {
		for _, s := range v.Services.State().List() {
			if o := s.Owner; o != nil && o.Node == rec.Name && o.Incarnation == rec.Incarnation {
				out = append(out, s)
			}
		}
	})
	return out
}
