package storage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// This file implements target-level fencing (SAFETY §3), which the API calls a cut. The member
// records show which nodes are evicted, and the target revokes their initiators' access. For each
// open fence, the target acknowledges the volumes on which the victim has no more I/O in flight. It
// first writes a promise to disk, and it acknowledges only once because the Raft log keeps the
// acknowledgment.

// drainTimeout is the timeout of one attempt to drain a victim's I/O. After it, the worker logs what is
// stuck and retries.
const drainTimeout = 5 * time.Second

// deniedInitiators returns the initiators that are denied all access, each with the epoch of its node's
// eviction.
func deniedInitiators(s *members.State) map[string]uint64 {
	out := map[string]uint64{}
	if mutation.Off(mutation.TargetsCut) {
		return out
	}
	cut := func(initiators []string, epoch uint64) {
		for _, n := range initiators {
			out[n] = max(out[n], epoch)
		}
	}
	for _, t := range s.Removed {
		cut(t.Denied(), t.EvictEpoch)
	}
	for _, r := range s.Members {
		delete(out, iscsi.NormalizeName(r.InitiatorName))
	}
	// This step comes last so that, if two nodes spell the same initiator name differently, the
	// fence of either node applies.
	for _, r := range s.Members {
		if r.Status == members.Evicted || r.Status == members.Fenced {
			cut(r.Denied(), r.EvictEpoch)
		}
	}
	return out
}

// Victim is an evicted node that a target must fence.
type Victim struct {
	Node string
	// Initiators lists the names under which the node may have written. A node's name can change.
	Initiators []string
	Epoch      uint64 // of the eviction
	// Closed reports that the node's fence is closed. Other nodes may then be running recovery on
	// its volumes, so a volume must not be used until the victim is fenced on it.
	Closed bool
}

// Victims returns the nodes that the targets of self must fence. undone lists the victims whose
// fencing has started but not finished. These remain victims even if an operator has removed the
// node or a new node with that name has joined, because their I/O may still be in flight in the
// target's disk. Victims is a pure function.
func Victims(s *members.State, self string, undone []Victim) (out []Victim) {
	// This node fences its own initiator only once it is a member again. Until then, its
	// acknowledgment is not needed.
	if r := s.Members[self]; r != nil && !r.Active() {
		undone = slices.DeleteFunc(slices.Clone(undone), func(u Victim) bool { return u.Node == self })
	}
	for _, r := range s.List() {
		if r.EvictEpoch > 0 && (r.Name != self || r.Active()) {
			out = append(out, Victim{r.Name, r.Revoked(), r.EvictEpoch, r.Status != members.Evicted})
		}
	}
	if mutation.Off(mutation.CutOutlivesNode) {
		return out
	}

	for _, name := range slices.Sorted(maps.Keys(s.Removed)) {
		if t := s.Removed[name]; t.EvictEpoch > 0 && !members.Replaced(name) {
			out = append(out, Victim{name, t.Revoked(), t.EvictEpoch, true})
		}
	}
	for _, u := range undone {
		i := slices.IndexFunc(out, func(v Victim) bool { return v.Node == u.Node })
		if i < 0 {
			u.Closed = true
			out = append(out, u)
			continue
		}
		for _, name := range u.Initiators {
			if !slices.Contains(out[i].Initiators, name) {
				out[i].Initiators = append(out[i].Initiators, name)
			}
		}
	}
	return out
}

// fenceProgress tracks this process's progress in fencing one victim at one epoch. All fields except victim
// are guarded by worker.mu.
type fenceProgress struct {
	victim  Victim
	drained bool     // no I/O is in flight, and the promise is on disk
	hangs   []string // until drained: volumes with I/O in flight; nil: possibly all
	acked   []string // volumes acknowledged to control, sorted
	busy    bool

	waits *target.UndrainedError // the I/O that fenceVictim waits for; used only by fenceVictim
}

// acks reports whether the volume has been acknowledged to the control process.
func (c *fenceProgress) acks(volume string) bool {
	_, ok := slices.BinarySearch(c.acked, volume)
	return ok
}

// undrainedVictims returns the victims that this process has started to fence but not yet drained.
func (w *worker) undrainedVictims() (out []Victim) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(w.fences)) {
		if c := w.fences[name]; !c.drained {
			out = append(out, c.victim)
		}
	}
	return out
}

// fenceVictims advances target-level fencing. It runs in the worker's loop, after the volumes have taken the
// roles in want. It does not block, so a stuck disk delays only this node's acknowledgments.
//
// cut is level-triggered: an eviction is pending until it has been processed, even if the node has
// rejoined by the time this target learns of it. While the fence is closed and an evicted node may
// still have I/O in flight on a volume, the volume is suspended, because other nodes may be running
// recovery on it.
func (w *worker) fenceVictims(ctx context.Context, want *desired) {
	w.dropForeignPromises(want.cluster)
	var serving []string
	victims := Victims(&want.members, want.node, w.undrainedVictims())
	for id, v := range w.vols {
		if v.serving && len(victims) > 0 {
			serving = append(serving, id)
		}
	}
	slices.Sort(serving)
	suspended := func(string) bool { return false }
	for _, v := range victims {
		w.mu.Lock()
		c := w.fences[v.Node]
		if c == nil || c.victim.Epoch != v.Epoch || len(c.victim.Initiators) != len(v.Initiators) && !c.drained {
			c = &fenceProgress{victim: v, drained: w.promisedTo(v.Node) >= v.Epoch}
			w.fences[v.Node] = c
		}
		if !c.drained && v.Closed {
			others, hangs := suspended, c.hangs
			suspended = func(id string) bool { return hangs == nil || slices.Contains(hangs, id) || others(id) }
		}
		news := slices.ContainsFunc(serving, func(v string) bool { return !c.acks(v) })
		todo := !c.busy && (!c.drained || news)
		c.busy = c.busy || todo
		drained := c.drained
		w.mu.Unlock()
		if !todo {
			continue
		}
		w.wg.Go(func() {
			err := w.fenceVictim(ctx, c, serving)
			w.mu.Lock()
			c.busy = false
			if !drained {
				w.mu.reapply = true // a node that has rejoined may log in again
			}
			w.mu.Unlock()
			if err != nil && ctx.Err() == nil {
				w.log.Error("target-level fencing of an evicted node is incomplete; retrying",
					zap.String("victim", v.Node), zap.Uint64("epoch", v.Epoch), zap.Error(err))
				_ = w.clock.Sleep(ctx, 100*time.Millisecond)
			}
			if drained {
				w.wake()
			} else {
				w.checkAll()
			}
		})
	}
	for id, v := range w.vols {
		v.gate.Suspend(suspended(id))
	}
}

// fenceVictim fences one victim and sends the acknowledgment to the control process.
func (w *worker) fenceVictim(ctx context.Context, c *fenceProgress, volumes []string) error {
	v := c.victim
	w.mu.Lock()
	drained := c.drained
	w.mu.Unlock()
	if !drained {
		drain := func() error {
			if len(v.Initiators) == 0 || mutation.Off(mutation.TargetsCut) {
				return nil
			}
			dctx, cancel := context.WithTimeout(ctx, drainTimeout)
			defer cancel()
			if c.waits != nil { // the victim may be a member again, with new sessions
				if err := c.waits.Wait(dctx); err != nil {
					return fmt.Errorf("revoke the access of node %s at epoch %d: %w", v.Node, v.Epoch, err)
				}
				c.waits = nil
			}
			return w.srv.CutInitiator(dctx, v.Initiators, v.Epoch)
		}
		if mutation.Off(mutation.CutDrainsFirst) {
			w.wg.Go(func() { _ = drain() })
		} else if err := drain(); err != nil {
			return errors.Join(err, w.recordHungVolumes(c, err))
		}
		if err := w.promise(v.Node, v.Epoch); err != nil {
			return err
		}
		w.mu.Lock()
		c.drained = true
		w.mu.Unlock()
		w.checkAll()
	}
	if len(volumes) == 0 {
		return nil
	}
	ack := ipc.CutAcked{Victim: v.Node, Epoch: v.Epoch, Volumes: volumes, Initiators: v.Initiators}
	if _, err := w.link.Request(ctx, ipc.CutAck, ack); err != nil {
		return fmt.Errorf("report the target-level fencing of node %s to the control process: %w", v.Node, err)
	}
	w.mu.Lock()
	c.acked = volumes
	w.mu.Unlock()
	w.log.Info("target-level fencing of an evicted node completed",
		zap.String("victim", v.Node), zap.Uint64("epoch", v.Epoch), zap.Strings("volumes", volumes))
	return nil
}

// recordHungVolumes records which volumes could not be drained, so that an unresponsive disk suspends only its
// own volumes. It makes the victim's login ban durable before the other volumes resume.
func (w *worker) recordHungVolumes(c *fenceProgress, err error) error {
	var u *target.UndrainedError
	if !errors.As(err, &u) || len(u.Volumes) == 0 {
		return nil
	}
	c.waits = u
	if err := w.promise(loginBanKey+c.victim.Node, c.victim.Epoch); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	c.hangs = u.Volumes
	return nil
}

// promisesPath returns the path of the file that records the fences promised by this node's
// targets, as a map from victim to epoch. A restarted target accepts no login until it has a
// cluster state at least as new as every promise. The key clusterKey+UUID identifies the cluster to
// which the epochs belong. Files from earlier releases do not have that key.
func promisesPath(dir string) string { return filepath.Join(dir, "cuts.json") }

func loadPromises(dir string) (map[string]uint64, error) {
	out := map[string]uint64{}
	b, err := os.ReadFile(promisesPath(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return out, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &out)
	}
	if err != nil {
		return nil, fmt.Errorf("read the record of fenced nodes: %w", err)
	}
	return out, nil
}

// reservePromiseSpace allocates the file of promises and its spare, so that a full disk cannot delay a fence.
func reservePromiseSpace(dir string) error {
	path := promisesPath(dir)
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return durable.WriteFileOrSpare(path, []byte("{}"), 0o600)
	}
	return durable.KeepSpare(path)
}

// promise durably records that the victim is fenced at the given epoch.
func (w *worker) promise(victim string, epoch uint64) error {
	w.promiseMu.Lock()
	defer w.promiseMu.Unlock()
	if w.promised[victim] >= epoch {
		return nil
	}
	next := map[string]uint64{victim: epoch}
	for k, v := range w.promised {
		next[k] = max(next[k], v)
	}
	b, err := json.Marshal(next)
	if err != nil {
		return err
	}
	if !mutation.Off(mutation.CutPromiseDurable) {
		if err := durable.WriteFileOrSpare(promisesPath(w.cfg.DataDir), b, 0o600); err != nil {
			return fmt.Errorf("record the target-level fencing of node %s on disk: %w", victim, err)
		}
	}
	w.promised = next
	return nil
}

// loginBanKey is the key prefix, followed by the victim's name, of an entry that promises only that the
// victim cannot log in. The entry makes this target wait for a state of that epoch.
const loginBanKey = "shut:"

// clusterKey is the key prefix of the entry that holds the cluster's UUID instead of a promise. It
// cannot collide with a node name, because names contain no colon.
const clusterKey = "cluster:"

// dropForeignPromises drops promises made in another cluster to which this node once belonged. Those epochs
// are meaningless here and may stay higher than this cluster's for years.
func (w *worker) dropForeignPromises(cluster string) {
	w.promiseMu.Lock()
	defer w.promiseMu.Unlock()
	key := clusterKey + cluster
	if _, ours := w.promised[key]; ours || cluster == "" {
		return
	}
	next := map[string]uint64{key: 0}
	for k, e := range w.promised {
		if strings.HasPrefix(k, clusterKey) {
			w.promised = map[string]uint64{key: 0}
			return
		}
		next[k] = e
	}
	w.promised = next
}

// promisedTo returns the highest epoch for which the victim's fence is recorded on disk.
func (w *worker) promisedTo(victim string) uint64 {
	w.promiseMu.Lock()
	defer w.promiseMu.Unlock()
	return w.promised[victim]
}

// behindPromise reports whether a state is older than one of this node's promises.
func (w *worker) behindPromise(want *desired) bool {
	w.dropForeignPromises(want.cluster)
	w.promiseMu.Lock()
	defer w.promiseMu.Unlock()
	for _, e := range w.promised {
		if want.members.Epoch < e {
			return true
		}
	}
	return false
}
