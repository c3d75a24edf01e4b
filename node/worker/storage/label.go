package storage

import (
	"bytes"
	"encoding/json"
	"os"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/durable"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// writeLabel writes a file next to a replica that identifies its volume. The file is not needed as long
// as the Raft log exists, so a new file is not synced, and a failed write is retried at the next open.
func (w *worker) writeLabel(rec *fsmstorage.Volume) {
	path := w.files().labelPath(rec.Config.UUID)
	b, err := json.Marshal(rec.Label())
	switch old, missing := os.ReadFile(path); {
	case err != nil:
	case missing != nil:
		err = os.WriteFile(path, b, 0o600)
	case !bytes.Equal(old, b): // a crash must not destroy the identity in the existing file
		err = durable.WriteFile(path, b, 0o600)
	}
	if err != nil {
		w.log.Warn("cannot write the label file that names a replica's volume", zap.String("volume", rec.Name), zap.Error(err))
	}
}

// labelUpdate is the state of rewriting a replica's label file after the volume was renamed.
type labelUpdate struct {
	outdated bool // used only by the worker's loop
	latest   atomic.Pointer[fsmstorage.Volume]
	writing  sync.Mutex
}

// updateLabel rewrites the label file of a renamed volume once its replica is open. It writes in the
// background, because a stalled disk must not block the other volumes.
func (w *worker) updateLabel(v *volume, rec *fsmstorage.Volume) {
	if !v.label.outdated || v.member == nil {
		return
	}
	v.label.outdated = false
	v.label.latest.Store(rec)
	w.wg.Go(func() {
		v.label.writing.Lock()
		defer v.label.writing.Unlock()
		w.writeLabel(v.label.latest.Load())
	})
}
