package target

import (
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/latency"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// logicalUnit is the SCSI view of a volume. LUN entries of several targets share it.
type logicalUnit struct {
	volume    string
	dev       block.Device
	gate      Gate
	res       Reservations
	id        Identity
	removable bool
	block     int // block size in bytes; never changes
	// placeholder is LUN.Placeholder.
	placeholder bool

	size      atomic.Int64 // as last reported to initiators
	mode      modeState
	ranges    *rangeQueue // shared with an earlier unit of the volume that still has commands
	order     taskOrder
	limit     limiter
	usage     usage
	pool      pool
	medium    mediumState
	sanitizer sanitizer
	groups    atomic.Pointer[[]scsi.PortGroup]
	serving   Serving // guarded by Server.mu

	// wait tracks how long backend calls block. It decides between running a command on the reader
	// and handing it off.
	wait latency.Wait
	// flushWait is the same for flushes.
	flushWait latency.Wait
	// knowsLoss has the nexuses that have received 29/00 in this serving incarnation.
	knowsLoss sync.Map
	powerLost atomic.Bool // serving.PowerLost, readable without Server.mu
	loss      *WriteLoss  // may be nil
	// buffered is how many bytes of Options.MaxBuffered its commands hold.
	buffered atomic.Int64
	// begun is the number of running commands that the device started asynchronously, or could
	// have.
	begun atomic.Int64
}

func newLogicalUnit(l *LUN, wg *sync.WaitGroup) *logicalUnit {
	u := &logicalUnit{volume: l.Volume, dev: l.Device, gate: l.Gate, res: l.Reservations, id: l.Identity, loss: l.Loss,
		ranges: &rangeQueue{}, removable: l.Removable, block: l.Device.Info().BlockSize, placeholder: l.Placeholder}
	if u.gate == nil {
		u.gate = Open{}
	}
	u.size.Store(u.dev.Info().Size)
	u.mode.init(u.dev.Info().Caps.WriteCache, l.NoCache, u.dev.Info().Caps.Thin, l.Reservations)
	u.pool.wg = wg
	u.medium.init()
	u.order.init()
	u.groups.Store(&l.Groups)
	u.serving = l.Serving
	u.powerLost.Store(l.Serving.PowerLost)
	u.limit.set(l.Limits)
	return u
}

// access applies the port groups, serving state and limits of l. It returns the unit attention for
// every nexus, or 0 for none. Server.mu is held.
func (u *logicalUnit) access(l *LUN) (code scsi.ASC) {
	if !slices.EqualFunc(*u.groups.Swap(&l.Groups), l.Groups, func(a, b scsi.PortGroup) bool {
		return a.State == b.State && a.Group == b.Group && a.Preferred == b.Preferred && slices.Equal(a.Ports, b.Ports)
	}) {
		code = scsi.ASCAsymmetricAccessChanged
	}
	if l.Serving.Lease != u.serving.Lease && l.Serving.Lease != 0 {
		code = scsi.ASCAsymmetricAccessChanged
		if u.knowsLoss.Clear(); l.Serving.PowerLost {
			code = scsi.ASCPowerOn
		}
	}
	u.serving = l.Serving
	u.powerLost.Store(l.Serving.PowerLost)
	u.limit.set(l.Limits)
	return code
}

// loginAttention returns the first unit attention for a new nexus. Server.mu is held.
func (u *logicalUnit) loginAttention(n pr.Nexus, knownNexus bool) scsi.ASC {
	switch _, told := u.knowsLoss.Load(n); {
	case told && u.serving.PowerLost, knownNexus && !u.serving.PowerLost:
		return scsi.ASCNexusLoss
	case u.serving.Intact:
		return ascFirstLogin
	}
	return scsi.ASCPowerOn
}

// ascFirstLogin is queued for an unknown nexus of a unit that has lost no writes. It is never sent:
// firstLoginCode replaces it.
const ascFirstLogin = scsi.ASCPowerOn | 0xFF

// firstLoginCode returns the unit attention that cmd receives for ascFirstLogin. libiscsi's tools and
// libvirt accept only 29/00. Package multipath, also in released versions, takes 29/00 for the loss of
// its unflushed writes. It opens a path with READ CAPACITY, so that command receives 29/07.
func firstLoginCode(cmd *scsi.Command) scsi.ASC {
	if isReadCapacity(cmd) {
		return scsi.ASCNexusLoss
	}
	return scsi.ASCPowerOn
}

func isReadCapacity(c *scsi.Command) bool {
	return c.Op == scsi.OpReadCapacity10 || c.Op == scsi.OpServiceActionIn16 && c.SA == scsi.SAReadCapacity16
}

func (u *logicalUnit) same(l *LUN) bool {
	g := l.Gate
	if g == nil {
		g = Open{}
	}
	return u.dev == l.Device && u.gate == g && (l.Reservations == nil || u.res == l.Reservations) &&
		u.id == l.Identity && u.removable == l.Removable && u.placeholder == l.Placeholder && u.loss == l.Loss &&
		(l.NoCache || !u.mode.noCache) // a host that has read WCE=0 must log in again before the cache is turned on
}

func (u *logicalUnit) blockSize() int { return u.block }

// blocks returns the capacity in logical blocks.
func (u *logicalUnit) blocks() uint64 {
	i := u.dev.Info()
	return uint64(i.Size / int64(i.BlockSize))
}

// entry is a row of a target's LUN map.
type entry struct {
	num      scsi.LUN
	gen      uint64
	lu       *logicalUnit
	readOnly bool
	stats    *lunStats
}

// opens reports whether e replaces old only because the volume's device has been opened. Sessions
// continue then, because a placeholder has run no command that concerns the medium.
func (e *entry) opens(old *entry) bool {
	a, b := old.lu, e.lu
	return a.placeholder && old.gen == e.gen && old.readOnly == e.readOnly && a.volume == b.volume && a.id == b.id &&
		a.block == b.block && a.removable == b.removable && (b.mode.noCache || !a.mode.noCache)
}

// mediumState is what START STOP UNIT and PREVENT ALLOW change.
type mediumState struct {
	mu      sync.Mutex
	ejected bool
	prevent map[pr.Nexus]bool
	// sanitizing is the progress of a running SANITIZE or FORMAT UNIT, or -1 if there is none.
	// sanitizeKO is set if the last one failed. busy and ko are the sense codes for these two
	// states.
	sanitizing atomic.Int64
	sanitizeKO atomic.Bool
	busy, ko   atomic.Uint32
}

func (m *mediumState) init() {
	m.prevent = map[pr.Nexus]bool{}
	m.sanitizing.Store(-1)
}

// forget clears a nexus's prevention of medium removal.
func (m *mediumState) forget(n pr.Nexus) {
	m.mu.Lock()
	delete(m.prevent, n)
	m.mu.Unlock()
}

func (m *mediumState) reset() {
	m.mu.Lock()
	clear(m.prevent)
	m.mu.Unlock()
}

// rangeQueue orders the overlapping commands of a logical unit by the time at which they were fully
// received (SAFETY §4). A command runs when no earlier command overlaps it. Reads may overlap each
// other.
type rangeQueue struct {
	mu   sync.Mutex
	list []*rangeLock // in order of arrival, granted and waiting
}

// rangeLock is a queue entry for the blocks [lo, hi).
type rangeLock struct {
	lo, hi  uint64
	excl    bool
	granted bool
	gone    bool
	t       *task         // runs when granted, unless wake is set
	wake    chan struct{} // if set, closed when granted
}

func (a *rangeLock) overlaps(b *rangeLock) bool {
	return (a.excl || b.excl) && a.lo < b.hi && b.lo < a.hi
}

// add appends l and reports whether it is granted immediately.
func (q *rangeQueue) add(l *rangeLock) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	l.granted = true
	for _, e := range q.list {
		if e.overlaps(l) {
			l.granted = false
			break
		}
	}
	q.list = append(q.list, l)
	return l.granted
}

// cancel removes l if it is still waiting, and reports whether it did. ready lists the tasks that
// may run as a result.
func (q *rangeQueue) cancel(l *rangeLock) (ok bool, ready []*task) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if l.granted || l.gone {
		return false, nil
	}
	return true, q.remove(l)
}

// release removes a granted lock and returns the tasks that may run now.
func (q *rangeQueue) release(l *rangeLock) []*task {
	q.mu.Lock()
	defer q.mu.Unlock()
	if l.gone {
		return nil
	}
	return q.remove(l)
}

func (q *rangeQueue) remove(l *rangeLock) (ready []*task) {
	l.gone = true
	at := -1
	waiting := false
	for i, e := range q.list {
		if e == l {
			at = i
		} else if !e.granted {
			waiting = true
		}
	}
	if at >= 0 {
		q.list = append(q.list[:at], q.list[at+1:]...)
		q.list[:len(q.list)+1][len(q.list)] = nil
	}
	if !waiting {
		return nil
	}
next:
	for i, e := range q.list {
		if e.granted {
			continue
		}
		for _, before := range q.list[:i] {
			if before.overlaps(e) {
				continue next
			}
		}
		e.granted = true
		if e.wake != nil {
			close(e.wake)
			continue
		}
		ready = append(ready, e.t)
	}
	return ready
}

// wholeUnit is the end of a range that extends to the end of the unit.
const wholeUnit = math.MaxUint64

// maxWorkers bounds the commands of one logical unit that are in the backend at
// the same time.
const maxWorkers = 64

// pool runs commands that can block. Workers start on demand and exit when idle, so an idle logical
// unit costs nothing.
type pool struct {
	wg      *sync.WaitGroup
	mu      sync.Mutex
	queue   []*task
	workers int
}

func (p *pool) submit(ts ...*task) {
	p.mu.Lock()
	p.queue = append(p.queue, ts...)
	for n := len(ts); n > 0 && p.workers < maxWorkers; n-- {
		p.workers++
		p.wg.Add(1)
		go p.work()
	}
	p.mu.Unlock()
}

func (p *pool) busy() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.workers > 0
}

func (p *pool) work() {
	defer p.wg.Done()
	for {
		p.mu.Lock()
		if len(p.queue) == 0 {
			p.queue = nil
			p.workers--
			p.mu.Unlock()
			return
		}
		t := p.queue[0]
		p.queue[0] = nil
		p.queue = p.queue[1:]
		p.mu.Unlock()
		if t.delayed() {
			continue
		}
		t.pooled = true
		t.run(context.Background())
	}
}
