package target

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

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
	if !scans && !accessesData(cmd) {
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
	t.s.continued.Store(h.continued[t.s.nexus])
	t.s.classified.Store(true)
}

// WriteLoss tracks which hosts need not be told any more that a volume has lost writes. A host is
// identified by its initiator name, because libiscsi has a new nexus after each reconnection.
//
// Its methods take effect immediately, so the caller can report a loss before it opens the gate. The
// zero value reports no loss.
type WriteLoss struct {
	// OnSettled is called, unless it is nil, when Settled has grown. It must not block.
	OnSettled func()

	active  atomic.Bool
	flushed sync.Map // the initiators whose flushes no longer fail
	settled sync.Map // the result of Settled
}

// Begin makes the first flush of each host fail, if that host continues without scanning the disk.
// The hosts that were settled on another server are exempt, and a further call adds to them.
func (l *WriteLoss) Begin(settled []string) {
	for _, name := range settled {
		// A name that has only scanned and read here may also belong to a guest that has continued.
		if _, here := l.settled.Load(name); !here {
			l.flushed.Store(name, true)
		}
	}
	l.active.Store(true)
}

// End forgets the loss and its hosts.
func (l *WriteLoss) End() {
	l.active.Store(false)
	l.flushed.Clear()
	l.settled.Clear()
}

// Settled returns the sorted names of the hosts that have sent a flush to this server since the loss,
// or have used the volume after a scan. On the next server, they would all seem to have continued.
func (l *WriteLoss) Settled() (names []string) {
	for key := range l.settled.Range {
		if name, ok := key.(string); ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// lostWrites returns the error for the first flush of a host whose writes may be lost. Linux repeats a
// flush after MEDIUM ERROR, which would hide the error, but not after HARDWARE ERROR. The command must
// be inside the gate, because the loss may become known while it waits there.
func (t *task) lostWrites() error {
	l := t.lu.loss
	if l == nil || !l.active.Load() || !accessesData(t.cdb.Cmd) {
		return nil
	}
	flush, continued := t.cdb.Cmd.Effect == scsi.EffectFlush, t.s.continued.Load()
	if (flush || !continued) && addName(&l.settled, t.s.name) && l.OnSettled != nil {
		l.OnSettled()
	}
	if firstFlush := flush && addName(&l.flushed, t.s.name); !firstFlush || !continued {
		return nil
	}
	t.s.log.Error("failing a flush because unflushed writes may have been lost", zap.String("volume", t.lu.volume))
	return fmt.Errorf("unflushed writes may have been lost: %w", scsi.Check(scsi.HardwareError, scsi.ASCWriteError))
}

// addName adds a name to a set and reports whether it is new. It looks the name up first, because
// LoadOrStore would allocate a key for every command.
func addName(set *sync.Map, name string) bool {
	_, known := set.Load(name)
	if !known {
		_, known = set.LoadOrStore(name, true)
	}
	return !known
}

func accessesData(cmd *scsi.Command) bool {
	return cmd.Effect == scsi.EffectRead || cmd.Effect == scsi.EffectWrite || cmd.Effect == scsi.EffectFlush
}
