package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A node whose Raft log was discarded may have served volumes in the discarded history. The epochs,
// dirty maps and fencing promises of that history are meaningless in the cluster's history, because
// a block written only there is in no dirty map of the current primary.

// historyCheck examines the local replicas after the node's Raft log was discarded.
type historyCheck struct {
	*process
	format *atomic.Uint32 // the cluster's active format
	aside  *setAsideStore
	pinsIn func(*desired) fsmstorage.Pins

	discardedHistory bool // see invalidateReplicas; owned by OnState
}

// dropDiscardedPromises deletes the fencing promises of a discarded history. It must run before the promises
// are loaded.
func (hc *historyCheck) dropDiscardedPromises() error {
	if _, err := os.Stat(ipc.DiscardedLogMarker(hc.cfg.DataDir)); err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return fmt.Errorf("delete the fence records of the discarded Raft log: %w", err)
	}
	if err := os.Remove(promisesPath(hc.cfg.DataDir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("delete the fence records of the discarded Raft log: %w", err)
	}
	hc.discardedHistory = true
	return nil
}

// invalidateReplicas forces a full comparison of every replica that is not in sync according to the
// cluster state. It runs before the first replica is opened. After an error, all replicas stay
// closed.
func (hc *historyCheck) invalidateReplicas(d *desired) error {
	if !hc.discardedHistory || d.inc == 0 {
		return nil
	}
	for _, v := range d.storage.Volumes {
		if err := hc.invalidateReplica(v, d.node, hc.pinsIn(d)); err != nil {
			return err
		}
	}
	if err := hc.markUnknownReplicas(d); err != nil {
		return fmt.Errorf("mark the replicas of deleted volumes for a full resync: %w", err)
	}
	if err := os.Remove(ipc.DiscardedLogMarker(hc.cfg.DataDir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove the marker of the discarded Raft log: %w", err)
	}
	hc.discardedHistory = false
	return nil
}

// invalidateReplica is invalidateReplicas for one volume.
func (hc *historyCheck) invalidateReplica(v *fsmstorage.Volume, node string, pins fsmstorage.Pins) error {
	if err := hc.aside.finishSetAside(v.Config.UUID); err != nil { // a crash may have interrupted an earlier call
		return err
	}
	// A forced quorum gives the volume a new lineage, which is the ID of its write history. A replica
	// of an older lineage is compared with the primary in full (SAFETY §1.35).
	known, err := meta.Peek(hc.files().replicaPath(v.Config.UUID), v.Config.UUID)
	overruled := err == nil && known.UUID != "" && v.Config.RolledBack() && known.Lineage != v.Config.Lineage
	compared := overruled && known.Epoch < v.Config.Epoch
	ahead := known.Epoch > v.Config.Epoch && v.Shown(node) && hc.format.Load() >= clusterformat.Recovery
	switch {
	case v.Unproven():
		return nil // the replicas' metadata decides which one is authoritative
	case ahead && overruled && v.Config.Primary != node && !isMissing(hc.files().storePath(v.Config.UUID)):
		// The loser of a split brain may have raised its epochs further, and must not undo the operator's choice.
		return hc.aside.setAside(v, node, lostForcedQuorum)
	case ahead:
		return nil // a rollback raises the epochs, so this replica proves that the state has gone back in time since
	case compared && (v.Config.InSync(node) && known.InSync(node) || v.Config.CompletedIn(&known, node)):
		return nil // the metadata shows that this replica is complete, and it may be the only one
	case v.Config.InSync(node) && compared:
		// The discarded history was resynchronizing this replica. Without its metadata it does not serve.
	case v.Config.InSync(node):
		return hc.invalidateLineage(v, node)
	case !slices.Contains(v.Config.Members(), node):
		// The discarded history may have moved the only replica here. Its metadata stays for
		// force-promote, and is forgotten if the node gets a replica in the ordinary way.
		if _, err := os.Stat(hc.files().replicaPath(v.Config.UUID)); err != nil {
			return nil //nolint:nilerr // there is no replica here
		}
		return durable.WriteFile(hc.files().discardedMarkPath(v.Config.UUID), []byte("discarded\n"), 0o600)
	}
	switch reason, err := hc.aside.divergence(v, node); {
	case err != nil:
		return fmt.Errorf("examine the replica of volume %s: %w", v.Name, err)
	case reason != "" && (compared || known.UUID == "") && !v.Config.InSync(node):
		return nil // keepBeforeOpen needs the metadata, and so may force-promote
	case reason != "":
		return hc.aside.setAside(v, node, reason)
	case known.UUID != "" && hc.aside.hasLastSnapshotCopy(v, node, pins): // a replica without metadata discards its snapshots
		if own := v.Config.Other(node); compared && own != nil && own.State != core.NewCopy {
			return nil // the full comparison keeps the snapshots, and force-promote may need the data
		}
		return hc.aside.setAside(v, node, lostHistory)
	case known.InSync(node) && known.Lineage != v.Config.Lineage && known.Epoch < v.Config.Epoch && !v.Config.InSync(node):
		return nil // the new lineage causes a full comparison, and force-promote may need the metadata
	}
	hc.aside.markExamined(v)
	err = os.Remove(hc.files().replicaPath(v.Config.UUID))
	switch {
	case err == nil:
		hc.log.Info("replica belongs to a discarded cluster history and needs a full resync",
			zap.String("volume", v.Name))
	case !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("delete the replica metadata of volume %s: %w", v.Name, err)
	}
	return nil
}

// markUnknownReplicas marks the replicas of volumes that are not in the cluster state.
func (hc *historyCheck) markUnknownReplicas(d *desired) error {
	files, err := os.ReadDir(hc.cfg.VolumeDir())
	if err != nil {
		return err
	}
	for _, f := range files {
		id, ok := strings.CutSuffix(f.Name(), filepath.Ext(hc.files().replicaPath("")))
		if !ok || d.storage.Volumes[id] != nil {
			continue
		}
		if err := durable.WriteFile(hc.files().discardedMarkPath(id), nil, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// invalidateMarkedReplica applies invalidateReplica to a marked replica and removes the mark.
func (hc *historyCheck) invalidateMarkedReplica(v *fsmstorage.Volume, node string, pins fsmstorage.Pins) error {
	mark := hc.files().discardedMarkPath(v.Config.UUID)
	// The choice of the newest replica of an unproven volume needs the mark.
	if _, err := os.Stat(mark); errors.Is(err, fs.ErrNotExist) || v.Unproven() {
		return nil
	}
	if err := hc.invalidateReplica(v, node, pins); err != nil {
		return err
	}
	if isMissing(mark) { // it was set aside with the replica
		return nil
	}
	return os.Remove(mark)
}

// unmarkWhenProven removes the marker file of a discarded history once the cluster has chosen the
// volume's newest replica. The local replica is then either the chosen one, or is compared with it
// in full.
func (hc *historyCheck) unmarkWhenProven(v *volume, rec *fsmstorage.Volume) {
	was := v.unproven
	if v.unproven = rec.Unproven(); !was || v.unproven {
		return
	}
	if err := os.Remove(hc.files().discardedMarkPath(v.uuid)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		hc.log.Warn("cannot remove the marker file of a replica from a discarded cluster history",
			zap.String("volume", rec.Name), zap.Error(err))
	}
}

// discardedLineage is the lineage of replicas from a discarded history. The next primary compares them in
// full, as it does every replica of another lineage (SAFETY §1.25).
const discardedLineage = "given-up"

// invalidateLineage handles a replica that is in sync according to the cluster state but kept running in the
// discarded history. The other replicas may also have diverged, each differently, so the primary's
// data wins. disown keeps the metadata that this replica needs to serve if it is the last one. It
// is needed after an arbitration and after a forced quorum of release 0.2.0 or older, which begin
// no new lineage.
func (hc *historyCheck) invalidateLineage(v *fsmstorage.Volume, node string) error {
	c := &v.Config
	path := hc.files().replicaPath(c.UUID)
	known, err := meta.Peek(path, c.UUID)
	if err != nil || known.UUID == "" || c.Primary == node {
		return nil //nolint:nilerr // opening it says what is wrong
	}
	// Both histories number their epochs from the point where they diverged, so only an identical
	// configuration shows that this replica did not advance.
	if known.Epoch == c.Epoch && known.Primary == c.Primary && known.Incarnation == c.Incarnation &&
		slices.Equal(known.ISR, c.ISR) {
		return nil
	}
	f, err := meta.Open(path, c.UUID)
	if err != nil {
		return fmt.Errorf("mark the replica of volume %s for a full resync: %w", v.Name, err)
	}
	err = f.Apply(&core.Persist{Promised: c.Epoch, Lineage: discardedLineage, Config: c, Sync: true})
	if err = errors.Join(err, f.Close(false)); err != nil {
		return fmt.Errorf("mark the replica of volume %s for a full resync: %w", v.Name, err)
	}
	hc.log.Info("replica may have been written in a discarded cluster history and needs a full resync",
		zap.String("volume", v.Name), zap.Uint64("epoch", known.Epoch), zap.Uint64("record", c.Epoch))
	return nil
}
