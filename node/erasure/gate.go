// Package erasure is the gate through which the cluster erases replicas, snapshots, volumes and backups
// (SAFETY §11). The key of an encrypted replica is erased only with that replica.
//
// Only this package creates the Raft commands that erase data, which test/layers enforces. The leader
// describes an erasure as an Order and passes it to Perform. A storage worker calls Outdated before it
// carries out a committed order. The package uses no clock, files or sockets.
package erasure

import (
	"context"
	"errors"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Gate holds the circumstances that withhold automatic erasures. The zero value withholds nothing.
type Gate struct {
	// Incomplete is set while the leader lacks the reports of a majority of the members.
	Incomplete bool
	// ClocksDisagree is set while the clocks of the members differ.
	ClocksDisagree bool
	// Differ reports whether a comparison has found that the replicas of a volume differ. It may be nil.
	Differ func(*storage.Volume) bool
	// KeepsBlocks reports whether a replica of a volume holds the other version of disputed blocks. It may be nil.
	KeepsBlocks func(*storage.Volume) bool
	// Unverified reports whether a volume has blocks that were accepted after a crash. It may be nil.
	Unverified func(*storage.Volume) bool
	// Pause is set from a restore or a forced quorum until an administrator resumes erasure.
	Pause *Pause
}

// Withheld is the error for an order that must wait.
type Withheld struct {
	Cause string
	// Next is the command that leads to the end of the wait.
	Next string
}

// Error returns the cause and the next command.
func (w *Withheld) Error() string { return w.Cause + "; run " + w.Next }

// IsWithheld reports whether err means that the gate has withheld an order.
func IsWithheld(err error) bool { return errors.As(err, new(*Withheld)) }

// Dispute returns an error if it is not known which replica of v has the correct data. Such a volume
// must not get another replica either, because the copy would outvote the correct one.
func (g Gate) Dispute(v *storage.Volume) *Withheld {
	if g.Differ == nil || !g.Differ(v) {
		return nil
	}
	const cause = "the replicas differ, and it is not known which one is correct"
	if len(v.Config.ISR) == 1 && len(v.Config.Others) > 0 { // a comparison needs two replicas
		node := v.Config.Others[0].Node
		return &Withheld{cause + "; bring " + node + " back to compare them, or give up its replica",
			advice.Run("volume replica remove %s %s", v.Name, node)}
	}
	return &Withheld{cause, advice.Run("volume recover %s --from NODE", v.Name)}
}

// Check returns why an order must wait, or nil if it may proceed.
func (g Gate) Check(o Order) *Withheld {
	if o.basis != Automatic {
		return nil
	}
	if g.Pause != nil && !g.Pause.approves(o) {
		return &Withheld{"automatic erasure is paused after " + g.Pause.Cause(), ResumeCommand}
	}
	switch doubt := g.Doubt(o); {
	case doubt != nil:
		return doubt
	case g.ClocksDisagree && !o.redundant:
		return &Withheld{"the clocks of the nodes disagree", "clusteradm status"}
	case g.Incomplete:
		return &Withheld{"too few nodes have reported to the leader", "clusteradm status"}
	}
	return nil
}

// Doubt returns why an order may erase the only correct version of some data, or nil.
func (g Gate) Doubt(o Order) *Withheld {
	switch dispute := g.Dispute(o.volume); {
	case dispute != nil:
		return dispute
	case g.KeepsBlocks != nil && g.KeepsBlocks(o.volume):
		return &Withheld{"a replica keeps the other version of some blocks", "clusteradm status"}
	case o.outdated && g.Unverified != nil && g.Unverified(o.volume):
		return &Withheld{"the replica on " + o.node + " may have the intact version of blocks that could not be verified after a crash; " +
			"bring that node back, or accept the blocks", advice.Run("volume verify %s --accept current", o.volume.Name)}
	case o.volume.State == storage.Ready && o.volume.Unproven():
		return &Withheld{"the newest replica has not been determined yet", advice.Run("volume status %s", o.volume.Name)}
	}
	return nil
}

// Cluster commits commands and publishes events. localnode.Host implements it.
type Cluster interface {
	Apply(ctx context.Context, c fsm.Command) (fsm.Result, error)
	Event(kind, text string, data map[string]any)
}

// Perform commits an order and publishes its event, or returns *Withheld. It calls gate only for an
// automatic order, so no other order depends on the state of the cluster.
func Perform(ctx context.Context, c Cluster, gate func() Gate, o Order) (fsm.Result, error) {
	if o.basis == Automatic {
		if w := gate().Check(o); w != nil {
			return fsm.Result{}, w
		}
	}
	res, err := c.Apply(ctx, o.command)
	if err == nil {
		Announce(c, o)
	}
	return res, err
}

// Waiting returns the API form of an order that the gate withholds, and reports whether it does.
func (g Gate) Waiting(o Order) (api.Erasure, bool) {
	w := g.Check(o)
	if w == nil {
		return api.Erasure{}, false
	}
	return api.Erasure{Kind: o.kind, Volume: o.volume.Name, UUID: o.volume.Config.UUID, Node: o.node, Snapshot: o.snapshot,
		Repository: o.repository, Backup: o.backup, Reason: o.reason, Cause: w.Cause, Next: w.Next}, true
}

// Outdated reports whether an order to erase a replica is older than that replica. ordered is the
// volume's epoch in the order, and stored is the last epoch in which the replica's own metadata lists
// it as a member. A forced quorum can bring back an order that was carried out long ago.
func Outdated(ordered, stored uint64) bool { return stored > ordered }
