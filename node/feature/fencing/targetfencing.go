package fencing

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// RefusePendingWrites returns an error if a node cannot be removed because its writes may still be
// in flight to the disk of a target. The volume is suspended for all initiators until those writes
// have completed.
func (fe *Fences) RefusePendingWrites(ctx context.Context, node string) error {
	return fe.refusePendingWrites(ctx, node, func(*storage.Volume) bool { return true })
}

// RefuseUnconfirmedWrites is like RefusePendingWrites, but passes over the volumes that no replica can serve. No node
// can confirm anything for those volumes, and they keep their pending fence for their next primary (SAFETY §3.7).
func (fe *Fences) RefuseUnconfirmedWrites(ctx context.Context, node string) error {
	p := fe.View(ctx)
	return fe.refusePendingWrites(ctx, node, func(v *storage.Volume) bool { return len(p.Assess(v).States().Able) > 0 })
}

func (fe *Fences) refusePendingWrites(ctx context.Context, node string, counts func(*storage.Volume) bool) error {
	if err := fe.Current(ctx); err != nil {
		return err
	}
	var names []string
	next := ""
	fe.Cluster().Read(func(v machines.View) {
		for _, p := range v.Fencing.PendingCuts() {
			x, ok := v.Storage.Volume(p.Volume)
			if !ok || p.Node != node || slices.Contains(names, x.Name) || !counts(&x) {
				continue
			}
			names = append(names, x.Name)
			if primary, _ := v.Members.Get(x.Config.Primary); primary.Status == members.Fenced && primary.Name != node {
				next = "start " + primary.Name + ", or if it is also permanently lost, run " + advice.Run("node replace %s", primary.Name)
			}
		}
	})
	if len(names) == 0 {
		return nil
	}
	return api.Errorf(api.CodeRefused, cmp.Or(next, advice.Run("volume status %s", names[0])),
		"writes from %s may still reach the disk of volume %s; the volume stays suspended and %s cannot be removed "+
			"until the volume's primary confirms that no such writes are pending",
		node, strings.Join(names, ", "), node)
}

// ApplyTargetAck validates a target's acknowledgment of target-level fencing and commits it.
func (fe *Fences) ApplyTargetAck(ctx context.Context, from string, r ipc.Request) (uint64, error) {
	var q ipc.CutAcked
	if err := json.Unmarshal(r.Body, &q); err != nil {
		return 0, api.Errorf(api.CodeUsage, "", "decode the cut.ack request: %v", err)
	}
	c := fencing.CutAck{Victim: q.Victim, Epoch: q.Epoch, By: from}
	if !fe.awaitsTargetAck(&c, q.Volumes) || len(c.Volumes) < len(q.Volumes) {
		// The target sends its acknowledgment only once. Catch up before skipping any of it, so
		// that the decision is not based on stale state.
		if err := fe.Current(ctx); err != nil {
			return 0, err
		}
		if !fe.awaitsTargetAck(&c, q.Volumes) {
			return fe.Cluster().Index(), nil
		}
	}
	res, err := fe.Apply(ctx, c)
	return res.Index, err
}

// awaitsTargetAck reports whether a fence is waiting for the acknowledgment c. It fills in the
// sender's incarnation and the volumes that the sender may acknowledge.
func (fe *Fences) awaitsTargetAck(c *fencing.CutAck, volumes []string) (wanted bool) {
	fe.Cluster().Read(func(v machines.View) {
		for _, o := range v.Fencing.OpenFences() {
			wanted = wanted || o.Node == c.Victim
		}
		for _, p := range v.Fencing.PendingCuts() {
			wanted = wanted || p.Node == c.Victim
		}
		if r, ok := v.Members.Get(c.By); ok {
			c.Incarnation = r.Incarnation
		}
		// Only the current primary may acknowledge for a volume. A former primary may not.
		c.Volumes = slices.DeleteFunc(slices.Clone(volumes), func(id string) bool {
			x, ok := v.Storage.Volume(id)
			return !ok || x.Config.Primary != c.By
		})
	})
	return wanted && len(c.Volumes) > 0
}
