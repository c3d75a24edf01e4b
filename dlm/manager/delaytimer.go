package manager

import (
	"sync"
	"time"
)

// patience is how long a non-urgent frame is delayed so that it can be batched with others, because
// each send wakes a process. The timer also causes a wakeup, which is usually needless. At one
// millisecond, the timer caused a seventh of all wakeups on the master of a contended lock.
const patience = 4 * time.Millisecond

// delayTimer is a timer that calls do after a delay of patience.
type delayTimer struct {
	do func()

	mu    sync.Mutex
	t     *time.Timer
	waits bool // t is running
	over  bool
}

// schedule schedules a call of do within patience.
func (l *delayTimer) schedule() {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.waits || l.over:
		return
	case l.t == nil:
		l.t = time.AfterFunc(patience, l.due)
	default:
		l.t.Reset(patience)
	}
	l.waits = true
}

func (l *delayTimer) due() {
	l.mu.Lock()
	l.waits = false
	l.mu.Unlock()
	l.do()
}

func (l *delayTimer) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.over = true
	if l.t != nil {
		l.t.Stop()
	}
}
