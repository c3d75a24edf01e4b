package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"path/filepath"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// metadataTimeout limits the reads for one state. The worker receives no lease meanwhile, so the limit is
// well below the default T_orphan (SAFETY §2.9).
const metadataTimeout = 5 * time.Second

// safeLineages has, by volume UUID, a lineage from which the local replica is known not to have diverged.
type safeLineages map[string]string

// stopIfOutdated shuts down an old storage worker that must not receive a state, and reports whether
// the state must be withheld. Run then starts a new worker. The leader refuses most operations that lead
// to such a state, but it cannot check the worker of a node that is absent.
func (w *Workers) stopIfOutdated(ctx context.Context, c *ipc.Control, s ipc.State, safe safeLineages) bool {
	if c.Hello.Kind != ipc.Storage || c.Hello.Protocol >= ipc.Protocol {
		return false
	}
	object := w.unsupported(ctx, ipc.FormatOf(c.Hello.Protocol), &s, safe)
	if ctx.Err() != nil {
		return true // the connection is closing, and the check may be incomplete
	}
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
func (w *Workers) unsupported(ctx context.Context, format uint32, s *ipc.State, safe safeLineages) string {
	var rest storage.State
	if format < storage.FormatWithAddresses && json.Unmarshal(s.Storage, &rest) == nil && len(rest.Addresses) > 0 {
		return "floating addresses" // SAFETY §4.22
	}
	deadline := w.Clock.Now().Add(metadataTimeout)
	for id, record := range s.Volumes {
		var v storage.Volume
		if json.Unmarshal(record, &v) != nil || v.Shown(s.Node) && format < neededFormat(&v, s.Node) {
			return "volume " + id
		}
		// A worker that can set replicas aside does so in every cluster format.
		if format < core.FormatWithSetAside && w.lostPromotion(ctx, &v, s.Node, safe, deadline) {
			return "possibly diverged replica of volume " + id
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

// lostPromotion reports whether the replica on node may have writes that a forced promotion has left out
// (SAFETY §1.48). It reads the disk only until the lineage is in safe, and returns true if the disk has not
// responded by the deadline.
func (w *Workers) lostPromotion(ctx context.Context, v *storage.Volume, node string, safe safeLineages, deadline env.Boot) bool {
	c := &v.Config
	if !c.Forced() || safe[c.UUID] == c.Lineage {
		return false
	}
	if c.InSync(node) && !v.Unproven() {
		safe[c.UUID] = c.Lineage
	}
	if c.Other(node) == nil && v.Dropped[node] == 0 {
		return false
	}
	var known core.Durable
	result := make(chan error, 1)
	ctx, wake := context.WithCancel(ctx)
	defer wake()
	go func() { // abandoned if the disk hangs
		defer wake()
		var err error
		known, err = meta.Look(filepath.Join(w.VolumeDir, c.UUID+".rep"), c.UUID)
		result <- err
	}()
	_ = w.Clock.Sleep(ctx, deadline.Sub(w.Clock.Now()))
	select {
	case err := <-result:
		diverged := err == nil && known.Config.Lineage != c.Lineage && known.Diverged(node, c)
		if err == nil && !diverged || errors.Is(err, fs.ErrNotExist) {
			safe[c.UUID] = c.Lineage
		}
		return diverged
	default:
		return true
	}
}
