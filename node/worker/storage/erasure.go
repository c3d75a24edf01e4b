package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// eraser erases local replicas at the cluster's order, unless their data may be newer than that order.
type eraser struct {
	*process
	stack func() deviceStack
	aside *setAsideStore
}

// eraseReplica carries out a committed order to erase the replica that this node had in the given
// epoch. A newer replica stays, because the order is not about that replica (SAFETY §11.5). In both
// cases the order is complete.
func (er *eraser) eraseReplica(node, uuid, name string, epoch uint64) error {
	stored, newer := er.newerThanOrder(node, uuid, epoch)
	if !newer {
		return er.stack().erase(uuid)
	}
	er.log.Warn("keeping a replica that is newer than the order to erase it", zap.String("volume", name),
		zap.Uint64("epoch", stored), zap.Uint64("order", epoch))
	er.event("replica.kept", fmt.Sprintf("the replica of volume %s on %s was not erased, because it is newer than the order to erase it",
		name, node), map[string]any{"volume": name, "uuid": uuid, "node": node})
	return nil
}

// newerThanOrder returns the epoch in a replica's metadata, and reports whether the replica is newer
// than an order from the given epoch. A replica without readable metadata is not, because erasing it
// is how a broken replica is recreated.
func (er *eraser) newerThanOrder(node, uuid string, epoch uint64) (stored uint64, newer bool) {
	known, err := meta.Peek(er.files().replicaPath(uuid), uuid)
	return known.Epoch, err == nil && slices.Contains(known.Members(), node) && erasure.Outdated(epoch, known.Epoch)
}

// eraseRemovedReplica is eraseReplica for a volume that continues. It sets a replica aside instead of
// erasing it if the replica has diverged, keeps the other version of disputed blocks, or has a snapshot
// from a discarded history.
func (er *eraser) eraseRemovedReplica(node string, rec *fsmstorage.Volume, epoch uint64) error {
	if _, newer := er.newerThanOrder(node, rec.Config.UUID, epoch); !newer {
		id, files := rec.Config.UUID, er.files()
		err := er.aside.keepDiverged(rec, node)
		if err == nil && integrity.HasKeptVersions(files.unverifiedPath(id)) && !isMissing(files.storePath(id)) {
			err = er.aside.setAside(rec, node, removedWithKept)
		}
		if known, _ := meta.Peek(files.replicaPath(id), id); err == nil && known.UUID != "" && rec.Config.RolledBack() &&
			known.Lineage != rec.Config.Lineage && er.aside.hasLastSnapshotCopy(rec, node, nil) {
			err = er.aside.setAside(rec, node, lostForcedQuorum)
		}
		if err != nil {
			return err
		}
	}
	return er.eraseReplica(node, rec.Config.UUID, rec.Name, epoch)
}

// discardSetAside erases a set-aside replica at an administrator's request, including the files that a
// failed adoption has released.
func (sa *setAsideStore) discardSetAside(s ipc.SetAside) error {
	if err := sa.stack().erase(s.ID); err != nil {
		return err
	}
	defer sa.checkVolume(s.Volume) // a rebuild may be waiting for the space
	return sa.removeSetAside(s)
}

// removeSetAside erases the directory of a set-aside replica. The description goes last, so that the
// replica stays listed after a crash.
func (sa *setAsideStore) removeSetAside(s ipc.SetAside) error {
	stack := sa.stack()
	stack.volumeFiles = stack.setAsideFiles(s.ID)
	stack.runDir = stack.dir // the sync marker in the node's own directory belongs to the new replica
	if err := stack.erase(s.Volume); err != nil {
		return err
	}
	if err := errors.Join(os.RemoveAll(stack.dir), durable.SyncDir(filepath.Dir(stack.dir))); err != nil {
		return err
	}
	sa.update(func(all map[string]ipc.SetAside) { delete(all, s.ID) })
	if sa.link != nil {
		sa.link.Changed()
	}
	return nil
}
