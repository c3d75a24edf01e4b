package target

import (
	"sync"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// A kernel initiator logs in again after a power loss of the target, ignores the unit attention, and
// assumes that its next flush covers the writes from before. If those may be lost, that flush fails
// (SAFETY §1.53).
//
// A host that has restarted or attached the disk since has no such writes. It differs from a host that
// has continued in that it scans the disk before it uses it.

// maxContinued limits the nexuses that are classified. Later ones count as having scanned.
const maxContinued = 16 << 10

// continuedHosts classifies each nexus by its first relevant command to this server.
type continuedHosts struct {
	mu        sync.Mutex
	continued map[pr.Nexus]bool
}

// classify records whether the nexus of a command has continued, if the command shows that.
func (t *task) classify() {
	if t.s.classified.Load() {
		return
	}
	cmd := t.cdb.Cmd
	scans := cmd.Op == scsi.OpInquiry && !t.cdb.Is(scsi.FEVPD) || isReadCapacity(cmd)
	if !scans && cmd.Effect != scsi.EffectRead && cmd.Effect != scsi.EffectWrite && cmd.Effect != scsi.EffectFlush {
		return
	}
	h := &t.s.srv.hosts
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.continued == nil {
		h.continued = map[pr.Nexus]bool{}
	}
	if _, known := h.continued[t.s.nexus]; !known && len(h.continued) < maxContinued {
		h.continued[t.s.nexus] = !scans
	}
	t.s.classified.Store(true)
}

// lostWrites returns the error for the first flush of a host whose writes may be lost. Linux repeats a
// flush after MEDIUM ERROR, which would hide the error, but not after HARDWARE ERROR.
func (t *task) lostWrites() *scsi.Sense {
	if t.cdb.Cmd.Effect != scsi.EffectFlush || !t.lu.writesLost.Load() || t.admitted() != nil {
		return nil
	}
	// The name identifies the host, because libiscsi has a new nexus after each reconnection.
	if _, flushedBefore := t.lu.flushedSinceLoss.LoadOrStore(t.s.name, true); flushedBefore {
		return nil
	}
	h := &t.s.srv.hosts
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.continued[t.s.nexus] {
		return nil
	}
	t.s.log.Error("failing a flush because unflushed writes may have been lost", zap.String("volume", t.lu.volume))
	return scsi.Check(scsi.HardwareError, scsi.ASCWriteError)
}
