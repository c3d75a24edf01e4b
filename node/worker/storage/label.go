package storage

import (
	"bytes"
	"encoding/json"
	"os"

	"go.uber.org/zap"

	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// writeLabel writes a file next to a replica that identifies its volume. The file is not needed as long
// as the Raft log exists, so it is not synced, and a failed write is retried at the next open.
func (w *worker) writeLabel(rec *fsmstorage.Volume) {
	path := w.files().labelPath(rec.Config.UUID)
	b, err := json.Marshal(rec.Label())
	if old, e := os.ReadFile(path); err == nil && e == nil && bytes.Equal(old, b) {
		return
	}
	if err == nil {
		err = os.WriteFile(path, b, 0o600)
	}
	if err != nil {
		w.log.Warn("cannot write the label file that names a replica's volume", zap.String("volume", rec.Name), zap.Error(err))
	}
}
