package control

import (
	"context"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// forwarder sends the requests of this node's workers to the leader. When a node is lost, hundreds
// of volumes request a change at once. Requests that arrive while a batch is in flight are
// therefore sent together as the next batch, instead of each opening its own connection.
type forwarder struct {
	m *member

	mu      sync.Mutex
	waiting []*forwarded
	busy    bool // a goroutine is sending the waiting requests
}

type forwarded struct {
	ipc.Request
	done  chan struct{}
	reply ipc.Reply
	err   error
}

// forward submits a request and returns the Raft log index of its change. After any error other
// than a refusal by the leader, the change may or may not have been applied.
func (f *forwarder) forward(ctx context.Context, r ipc.Request) (uint64, error) {
	if _, us := f.m.leaderPeer(); us {
		return f.m.applyWorkerRequest(ctx, f.m.identity().Node, r)
	}
	q := &forwarded{Request: r, done: make(chan struct{})}
	if r.Kind != ipc.VolumeCAS { // not batched, because other kinds may block on the leader for long
		f.send(ctx, []*forwarded{q})
	} else {
		f.mu.Lock()
		f.waiting = append(f.waiting, q)
		first := !f.busy
		f.busy = true
		f.mu.Unlock()
		if first {
			f.m.wg.Go(f.run)
		}
	}
	select {
	case <-q.done:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	if q.err == nil && q.reply.Error != "" {
		q.err = &api.Error{Code: api.Code(q.reply.Code), Message: q.reply.Error}
	}
	return q.reply.Index, q.err
}

// run sends batches until no request is waiting.
func (f *forwarder) run() {
	for {
		f.mu.Lock()
		list := f.waiting
		f.waiting = nil
		f.busy = len(list) > 0
		f.mu.Unlock()
		if len(list) == 0 {
			return
		}
		f.send(f.m.ctx, list)
	}
}

func (f *forwarder) send(ctx context.Context, list []*forwarded) {
	body := make([]ipc.Request, len(list))
	for i, q := range list {
		body[i] = q.Request
	}
	replies, err := f.post(ctx, body)
	if err == nil && len(replies) != len(list) {
		err = api.Errorf(api.CodeInternal, "", "the leader sent %d replies to %d worker requests", len(replies), len(list))
	}
	for i, q := range list {
		q.err = err
		if err == nil {
			q.reply = replies[i]
		}
		close(q.done)
	}
}

// post sends a batch to the leader. It gives up when the leadership changes, because a leader that
// has lost power never responds and its successor can.
func (f *forwarder) post(ctx context.Context, body []ipc.Request) ([]ipc.Reply, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	_, changed := f.m.raft.Leadership()
	p, us := f.m.leaderPeer()
	if us || p.API == "" {
		return nil, api.Errorf(api.CodeNoQuorum, "",
			"cannot forward the worker request: no other node is known to be the leader")
	}
	go func() {
		select {
		case <-changed:
			cancel()
		case <-ctx.Done():
		}
	}()
	return api.Call(ctx, f.m.client(p), routeWorkerRequest, body)
}

var routeWorkerRequest = httpapi.NodeRoute[[]ipc.Request, []ipc.Reply]("POST", pathWorkerRequest, api.ForItself)

// workerRequested applies the requests of another node's workers concurrently.
func (m *member) workerRequested(ctx context.Context, _ api.Principal, list []ipc.Request) ([]ipc.Reply, error) {
	c := httpapi.CallerOf(ctx)
	replies := make([]ipc.Reply, len(list))
	var wg sync.WaitGroup
	for i, q := range list {
		wg.Go(func() {
			idx, err := m.applyWorkerRequest(ctx, c.ID.Name, q)
			replies[i] = ipc.Reply{Seq: q.Seq, Index: idx}
			if err != nil {
				e := httpapi.Error(err)
				replies[i].Error, replies[i].Code = e.Message, string(e.Code)
			}
		})
	}
	wg.Wait()
	return replies, nil
}

// checkWorkerRequest returns an error unless the workers of node may make a request of the given
// kind.
func (m *member) checkWorkerRequest(node, kind string) error {
	q, ok := ipc.FindRequest(kind)
	if !ok {
		return api.Errorf(api.CodeUsage, "", "unknown worker request %s: upgrade clusterd on the leader", kind)
	}
	rec, _, known := m.leaseHolderRecord(node)
	role := map[ipc.Kind]bool{ipc.Storage: rec.Roles.Storage, ipc.Locks: rec.Roles.Host, ipc.Services: rec.Roles.Host}

	switch {
	case !known:
		return api.Errorf(api.CodeDenied, "", "%s sent the worker request %s, but is not a cluster member", node, kind)
	case !role[q.Worker]:
		return api.Errorf(api.CodeDenied, "", "%s sent the worker request %s, but its roles do not include a %s worker",
			node, kind, q.Worker)
	case !rec.Active() && !q.Evicted: // its control process retries on this code until readmission
		return api.Errorf(api.CodeTimeout, "", "%s is %s; its workers will retry after the node has rejoined", node, rec.Status)
	}
	return nil
}

// applyWorkerRequest handles a worker's request on the leader by passing it to the feature that is
// registered for its kind.
func (m *member) applyWorkerRequest(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	if err := m.checkWorkerRequest(from, q.Kind); err != nil {
		return 0, err
	}
	if answer := m.workerHandlers[q.Kind]; answer != nil {
		return answer(ctx, from, q)
	}
	return 0, api.Errorf(api.CodeInternal, "", "no handler is registered for the worker request %s", q.Kind)
}
