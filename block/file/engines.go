package file

import (
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/kernel/aio"
)

// An AIO engine has one goroutine that completes its requests and sends the responses. Quiet stores
// share an engine, and a busy store gets its own, so that busy stores use several processors and do not
// delay each other. Requests that find no slot in either engine run on threads. All engines of a process
// take at most 9,216 of the system's 65,536 slots (fs.aio-max-nr).
const (
	sharedSlots   = 1024
	ownSlots      = 256
	maxOwnEngines = 32

	// A store is busy if it submits busyRequests within busyTime. Another store may take its engine when it
	// has not been busy for quietTime.
	busyRequests = 1024
	busyTime     = time.Second
	quietTime    = 10 * time.Second
)

// kernel holds the AIO engines of the process. They exist while at least one store uses them, so an
// engine can change its owner while it has requests in flight.
var kernel struct {
	sync.Mutex
	shared *aio.Engine
	own    []*ownEngine
	users  int
}

// ownEngine is an engine for one busy store.
type ownEngine struct {
	*aio.Engine
	owner  *engine // nil if the store was closed
	busyAt time.Time
}

// engine is one store's reference to the AIO engines.
type engine struct {
	shared   atomic.Pointer[aio.Engine] // nil if the kernel or a container forbids AIO
	own      atomic.Pointer[ownEngine]
	asked    atomic.Bool
	requests atomic.Int64 // since countedAt

	// The remaining fields are guarded by kernel.
	countedAt time.Time
	over      bool
}

// get returns the shared engine, or nil.
func (g *engine) get(log *zap.Logger) *aio.Engine {
	if g.asked.Load() {
		return g.shared.Load()
	}
	kernel.Lock()
	defer kernel.Unlock()
	if g.asked.Load() || g.over {
		return g.shared.Load()
	}
	if kernel.shared == nil {
		var err error
		if kernel.shared, err = aio.New(sharedSlots); err != nil {
			log.Warn("asynchronous I/O is not available; using blocking I/O instead", zap.Error(err))
		}
	}
	if kernel.shared != nil {
		kernel.users++
		g.shared.Store(kernel.shared)
	}
	g.countedAt = time.Now()
	g.asked.Store(true)
	return kernel.shared
}

// submit starts the first n requests and returns n. get must have returned an engine.
func (g *engine) submit(rs []*aio.Request) (n int) {
	if g.requests.Add(int64(len(rs))) >= busyRequests {
		g.checkLoad(time.Now())
	}
	if e := g.own.Load(); e != nil {
		n = e.Submit(rs)
	}
	return n + g.shared.Load().Submit(rs[n:])
}

// checkLoad gives a busy store its own engine, if one is available.
func (g *engine) checkLoad(now time.Time) {
	kernel.Lock()
	defer kernel.Unlock()
	busy := g.requests.Swap(0) >= busyRequests && now.Sub(g.countedAt) <= busyTime
	g.countedAt = now
	if !busy {
		return
	}
	e := g.own.Load()
	if e == nil {
		e = spareEngine(now)
	}
	if e != nil {
		e.owner, e.busyAt = g, now
		g.own.Store(e)
	}
}

// spareEngine returns an engine that no busy store owns, or nil. The caller holds kernel.
func spareEngine(now time.Time) *ownEngine {
	for _, e := range kernel.own {
		if e.owner == nil {
			return e
		}
		if now.Sub(e.busyAt) > quietTime && e.Idle() { // a hung store keeps its engine
			e.owner.own.Store(nil)
			return e
		}
	}
	if len(kernel.own) == maxOwnEngines {
		return nil
	}
	created, err := aio.New(ownSlots)
	if err != nil {
		return nil // other programs use the system's slots, and the shared engine still works
	}
	e := &ownEngine{Engine: created}
	kernel.own = append(kernel.own, e)
	return e
}

// end releases the reference. The store must be closed and have no I/O in flight.
func (g *engine) end() {
	kernel.Lock()
	defer kernel.Unlock()
	g.over = true
	if e := g.own.Swap(nil); e != nil {
		e.owner = nil
	}
	if g.shared.Swap(nil) == nil {
		return
	}
	if kernel.users--; kernel.users > 0 {
		return
	}
	var closing sync.WaitGroup // each Close waits tens of milliseconds for the kernel
	for _, e := range kernel.own {
		closing.Go(func() { _ = e.Close() })
	}
	_ = kernel.shared.Close()
	closing.Wait()
	kernel.shared, kernel.own = nil, nil
}
