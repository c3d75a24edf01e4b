package manager

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/local"
)

// holders returns the locks that all members of a lockspace have on a resource, or on all resources
// if resource is "". This node does not need to be a member.
func (m *Manager) holders(ctx context.Context, name, resource string) (all []local.Holder, err error) {
	if s := m.space(name); s != nil {
		if err := s.call(func() { all = s.list(resource) }); err != nil {
			return nil, err
		}
	}
	for _, id := range m.sharers(name) {
		if id == m.o.ID {
			continue
		}
		l := m.link(id)
		more, err := l.query(ctx, lockQuery{Space: name, Resource: resource})
		if err != nil {
			if !l.shared.Load() {
				l.shutDown() // otherwise the link would keep redialing
			}
			return nil, err
		}
		all = append(all, more...)
	}
	slices.SortStableFunc(all, inOrder)
	return all, nil
}

// lockQuery is a query for the locks of another manager's clients.
type lockQuery struct {
	Space    string `json:"space"`
	Resource string `json:"resource,omitempty"`
}

type queryResponse struct {
	Locks []local.Holder `json:"locks"`
	Error string         `json:"error,omitempty"`
}

// pendingQueries tracks the queries that are waiting for an answer.
type pendingQueries struct {
	sync.Mutex
	last    uint64
	pending map[uint64]chan queryResponse
}

// query sends a query to the other node and waits for its answer.
func (l *link) query(ctx context.Context, q lockQuery) ([]local.Holder, error) {
	b, err := json.Marshal(q)
	if err != nil {
		return nil, err
	}
	qs, got := &l.m.asked, make(chan queryResponse, 1)
	qs.Lock()
	qs.last++
	n := qs.last
	qs.pending[n] = got
	qs.Unlock()
	defer func() {
		qs.Lock()
		delete(qs.pending, n)
		qs.Unlock()
	}()

	l.frame(frameAsk, n, b, false)
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	look := time.NewTicker(answerTime / 50)
	defer look.Stop()
	for {
		select {
		case a := <-got:
			if a.Error != "" {
				return nil, errors.New(a.Error)
			}
			return a.Locks, nil
		case <-look.C:
			if !slices.Contains(l.m.sharers(q.Space), l.id) {
				return nil, nil // the node has failed or left, so its locks are unknown
			}
		case <-ctx.Done():
			return nil, fmt.Errorf("the lock manager on %s does not respond: %w", l.m.nameOf(l.id), ctx.Err())
		}
	}
}

// respond responds to another manager's query with the locks of this node's clients.
func (m *Manager) respond(to uint32, number uint64, ask []byte) {
	var q lockQuery
	var a queryResponse
	err := json.Unmarshal(ask, &q)
	if s := m.space(q.Space); s != nil && err == nil {
		err = s.call(func() { a.Locks = s.list(q.Resource) })
	}
	if err != nil {
		a.Error = err.Error()
	}
	b, err := json.Marshal(a)
	if err == nil && len(b) > maxFrame/2 {
		b, err = json.Marshal(queryResponse{Error: fmt.Sprintf("too many locks to list (%d)", len(a.Locks))})
	}
	if err != nil {
		m.o.Log.Error("cannot encode the list of local locks", zap.Error(err))
		return
	}
	m.link(to).frame(frameAnswer, number, b, false)
}
