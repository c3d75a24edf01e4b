package placement

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// NodeReplacement decides how the volumes become independent of a node that is permanently lost.
type NodeReplacement struct {
	Input *status.RelocationInput
	Node  string
	// GiveUp lists the losses that the operator has confirmed (see api.NodeReplace).
	GiveUp []string
	// Uses returns the users of the volume with the given UUID.
	Uses func(uuid string) storage.Uses
}

// Detachment is the step that makes one volume independent of the lost node.
type Detachment struct {
	Volume *storage.Volume
	// Delete is set if the operator gives the volume up. Keep is set if it stays down and keeps the node's replica in its
	// record, because the node's data disk may return. Otherwise only that replica is removed.
	Delete, Keep bool

	losses   []dataLoss
	obstacle error
	// unsettled is set if the step may be different in a few seconds, for example after a failover.
	unsettled bool
}

// dataLoss is data that may exist only on the lost node. name is its entry in GiveUp.
type dataLoss struct{ name, what string }

// Plan returns a step for each volume that has a replica on the node, or an error if any of the steps
// is not allowed. The newest volume comes first, because a clone must be deleted before its source.
// mayChange reports whether the error may end within seconds without an operator.
func (r NodeReplacement) Plan() (steps []Detachment, mayChange bool, err error) {
	if err := r.requireFence(); err != nil {
		return nil, r.Input.Leases[r.Node].Left <= 0, err
	}
	volumes := slices.SortedFunc(maps.Values(r.Input.Storage.Volumes), func(a, b *storage.Volume) int {
		return cmp.Or(cmp.Compare(b.Created, a.Created), strings.Compare(a.Name, b.Name))
	})
	var losses []dataLoss
	pins := r.Input.Storage.Pins()
	for _, v := range volumes {
		if slices.Contains(v.Config.Members(), r.Node) {
			d := r.detachment(v, pins)
			steps, losses = append(steps, d), append(losses, d.losses...)
			mayChange, err = mayChange || d.unsettled, cmp.Or(err, d.obstacle)
		}
	}
	for _, v := range LastDeletedReplicas(r.Input.Storage, r.Node) {
		losses = append(losses, dataLoss{v.Config.UUID, "the deleted volume " + v.Name + ", which could no longer be undeleted"})
	}
	if err = cmp.Or(err, r.requireConfirmation(losses)); err != nil {
		return nil, mayChange, err
	}
	return steps, false, nil
}

// Recheck returns the step for one volume of an earlier plan, according to the present view. The caller
// commits it only if the volume is still as in that view. Volume is nil if nothing is left to do.
func (r NodeReplacement) Recheck(uuid string) (Detachment, error) {
	v := r.Input.Storage.Volumes[uuid]
	if v == nil || !slices.Contains(v.Config.Members(), r.Node) {
		return Detachment{}, nil
	}
	d := r.detachment(v, r.Input.Storage.Pins())
	return d, cmp.Or(r.requireFence(), d.obstacle, r.requireConfirmation(d.losses))
}

// requireFence returns an error unless the node can no longer write (SAFETY §11.7).
func (r NodeReplacement) requireFence() error {
	switch rec := r.Input.Members.Members[r.Node]; {
	case rec == nil || mutation.Off(mutation.ReplaceNeedsFence):
	case rec.Active():
		return api.Errorf(api.CodeRefused, advice.Run("node evacuate %s --dry-run", r.Node),
			"replace node %s: it is an active cluster member; power it off first, or evacuate it and make it leave", r.Node)
	case rec.Status == members.Evicted:
		return api.Errorf(api.CodeRefused, storage.NextReset(r.Node), "replace node %s: it has not been fenced yet", r.Node)
	}
	return nil
}

// maxDescribedLosses limits the losses that an error describes. Its hint names all of them.
const maxDescribedLosses = 10

// requireConfirmation returns an error unless the operator has named every loss (SAFETY §11.8).
func (r NodeReplacement) requireConfirmation(losses []dataLoss) error {
	var names, unconfirmed []string
	for _, l := range losses {
		names = append(names, l.name)
		if !slices.Contains(r.GiveUp, l.name) {
			unconfirmed = append(unconfirmed, l.what)
		}
	}
	if len(unconfirmed) == 0 || mutation.Off(mutation.ReplaceConfirmsLosses) {
		return nil
	}
	if len(unconfirmed) > maxDescribedLosses {
		unconfirmed = append(unconfirmed[:maxDescribedLosses], "and more")
	}
	return api.Errorf(api.CodeRefused, advice.Run("node replace %s --give-up %s", r.Node, strings.Join(names, ",")),
		"replace node %s: this data would be lost with the node: %s. Bring the node back online, or confirm the loss",
		r.Node, strings.Join(unconfirmed, "; "))
}

func (r NodeReplacement) detachment(v *storage.Volume, pins storage.Pins) Detachment {
	c, d := &v.Config, Detachment{Volume: v}
	_, undecided := r.Input.Restored[c.UUID]
	served := provenInSync(v, c.Primary, r.Input.Leases)
	mayFailOver := v.State != storage.Ready || v.Reaches() || !status.AllFenced(&r.Input.NodeInput, c)
	if r.shouldKeep(v) {
		d.Keep = true
		if w := r.Input.Storage.Workers[r.Node]; w == nil || w.Incarnation != "" { // no other source could be chosen later
			d.obstacle = api.Errorf(api.CodeRefused, storage.NextReset(r.Node),
				"replace node %s: volume %s depends on the node, which is not confirmed to be off", r.Node, v.Name)
		}
		return d
	}
	if v.State == storage.Ready && !undecided && c.Primary != r.Node && (served || !c.InSync(r.Node)) {
		d.losses, d.unsettled = r.lossesWithReplica(v, pins, served), !served && mayFailOver
		return d
	}
	if action, command := status.LostNodeAdvice(r.Input, v, r.Node); action != "" {
		d.unsettled, d.obstacle = mayFailOver, api.Errorf(api.CodeRefused, command,
			"replace node %s: volume %s still depends on the node; %s, and then repeat this command", r.Node, v.Name, action)
		return d
	}
	what := "volume " + v.Name + ", which would be deleted"
	if len(r.Input.Storage.LUNsOf(c.UUID)) > 0 {
		what += " with its LUNs"
	}
	if v.Store != "" {
		what += ", but its backing store " + v.Store + " stays untouched"
	}
	d.Delete, d.losses, d.obstacle = true, []dataLoss{{v.Name, what}}, r.refuseDeletion(v)
	for _, n := range status.OthersThatMayHaveData(&r.Input.ReplicaInput, v, r.Node) {
		d.losses = append(d.losses, dataLoss{v.Name + "/" + n,
			"the replica of volume " + v.Name + " on " + n + ", which cannot be promoted but may have older data"})
	}
	return d
}

// shouldKeep reports whether no other replica can serve v, and the operator has given up none of its data (SAFETY §11.8).
func (r NodeReplacement) shouldKeep(v *storage.Volume) bool {
	a := r.Input.Assess(v)
	_, continues := a.AfterPowerCut()
	return r.Input.Format >= clusterformat.Recovery && v.State == storage.Ready && !v.Reaches() && !v.OnSharedStore() && !continues &&
		a.MayHaveData(r.Node) && (v.Unproven() || !slices.ContainsFunc(a.States().Able, func(n string) bool { return n != r.Node })) &&
		!slices.Contains(r.GiveUp, v.Name) && !slices.Contains(r.GiveUp, v.Name+"/"+r.Node)
}

// lossesWithReplica returns the data of v that may exist only in the replica on the lost node.
func (r NodeReplacement) lossesWithReplica(v *storage.Volume, pins storage.Pins, served bool) (out []dataLoss) {
	// A user has ordered the removal, so only the gate's doubts about the volume's data apply.
	doubt := ""
	if w := status.ErasureGate(&r.Input.ErasureInput).Doubt(erasure.Replica(erasure.Requested, v, r.Node, "", "")); w != nil {
		doubt, _, _ = strings.Cut(w.Cause, ";")
	} else if !served {
		doubt = "no other replica serves the volume"
	} else if status.HasLastSourceData(&r.Input.ReplicaInput, v, r.Node) {
		doubt = "no other replica has finished copying the source of the clone, which is not available"
	}
	if doubt != "" && v.Made(r.Node) {
		out = append(out, dataLoss{v.Name + "/" + r.Node, "its replica of volume " + v.Name + " (" + doubt + ")"})
	}
	for _, s := range snapshotsOnlyOn(v, pins, r.Node, othersInSync(v, r.Node)...) {
		out = append(out, dataLoss{v.Name + "@" + s.Name, "snapshot " + v.Name + "@" + s.Name})
	}
	return out
}

// refuseDeletion returns an error if a volume that is lost with the node cannot be deleted. Its LUNs, and
// the clones that are lost too, are deleted with it.
func (r NodeReplacement) refuseDeletion(v *storage.Volume) error {
	const refusal = "replace node %s: volume %s is lost with the node, but cannot be deleted, because %s"
	if s := v.HeldSnapshot(); s != nil {
		return api.Errorf(api.CodeRefused, advice.Run("snapshot release %s %s", v.Name, s.Name), refusal, r.Node, v.Name,
			"an administrator holds snapshot "+s.Name)
	}
	obstacles := r.Uses(v.Config.UUID).Without(func(u storage.Use) bool {
		if u.Kind == storage.UsedByClone {
			clone := r.Input.Storage.VolumeByName(u.Name)
			return clone == nil || slices.Equal(clone.Config.Members(), []string{r.Node}) && !r.shouldKeep(clone)
		}
		return u.Kind == storage.UsedByLUN
	}).Obstacles(storage.OpDelete)
	if len(obstacles) > 0 {
		return api.Errorf(api.CodeRefused, strings.TrimPrefix(obstacles[0].Next, "run "), refusal, r.Node, v.Name, obstacles[0].Why)
	}
	return nil
}

// LastDeletedReplicas returns the deleted volumes that could no longer be undeleted without a node
// (SAFETY §11.6).
func LastDeletedReplicas(st *storage.State, node string) []storage.Volume {
	return slices.DeleteFunc(st.ListDeleted(), func(v storage.Volume) bool {
		return !slices.Equal(v.Config.ISR, []string{node}) || v.Kept.Left != "" || v.Reaches() || v.IsView() ||
			st.CheckOriginKept(&v) != nil
	})
}
