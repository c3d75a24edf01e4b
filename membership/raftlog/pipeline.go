package raftlog

import (
	"sync"

	"github.com/hashicorp/raft"
)

// pipeline wraps Raft's append pipeline and consumes every response immediately, to avoid a
// deadlock (hashicorp/raft#612). Raft's pipeline delivers a response before it accepts the next
// request, and the goroutine that reads responses exits when a follower rejects a request. The
// sender would then block forever. The follower would still receive heartbeats but no entries, and
// Shutdown would wait for the sender.
type pipeline struct {
	raft.AppendPipeline
	from *contacts
	out  chan raft.AppendFuture
	stop chan struct{}
	once sync.Once
	wg   sync.WaitGroup
}

// AppendEntriesPipeline implements raft.Transport.
func (c *contacts) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	in, err := c.NetworkTransport.AppendEntriesPipeline(id, target)
	if err != nil {
		return nil, err
	}
	p := &pipeline{AppendPipeline: in, from: c, out: make(chan raft.AppendFuture), stop: make(chan struct{})}
	p.wg.Go(p.run)
	return p, nil
}

// run buffers responses until Raft reads them. The buffer stays small, because Raft stops sending
// one or two requests after it stops reading.
func (p *pipeline) run() {
	var kept []raft.AppendFuture
	for {
		var out chan raft.AppendFuture
		var next raft.AppendFuture
		if len(kept) > 0 {
			out, next = p.out, kept[0]
		}
		select {
		case f := <-p.AppendPipeline.Consumer():
			kept = append(kept, f)
		case out <- next:
			kept = kept[1:]
		case <-p.stop:
			return
		}
	}
}

// AppendEntries implements raft.AppendPipeline.
func (p *pipeline) AppendEntries(a *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if err := p.from.checkLog(); err != nil {
		return nil, err
	}
	return p.AppendPipeline.AppendEntries(a, r)
}

// Consumer implements raft.AppendPipeline.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.out }

// Close implements raft.AppendPipeline.
func (p *pipeline) Close() error {
	err := p.AppendPipeline.Close()
	p.once.Do(func() { close(p.stop) })
	p.wg.Wait()
	return err
}
