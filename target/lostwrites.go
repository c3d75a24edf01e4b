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
	told      map[toldKey]bool
}

// toldKey identifies a flush that has failed because of lost writes.
type toldKey struct {
	nexus  pr.Nexus
	volume string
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
		h.continued, h.told = map[pr.Nexus]bool{}, map[toldKey]bool{}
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
	h, key := &t.s.srv.hosts, toldKey{t.s.nexus, t.lu.volume}
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.continued[key.nexus] || h.told[key] {
		return nil
	}
	h.told[key] = true
	t.s.log.Error("failing a flush because unflushed writes may have been lost", zap.String("volume", key.volume))
	return scsi.Check(scsi.HardwareError, scsi.ASCWriteError)
}
