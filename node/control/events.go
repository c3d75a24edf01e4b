package control

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// events keeps the most recent events and delivers new ones to subscribers. Events are for
// operators and tests only, and no decision depends on them.
type events struct {
	mu   sync.Mutex
	ring []api.Event // the last keepEvents
	subs map[chan api.Event]bool
}

const keepEvents = 1000

func newEvents() *events { return &events{subs: map[chan api.Event]bool{}} }

func (e *events) add(ev api.Event) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.ring = append(e.ring, ev)
	if len(e.ring) > keepEvents {
		e.ring = append(e.ring[:0:0], e.ring[len(e.ring)-keepEvents:]...)
	}
	for c := range e.subs {
		select {
		case c <- ev:
		default: // a slow subscriber loses events instead of blocking the daemon
		}
	}
}

// recent returns a copy of the stored events.
func (e *events) recent() []api.Event {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.ring)
}

func (e *events) subscribe() (past []api.Event, c chan api.Event, cancel func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	c = make(chan api.Event, 256)
	e.subs[c] = true
	return append(past, e.ring...), c, func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		delete(e.subs, c)
	}
}

// lastEvents returns how many of a node's stored events a request with the parameter last asks for.
func lastEvents(last *int) int { return *cmp.Or(last, new(keepEvents)) }

// serve streams server-sent events. It sends the stored events first and then, unless follow=0, new
// events until the client disconnects. With last=N, it sends only the newest N stored events.
func (e *events) serve(w http.ResponseWriter, r *http.Request, q api.EventQuery) {
	f, ok := w.(http.Flusher)
	if !ok {
		httpapi.WriteError(w, api.Errorf(api.CodeInternal, "", "this connection does not support streaming responses"))
		return
	}
	past, c, cancel := e.subscribe()
	defer cancel()
	past = past[max(0, len(past)-lastEvents(q.Last)):]
	w.Header().Set("Content-Type", "text/event-stream")
	w.WriteHeader(http.StatusOK)
	send := func(ev api.Event) bool {
		b, err := json.Marshal(ev)
		if err != nil {
			return false
		}
		_, err = fmt.Fprintf(w, "data: %s\n\n", b)
		return err == nil
	}
	for _, ev := range past {
		if !send(ev) {
			return
		}
	}
	f.Flush()
	if q.Follow != nil && !*q.Follow {
		return
	}
	for {
		select {
		case ev := <-c:
			if !send(ev) {
				return
			}
			f.Flush()
		case <-r.Context().Done():
			return
		}
	}
}

// event emits an event with the member's current Raft log index.
func (m *member) event(kind, text string, data map[string]any) {
	m.log.Info("event", zap.String("kind", kind), zap.String("text", text))
	m.d.events.add(api.Event{Time: m.d.clock.Wall(), Index: m.cluster.Index(), Kind: kind, Text: text, Data: data})
}
