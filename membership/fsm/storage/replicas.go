package storage

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// This file has the commands that change a volume's replicas. The members of a volume change its
// configuration with VolumeCAS, while administrators and the leader use the commands below. Every
// command that changes Config also increments the epoch, so the primary notices the change and
// continues with the new configuration (SAFETY §1.8).

// VolumePrefer sets the in-sync member that should be the primary (Config.Preferred). The current
// primary then hands the volume over to it. An empty Node clears the preference. With Stay, the
// preference persists after the handover, so the volume returns to Node after a failover. If the
// volume belongs to a Group, the other volumes get the same preference unless they have Stay. Value:
// Volume.
type VolumePrefer struct {
	UUID string `json:"uuid"`
	Node string `json:"node"`
	Stay bool   `json:"stay,omitempty"`
	// Withdraws, if it is set, makes the command do nothing unless the volume prefers this node without Stay.
	// Since clusterformat.Withdrawals.
	Withdraws string `json:"withdraws,omitempty"`
}

// Withdrawing returns the command with the condition that it replaces only the request for node, and not a
// request or pin that was committed after the caller has read the state. Older cluster formats cannot express the
// condition, so the command stays unconditional in them.
func (c VolumePrefer) Withdrawing(node string, format uint32) VolumePrefer {
	if format >= clusterformat.Withdrawals {
		c.Withdraws = node
	}
	return c
}

// VolumeResize requests that the volume grow to Size bytes (Config.Want). The primary commits the
// new size once every in-sync replica has grown (SAFETY §4). Until then, a different Size replaces
// the pending request, and the current size cancels it. Reducing or canceling a request needs
// cluster format 2, and so does growing a volume on a user-specified backing store. Value: Volume.
type VolumeResize struct {
	UUID string `json:"uuid"`
	Size int64  `json:"size"`
}

// ReplicaAdd adds a member to a volume. The member receives a replica, and the primary then adds it
// to the in-sync set with VolumeCAS. Replaces names a member to be removed at that point. Repeating
// the command with the same Request has no effect. Value: Volume.
type ReplicaAdd struct {
	Request  string `json:"request"`
	UUID     string `json:"uuid"`
	Node     string `json:"node"`
	Replaces string `json:"replaces,omitempty"`
}

// ReplicaRemove removes a member. The node erases its replica, identified by {uuid, epoch}, and
// confirms that with ReplicaErased. The primary and the last in-sync member cannot be removed.
// Value: Volume.
type ReplicaRemove struct {
	Request string `json:"request"`
	UUID    string `json:"uuid"`
	Node    string `json:"node"`
	// Epoch, if it is set, makes the command fail unless the volume still has this epoch.
	Epoch uint64 `json:"epoch,omitempty"`
	// Lost counts the replica in Volume.Short, so that the volume gets another one. Since clusterformat.Recovery.
	Lost bool `json:"lost,omitempty"`
}

// formatWithRemovalEpoch is the first cluster format that has ReplicaRemove.Epoch.
const formatWithRemovalEpoch = 3

// IfUnchanged returns the command with the condition that the volume still has the configuration
// of v, which the removal was decided on (SAFETY §1.42). Older cluster formats cannot express the
// condition, so the command stays unconditional in them.
func (c ReplicaRemove) IfUnchanged(v *Volume, format uint32) ReplicaRemove {
	if format >= formatWithRemovalEpoch {
		c.Epoch = v.Config.Epoch
	}
	return c
}

// ReplicaErased reports that a removed member no longer has a replica of Epoch or older. Value:
// nil.
type ReplicaErased struct {
	UUID  string `json:"uuid"`
	Node  string `json:"node"`
	Epoch uint64 `json:"epoch"`
}

// VolumeForce makes Node the only in-sync member of a new Lineage, even if its replica is missing
// writes (SAFETY §1.25). It is refused while any member that could still serve or take over the
// volume is not known to be dead. A member is known to be dead if its node was reset, its worker
// process has exited, or an operator has confirmed it manually. Value: Volume.
type VolumeForce struct {
	Request  string    `json:"request"`
	UUID     string    `json:"uuid"`
	Epoch    uint64    `json:"epoch"` // the epoch that the operator saw
	Node     string    `json:"node"`
	Lineage  string    `json:"lineage"` // new and random
	Operator string    `json:"operator"`
	Reason   string    `json:"reason"`
	Now      time.Time `json:"now"`
	// IfUnused lets the volume's users refuse a replica that is out of sync. Since FormatWithUses.
	IfUnused bool `json:"if_unused,omitempty"`
	// Lossless states that the replica has every flushed write. Since FormatWithUses.
	Lossless bool `json:"lossless,omitempty"`
	// Detach takes the disk from its hosts, so that none continues with its cached data. Since FormatWithUses.
	Detach bool `json:"detach,omitempty"`
	// Complete states that the replica's metadata lists it as in sync. The replica may then be promoted although
	// the record lists it as new, as it does after an earlier promotion. Since clusterformat.Recovery.
	Complete bool `json:"complete,omitempty"`
}

// WorkerSet records which storage worker process is running on a node, and that every other worker
// of that node is dead. The evidence is that its pidfd became readable or that its lock was free.
// An empty Worker means that no worker is running.
//
// The tuple of node incarnation, control incarnation and Seq only increases. A command older than
// the record has no effect, because it describes a worker that has since died. Value: Worker.
type WorkerSet struct {
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"` // of the node
	Control     uint64 `json:"control"`     // incarnation of the control process
	Seq         uint64 `json:"seq"`         // sequence number within the control process
	Worker      string `json:"worker"`      // incarnation of the worker process
}

// ControlOfResetNode is the WorkerSet.Control that records a confirmed reset of a node. As the maximum
// value, it supersedes any late report from a process of that incarnation.
const ControlOfResetNode = math.MaxUint64

// FSMKind implements fsm.Command.
func (c VolumePrefer) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Withdraws != "" {
		return fsm.Storage, kindVolumePrefer, 2
	}
	return fsm.Storage, kindVolumePrefer, 1
}

// FSMKind implements fsm.Command.
func (VolumeResize) FSMKind() (fsm.ID, uint16, uint32)  { return fsm.Storage, kindVolumeResize, 1 }
func (ReplicaAdd) FSMKind() (fsm.ID, uint16, uint32)    { return fsm.Storage, kindReplicaAdd, 1 }
func (ReplicaErased) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindReplicaErased, 1 }
func (c VolumeForce) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Complete {
		return fsm.Storage, kindVolumeForce, 3
	}
	if c.IfUnused || c.Lossless || c.Detach {
		return fsm.Storage, kindVolumeForce, 2
	}
	return fsm.Storage, kindVolumeForce, 1
}
func (WorkerSet) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindWorkerSet, 1 }

// FSMKind implements fsm.Command.
func (c ReplicaRemove) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Lost {
		return fsm.Storage, kindReplicaRemove, 3
	}
	if c.Epoch != 0 {
		return fsm.Storage, kindReplicaRemove, 2
	}
	return fsm.Storage, kindReplicaRemove, 1
}

// Validate implements fsm.Validator.
func (c *VolumeResize) Validate() error {
	if c.Size <= 0 {
		return fmt.Errorf("resize volume %s: invalid size %d: must be positive", c.UUID, c.Size)
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *ReplicaAdd) Validate() error {
	if c.Node == "" || c.Node == c.Replaces {
		return fmt.Errorf("add replica: %q cannot replace %q", c.Node, c.Replaces)
	}
	return needRequest("add replica", c.Request)
}

// Validate implements fsm.Validator.
func (c *ReplicaRemove) Validate() error { return needRequest("remove replica", c.Request) }

// Validate implements fsm.Validator.
func (c *VolumeForce) Validate() error {
	switch {
	case c.Lineage == "" || c.Node == "" || c.Now.IsZero():
		return fmt.Errorf("force-promote volume %s: node, lineage and time are required", c.UUID)
	case c.Operator == "" || c.Reason == "":
		return fmt.Errorf("force-promote volume %s: the operator's name and a reason are required", c.UUID)
	}
	return needRequest("force-promote volume", c.Request)
}

// Validate implements fsm.Validator.
func (c *WorkerSet) Validate() error {
	if c.Node == "" || c.Incarnation == 0 || c.Control == 0 || c.Seq == 0 {
		return fmt.Errorf("record storage worker of %q: node, incarnations and sequence number are required", c.Node)
	}
	return nil
}

// Worker records which storage worker process is running on a node.
type Worker struct {
	// Incarnation identifies the running process. All other workers of the node are dead. If it is
	// empty, all workers are dead.
	Incarnation string `json:"incarnation"`
	// Node, Control and Seq order the reports about the node's worker (see WorkerSet).
	Node    uint64 `json:"node_incarnation"`
	Control uint64 `json:"control"`
	Seq     uint64 `json:"seq"`
}

// Before reports whether w is older than the report with the given incarnations and sequence
// number.
func (w *Worker) Before(node, control, seq uint64) bool {
	return cmp.Or(cmp.Compare(w.Node, node), cmp.Compare(w.Control, control), cmp.Compare(w.Seq, seq)) < 0
}

func (w *Worker) older(o *Worker) bool { return w.Before(o.Node, o.Control, o.Seq) }

// Worker returns the record of a node's storage worker. Call it inside fsm.FSM.View.
func (m *Machine) Worker(node string) (Worker, bool) {
	w := m.s.Workers[node]
	if w == nil {
		return Worker{}, false
	}
	return *w, true
}

// Alive returns the incarnation of the running storage worker for each node that has a record, or
// "" for a node where none is running. Every other worker incarnation on these nodes is dead
// (SAFETY §1.15).
func (s *State) Alive() map[string]string {
	out := make(map[string]string, len(s.Workers))
	for n, w := range s.Workers {
		out[n] = w.Incarnation
	}
	return out
}

// Forced describes the last forced promotion of a volume.
type Forced struct {
	Node     string    `json:"node"`
	Operator string    `json:"operator"`
	Reason   string    `json:"reason"`
	At       time.Time `json:"at"`
	Lineage  string    `json:"lineage"` // the abandoned lineage
	Epoch    uint64    `json:"epoch"`   // first epoch of the new lineage

	// Lossless is VolumeForce.Lossless.
	Lossless bool `json:"lossless,omitempty"`
	// EarlierLoss is the result of LastLoss before this promotion, if Lossless is set.
	EarlierLoss uint64 `json:"earlier_loss,omitempty"`
}

// LastLoss returns the Epoch of the last forced promotion that may have lost flushed writes, or 0.
// f may be nil.
func (f *Forced) LastLoss() uint64 {
	switch {
	case f == nil:
		return 0
	case f.Lossless:
		return f.EarlierLoss
	}
	return f.Epoch
}

// LastChange returns the Raft log index of the latest change to any existing volume. Call it inside
// fsm.FSM.View.
func (m *Machine) LastChange() (index uint64) {
	for _, v := range m.s.Volumes {
		index = max(index, v.Changed)
	}
	return index
}

// Made reports whether node has created its replica. Until it has, an empty backing store is
// expected.
func (v *Volume) Made(node string) bool { return slices.Contains(v.Copies, node) }

// requestedSize returns the size of the volume, or the requested size if a resize is pending.
func (v *Volume) requestedSize() int64 { return max(v.Config.Size, v.Config.Want) }

// changeTo installs c as the volume's configuration, with the next epoch.
func (v *Volume) changeTo(index uint64, request string, c replica.Config) {
	c.Epoch = v.Config.Epoch + 1
	old := v.Config
	v.Config, v.Changed, v.LastCAS = c.Clone(), index, request
	if c.Lineage != old.Lineage {
		v.interruptLoad()
	}
	v.extendHistory(&old)
	v.pruneAges(&old)
	v.prunePartialRollbacks()
	v.dropSnapshotsOfFormerMembers()
	v.keepFilling(v.isMember)
}

// checkCAS returns the reason why the member by may not change the configuration of v to n, or ""
// if it may. The epoch and the form of n have already been validated.
func (m *Machine) checkCAS(v *Volume, by string, n *replica.Config) string {
	old := &v.Config
	switch {
	case !old.InSync(by):
		return by + " is not in sync"
	case !old.InSync(n.Primary):
		return n.Primary + " is not in sync, and only an in-sync replica can be the primary"
	case by != old.Primary && n.Primary != by:
		return by + " is not the primary, so it can only make itself the primary"
	case n.Primary != by && n.Incarnation != "":
		return "only " + n.Primary + " can set its own worker incarnation"
	case n.BlockSize != old.BlockSize || n.Lineage != old.Lineage:
		return "the block size and the lineage cannot change"
	case (n.Size != old.Size || n.Want != old.Want) &&
		(by != old.Primary || old.Want == 0 || n.Size != old.Want || n.Want != 0):
		return "only the primary can change the size, and only to the requested size"
	case n.MinInSync != old.MinInSync:
		return "a replica cannot change the minimum of in-sync replicas"
	case n.Preferred != old.Preferred && n.Preferred != "":
		return "a replica cannot change the preferred primary"
	}
	if w := m.s.Workers[by]; w != nil && n.Incarnation != "" && n.Incarnation != w.Incarnation {
		return "worker " + n.Incarnation + " of " + by + " is no longer running"
	}
	was, is := old.Members(), n.Members()
	slices.Sort(was)
	slices.Sort(is)
	if !slices.Equal(was, is) {
		return fmt.Sprintf("the replicas are on %v, not %v; use the commands that add and remove replicas to change them",
			was, is)
	}
	for _, x := range n.ISR {
		switch {
		case old.InSync(x):
		case by != old.Primary || n.Primary != by:
			return x + " is not in sync, and only the primary can mark it as in sync"
		case !v.Made(x):
			return "the replica on " + x + " has not been created yet"
		}
	}
	for _, o := range n.Others {
		was := old.Other(o.Node)
		switch {
		case was == nil && (o.State == core.NewCopy || o.Since != n.Epoch):
			return fmt.Sprintf("%s cannot leave the in-sync set with state %s since epoch %d: "+
				"it must be marked out of sync as of the new epoch", o.Node, o.State, o.Since)
		case was != nil && o.Since != was.Since:
			return fmt.Sprintf("%s has been out of sync since epoch %d, not %d", o.Node, was.Since, o.Since)
		case was != nil && (o.State == core.NewCopy) != (was.State == core.NewCopy):
			return fmt.Sprintf("the replica on %s must keep the state %s until it is in sync", o.Node, was.State)
		}
	}
	return ""
}

func (m *Machine) volumePrefer(index uint64, c *VolumePrefer) (any, error) {
	const op = "hand over volume"
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	if c.Withdraws != "" && (v.Config.Preferred != c.Withdraws || v.Stay) {
		return v.Clone(), nil
	}
	if !m.mayPrefer(v, c.Node) {
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name, Why: c.Node + " has no in-sync replica",
			Next: "run " + advice.Run("volume status %s", v.Name)}
	}
	v.Stay = c.Stay && c.Node != ""
	v.prefer(index, c.Node)
	m.preferForGroup(index, c.UUID, c.Node)
	return v.Clone(), nil
}

func (m *Machine) replicaAdd(index uint64, c *ReplicaAdd) (any, error) {
	const op = "add replica"
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	if v.LastCAS == c.Request {
		return v.Clone(), nil
	}
	show := "run " + advice.Run("volume status %s", v.Name)
	switch {
	case v.State != Ready:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name, Why: "the volume is " + string(v.State)}
	case v.Store != "":
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name,
			Why:  "backing store " + v.Store + " is local to one node and cannot be replicated",
			Next: "create a volume without --store and copy the data to it"}
	case slices.Contains(v.Config.Members(), c.Node):
		return nil, &fsm.Error{Kind: fsm.KindExists, Op: op, Object: v.Name, Why: c.Node + " already has a replica",
			Next: show}
	case v.Dropped[c.Node] != 0:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name,
			Why: c.Node + " has not erased its previous replica yet", Next: "try again when " + c.Node + " is online"}
	case !m.members.IsStorage(c.Node):
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name,
			Why: "node " + c.Node + " is not a cluster member with the storage role", Next: "run clusteradm node list"}
	case c.Replaces != "" && !slices.Contains(v.Config.Members(), c.Replaces):
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: v.Name,
			Why: c.Replaces + " has no replica of the volume", Next: show}
	}
	n := v.Config.Clone()
	n.Others = append(n.Others, replica.Other{Node: c.Node, State: core.NewCopy, Since: v.Config.Epoch + 1})
	v.changeTo(index, c.Request, n)
	if c.Replaces == "" {
		v.Short = max(0, v.Short-1)
	} else {
		if v.Replacing == nil {
			v.Replacing = map[string]string{}
		}
		v.Replacing[c.Replaces] = c.Node
	}
	return v.Clone(), nil
}

// RefuseRemoval returns an error if node has no replica, or if the replica's role or the volume's state
// rules out its removal.
func (v *Volume) RefuseRemoval(node string) error {
	const op = "remove replica"
	show := "run " + advice.Run("volume status %s", v.Name)
	switch {
	case !slices.Contains(v.Config.Members(), node):
		return &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: v.Name,
			Why: node + " has no replica of the volume", Next: show}
	case len(v.Config.ISR) == 1 && v.Config.InSync(node):
		return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name,
			Why: "the replica on " + node + " is the only in-sync replica", Next: show}
	case v.Config.Primary == node:
		return &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name, Why: node + " is the volume's primary",
			Next: "run " + advice.Run("volume handover %s", v.Name)}
	case v.State == Creating:
		return &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name, Why: "the volume is " + string(v.State)}
	}
	return nil
}

func (m *Machine) replicaRemove(index uint64, c *ReplicaRemove) (any, error) {
	const op = "remove replica"
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	if v.LastCAS == c.Request {
		return v.Clone(), nil
	}
	switch refusal := v.RefuseRemoval(c.Node); {
	case c.Epoch != 0 && c.Epoch != v.Config.Epoch:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name,
			Why: "the volume's replicas have changed since the removal was planned", Next: "run " + advice.Run("volume status %s", v.Name)}
	case refusal != nil:
		return nil, refusal
	case v.NeedsForMinimum(c.Node) && m.members.IsStorage(c.Node): // the replica of a lost node takes no writes anyway
		return nil, v.RefuseBelowMinimum(c.Node)
	}
	n := v.Config.Clone()
	n.ISR = slices.DeleteFunc(n.ISR, func(s string) bool { return s == c.Node })
	n.Others = slices.DeleteFunc(n.Others, func(o replica.Other) bool { return o.Node == c.Node })
	if c.Lost {
		v.Short++
	} else {
		m.replicaRemoved(v, c.Node)
	}
	v.without(index, c.Request, c.Node, n)
	return v.Clone(), nil
}

// without installs the configuration n, in which node is no longer a member, and marks the node's
// replica for erasure.
func (v *Volume) without(index uint64, request, node string, n replica.Config) {
	if n.Preferred == node {
		n.Preferred, v.Stay = "", false
	}
	v.changeTo(index, request, n)
	v.Copies = slices.DeleteFunc(v.Copies, func(s string) bool { return s == node })
	maps.DeleteFunc(v.Replacing, func(old, by string) bool { return old == node || by == node })
	if v.Dropped == nil {
		v.Dropped = map[string]uint64{}
	}
	v.Dropped[node] = v.Config.Epoch
}

func (m *Machine) replicaErased(index uint64, c *ReplicaErased) (any, error) {
	in := m.s.Volumes
	if in[c.UUID] == nil {
		in = m.s.Deleted
	}
	if old := in[c.UUID]; old != nil && old.Dropped[c.Node] != 0 && old.Dropped[c.Node] <= c.Epoch {
		v := old.Clone()
		delete(v.Dropped, c.Node)
		v.Changed, in[c.UUID] = index, &v
	}
	return nil, nil
}

// dead reports whether node is known to have no running storage worker, so that it can neither
// serve nor take over a volume.
func (m *Machine) dead(node string) bool {
	w := m.s.Workers[node]
	return w != nil && w.Incarnation == ""
}

// CheckForce returns the error that Apply would return for c if the volume had no users. Call it
// inside fsm.FSM.View.
func (m *Machine) CheckForce(c *VolumeForce) error {
	op, v := OpPromoteOutdated.String(), m.s.Volumes[c.UUID]
	if v == nil {
		return noSuchVolume(op, c.UUID)
	}
	if v.Config.Epoch != c.Epoch {
		return epochConflict(op, v, c.Epoch)
	}
	switch {
	case v.State != Ready:
		return &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name, Why: "the volume is " + string(v.State)}
	case !slices.Contains(v.Config.Members(), c.Node):
		return &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: v.Name,
			Why: c.Node + " has no replica of the volume", Next: "run " + advice.Run("volume status %s", v.Name)}
	case !v.Made(c.Node) || !c.Complete && v.Config.Other(c.Node) != nil && v.Config.Other(c.Node).State == core.NewCopy:
		return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name,
			Why: "the replica on " + c.Node + " never completed its initial sync"}
	case !m.members.IsStorage(c.Node):
		return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name,
			Why: "node " + c.Node + " is not an active member", Next: "run clusteradm node list"}
	}
	for _, n := range v.Config.ISR {
		if n != c.Node && !m.dead(n) {
			return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name,
				Why:  n + " is in sync and not confirmed to be down, so it may still serve the volume or take it over",
				Next: NextReset(n)}
		}
	}
	return nil
}

func (m *Machine) volumeForce(index uint64, c *VolumeForce) (any, error) {
	v, err := m.volume(OpPromoteOutdated.String(), c.UUID)
	if err != nil {
		return nil, err
	}
	if v.LastCAS == c.Request {
		return v.Clone(), nil
	}
	if err := m.CheckForce(c); err != nil {
		return nil, err
	}
	if c.IfUnused && !v.Config.InSync(c.Node) {
		if err := m.enforce(OpPromoteOutdated, v); err != nil {
			return nil, err
		}
	}
	if r, partial := v.PartialRollbacks[c.Node]; partial && v.Rollback == nil {
		v.withholdPartialRollback(index, r)
	}
	n := v.Config.Clone()
	n.Lineage, n.Primary, n.ISR, n.Others, n.Incarnation, n.Preferred = c.Lineage, c.Node, []string{c.Node}, nil, "", ""
	for _, o := range v.Config.Members() {
		if o != c.Node {
			// The other replicas belong to a different history, so all of their data must be
			// compared.
			n.Others = append(n.Others, replica.Other{Node: o, State: core.NewCopy, Since: v.Config.Epoch + 1})
		}
	}
	v.Stay = false
	forced := &Forced{Node: c.Node, Operator: c.Operator, Reason: c.Reason, At: c.Now.UTC(), Lineage: v.Config.Lineage,
		Epoch: v.Config.Epoch + 1}
	if c.Lossless {
		forced.Lossless, forced.EarlierLoss = true, v.Forced.LastLoss()
	}
	v.Forced = forced
	m.beginHistory(v)
	v.changeTo(index, c.Request, n)
	if c.Detach && v.Disk != nil {
		m.detachHostsOf(index, v, func(DiskHost) bool { return true })
	}
	return m.s.Volumes[c.UUID].Clone(), nil
}

func (m *Machine) workerSet(c *WorkerSet) (any, error) {
	n := &Worker{Incarnation: c.Worker, Node: c.Incarnation, Control: c.Control, Seq: c.Seq}
	return *m.newest(c.Node, n), nil
}

// newest stores n as the worker record of node unless the existing record is newer. It returns the
// record that is kept.
func (m *Machine) newest(node string, n *Worker) *Worker {
	if w := m.s.Workers[node]; w != nil && n.older(w) {
		return w
	}
	if m.s.Workers == nil {
		m.s.Workers = map[string]*Worker{}
	}
	m.s.Workers[node] = n
	return n
}

// NodeChanged implements fsm.NodeWatcher. If a node was powered off or reset, no process of that
// incarnation or an older one is still running.
func (m *Machine) NodeChanged(index uint64, e fsm.NodeEvent) {
	defer m.changed()
	if e.What == fsm.NodeRemoved {
		m.dropNodeFromDeleted(index, e.Node)
		m.detachAllDisks(index, e.Node)
	}
	if e.What == fsm.NodeFenced {
		m.detachSharedDisks(index, e.Node)
	}
	if e.What == fsm.NodeFenced && e.Dead {
		m.newest(e.Node, &Worker{Node: e.Incarnation, Control: ^uint64(0)})
	}
}

// NextReset returns the hint for an operator about a node that may still be serving a volume.
// Scripts extract the first command from this text.
func NextReset(node string) string {
	return "reset " + node + " and confirm the reset with " + advice.Run("fence_manual %s", node) +
		", or fence the node with " + advice.Run("fence run %s", node)
}

// IntendedReplicas returns the number of replicas that the volume has once its replacements have finished and
// its missing replicas are rebuilt.
func (v *Volume) IntendedReplicas() int { return len(v.Config.Members()) - len(v.Replacing) + v.Short }
