package storage

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"reflect"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// labelState returns the state in the contents of a label file, or nil.
func labelState(file []byte) *fsmstorage.LabelState {
	var l fsmstorage.Label
	if json.Unmarshal(file, &l) != nil {
		return nil
	}
	return l.State
}

// writeLabel writes a file next to a replica that describes its volume. The file is not needed as long
// as the Raft log exists, so a new file is not synced, and a failed write is retried at the next open.
func (sa *setAsideStore) writeLabel(node string, rec *fsmstorage.Volume) {
	path := sa.files().labelPath(rec.Config.UUID)
	b, err := json.Marshal(rec.LabelOn(node))
	switch old, missing := os.ReadFile(path); {
	case err != nil:
	case missing != nil:
		err = os.WriteFile(path, b, 0o600)
	case !bytes.Equal(old, b) && !keepsLabel(node, rec, labelState(old)):
		err = durable.WriteFile(path, b, 0o600) // a crash must not destroy the identity in the existing file
	}
	if err != nil {
		sa.log.Warn("cannot write the label file that names a replica's volume", zap.String("volume", rec.Name), zap.Error(err))
	}
}

// keepsLabel reports whether the leader may still need the existing label of the replica on node,
// because that replica may be promoted.
func keepsLabel(node string, rec *fsmstorage.Volume, old *fsmstorage.LabelState) bool {
	return old != nil && (rec.Unproven() || !rec.Config.InSync(node) && rec.OlderThan(fsmstorage.ReplicaFacts{Label: old}))
}

// labelChanges reports whether writeLabel may have a different result for rec than for the record was.
func labelChanges(node string, was, rec *fsmstorage.Volume) bool {
	return was != nil && was != rec && (was.Unproven() != rec.Unproven() ||
		was.Config.InSync(node) != rec.Config.InSync(node) || !reflect.DeepEqual(was.LabelOn(node), rec.LabelOn(node)))
}

// labelUpdate is the state of rewriting a replica's label file after the record has changed.
type labelUpdate struct {
	outdated bool // used only by the worker's loop
	latest   atomic.Pointer[fsmstorage.Volume]
	writing  sync.Mutex
}

// updateLabel rewrites an outdated label file once its replica is open. It writes in the background,
// because a stalled disk must not block the other volumes.
func (w *worker) updateLabel(node string, v *volume, rec *fsmstorage.Volume) {
	if !v.label.outdated || v.member == nil {
		return
	}
	v.label.outdated = false
	v.label.latest.Store(rec)
	w.wg.Go(func() {
		v.label.writing.Lock()
		defer v.label.writing.Unlock()
		w.aside.writeLabel(node, v.label.latest.Load())
	})
}

// oldRecordError reports that a replica stays closed until the leader has updated the volume's record.
type oldRecordError struct {
	volume string
	facts  fsmstorage.ReplicaFacts
}

func (e *oldRecordError) Error() string {
	return fmt.Sprintf("the cluster state is older than this replica of volume %s (%d bytes), "+
		"which is opened as soon as the leader has recorded its size and settings", e.volume, e.facts.Size)
}

// aheadError reports that a replica stays closed, because it has stored a configuration that its record has never had.
type aheadError struct{ stored core.Config }

func (e *aheadError) Error() string {
	return fmt.Sprintf("the cluster state is older than this replica, which has reached epoch %d", e.stored.Epoch)
}

// checkRecord returns the size in the metadata of a closed, in-sync replica. It returns an
// *oldRecordError if the replica is newer than its record (SAFETY §6.20), and an *aheadError for any
// replica that proves a rollback of the cluster state (SAFETY §6.26).
func (rs *replicas) checkRecord(want *desired, rec *fsmstorage.Volume) (size int64, err error) {
	if rec.State != fsmstorage.Ready || rec.Reaches() {
		return 0, nil
	}
	id := rec.Config.UUID
	known, _ := meta.Peek(rs.files().replicaPath(id), id) // opening the replica reports an error
	if rec.IsBehind(&known) && rs.format.Load() >= clusterformat.Recovery && isMissing(rs.files().discardedMarkPath(id)) {
		return 0, &aheadError{known}
	}
	if !rec.Config.InSync(want.node) {
		return 0, nil
	}
	file, _ := os.ReadFile(rs.files().labelPath(id)) // a replica may have no label
	facts := fsmstorage.ReplicaFacts{Size: known.Size, Label: labelState(file)}
	if rec.Unproven() {
		facts = facts.WithoutRollback()
	}
	if rec.OlderThan(facts) {
		return 0, &oldRecordError{rec.Name, facts}
	}
	return facts.Size, nil
}

// reportOldRecord sends the leader the facts for which a replica stays closed, if there are any.
func (w *worker) reportOldRecord(ctx context.Context, v *volume, rec *fsmstorage.Volume) {
	if ahead, ok := errors.AsType[*aheadError](v.err); ok && rec.IsBehind(&ahead.stored) {
		w.request(ctx, v, ipc.VolumeAhead, ipc.VolumeRequest{UUID: v.uuid, Epoch: rec.Config.Epoch, Config: &ahead.stored})
	}
	old, ok := errors.AsType[*oldRecordError](v.err)
	if !ok || !rec.OlderThan(old.facts) {
		return
	}
	w.request(ctx, v, ipc.VolumeNewer,
		ipc.VolumeRequest{UUID: v.uuid, Epoch: rec.Config.Epoch, Size: old.facts.Size, Label: old.facts.Label})
}

// regainsSize reports whether the volume is still growing to the size that its replica had when it was
// opened. Hosts must not see the smaller size.
func (v *volume) regainsSize(rec *fsmstorage.Volume) bool {
	return rec.Config.Size < v.storedSize && rec.Config.Want >= v.storedSize
}
