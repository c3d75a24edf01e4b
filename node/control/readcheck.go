package control

import (
	"context"
	"sync"

	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// awaitCurrentState waits until the local state includes every change that any leader acknowledged
// before the call. Call it before returning a refusal or an empty result, because a newly elected
// leader may not have applied the last entries yet.
func (m *member) awaitCurrentState(ctx context.Context) error {
	return localnode.NoLeader(m.readChecks.wait(ctx, &m.wg, func() error {
		pctx, cancel := context.WithTimeout(m.ctx, m.d.cfg.Times().TTL)
		defer cancel()
		i, err := m.leaderReadIndex(pctx)
		if err == nil {
			err = m.raft.WaitApplied(pctx, i)
		}
		return err
	}))
}

// checkBatcher batches a check that costs a round trip to every node. All callers that arrive while
// one check is running share the next one, so a result is never older than the call that receives
// it. The zero value is ready to use.
type checkBatcher struct {
	mu   sync.Mutex
	next *batchedCheck // not started yet; nil if no caller is waiting
	busy bool
}

type batchedCheck struct {
	done chan struct{}
	err  error
}

// wait arranges for prove to run in a goroutine of wg and returns its result.
func (p *checkBatcher) wait(ctx context.Context, wg *sync.WaitGroup, prove func() error) error {
	p.mu.Lock()
	if p.next == nil {
		p.next = &batchedCheck{done: make(chan struct{})}
	}
	mine := p.next
	if !p.busy {
		p.busy = true
		wg.Go(func() { p.run(prove) })
	}
	p.mu.Unlock()

	select {
	case <-mine.done:
		return mine.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *checkBatcher) run(prove func() error) {
	for {
		p.mu.Lock()
		x := p.next
		p.next, p.busy = nil, x != nil
		p.mu.Unlock()
		if x == nil {
			return
		}
		x.err = prove()
		close(x.done)
	}
}
