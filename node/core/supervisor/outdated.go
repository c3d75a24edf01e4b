package supervisor

import (
	"context"
	"encoding/json"
	"path/filepath"
	"strings"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// formatWithSetAside is the first format of a worker that sets diverged replicas aside. Such a worker
// does so in every cluster format.
const formatWithSetAside = 4

// stopIfOutdated shuts down an old storage worker that must not receive a state, and reports whether
// it did. Run then starts a new worker. The leader refuses most operations that lead to such a state,
// but it cannot check the worker of a node that is absent.
func (w *Workers) stopIfOutdated(ctx context.Context, c *ipc.Control, s ipc.State) bool {
	if c.Hello.Kind != ipc.Storage || c.Hello.Protocol >= ipc.Protocol {
		return false
	}
	object := w.unsupported(ipc.FormatOf(c.Hello.Protocol), &s)
	if object == "" {
		return false
	}
	w.Log.Warn("restarting an old storage worker that does not support the cluster state",
		zap.String("object", object), zap.Int("pid", c.Hello.PID))
	if c.Shutdown() == nil {
		<-ctx.Done() // the worker closes the connection when it exits
	}
	return true
}

// unsupported describes an object in s that a storage worker of the given format would mishandle. It
// returns "" if there is none.
func (w *Workers) unsupported(format uint32, s *ipc.State) string {
	var rest storage.State
	if format < storage.FormatWithAddresses && json.Unmarshal(s.Storage, &rest) == nil && len(rest.Addresses) > 0 {
		return "floating addresses" // SAFETY §4.22
	}
	for id, record := range s.Volumes {
		var v storage.Volume
		if json.Unmarshal(record, &v) != nil || v.Shown(s.Node) && format < neededFormat(&v, s.Node) {
			return "volume " + id
		}
		if format < formatWithSetAside && w.lostPromotion(&v, s.Node) {
			return "diverged replica of volume " + id
		}
	}
	return ""
}

// neededFormat returns the format below which the storage worker on node is restarted for a volume.
// Among the features of format 3, only those count with which an older worker would store plaintext,
// let hosts write to a view, or serve incomplete data.
func neededFormat(v *storage.Volume, node string) uint32 {
	switch format := status.FormatToServe(v); {
	case format > storage.FormatWithSnapshots:
		return format
	case v.Encrypted || v.IsView() || v.IsFilling(node) || v.Withheld():
		return storage.FormatWithSnapshots
	}
	return 0
}

// lostPromotion reports whether the replica on node has writes that a forced promotion has left out
// (SAFETY §1.48). It reads the disk, which may hang, only for a lineage from core.ForcedLineage.
func (w *Workers) lostPromotion(v *storage.Volume, node string) bool {
	c := &v.Config
	if !strings.Contains(c.Lineage, "+") || c.Other(node) == nil && v.Dropped[node] == 0 {
		return false
	}
	known, err := meta.Look(filepath.Join(w.VolumeDir, c.UUID+".rep"), c.UUID)
	return err == nil && known.Config.Lineage != c.Lineage && known.Diverged(node, c)
}
