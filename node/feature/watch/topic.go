package watch

import (
	"encoding/json"
	"fmt"
	"hash/maphash"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/listquery"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// topic is a document, or a page of a list.
type topic struct {
	url    string // as the client spelled it
	target string // the path and query of its source
	route  *api.Declaration
	query  *listquery.Query // nil for a document

	subscribers int // guarded by hub.mu
	state       atomic.Pointer[state]
}

// parseTopic validates the URL of a topic.
func parseTopic(b backend, text string) (*topic, error) {
	invalid := func(format string, args ...any) error {
		return api.Errorf(api.CodeUsage, "", "invalid topic %.200q: %s", text, fmt.Sprintf(format, args...))
	}
	path, query, _ := strings.Cut(text, "?")
	route, err := b.ReadRoute(path)
	if err != nil || !strings.HasPrefix(path, "/v1/") || strings.Contains(text, "#") {
		return nil, invalid("must be the path of a route that %s marks as watchable", api.PathOpenAPI)
	}
	values, err := url.ParseQuery(query)
	if err != nil {
		return nil, invalid("%v", err)
	}
	t := &topic{url: text, target: path, route: route}
	if !strings.Contains(route.Path, "{") {
		t.target = route.Path // without escapes, so that all spellings share a source
	}
	l, isList := httpapi.ListingOf(route.Out)
	for name := range values {
		// The route would ignore an unknown parameter, and each variant would be read separately.
		if !slices.Contains(httpapi.QueryNames(route), name) {
			return nil, invalid("the route has no parameter %.40q", name)
		}
	}
	if route.Path == api.PathSessions {
		// The details would make every storage worker collect all of its statistics once a second.
		values.Set("brief", "1")
	}
	if isList {
		if t.query, err = l.ParseQuery(values); err != nil {
			return nil, invalid("%v", err)
		}
		for _, name := range listquery.Parameters {
			// Without parameters, the audit log returns only its newest entries.
			if route.Path != api.PathAudit || name == "fields" {
				values.Del(name)
			}
		}
	}
	if len(values) > 0 {
		t.target += "?" + values.Encode()
	}
	return t, nil
}

// state is the result of evaluating a topic for one reading. It does not change afterwards, except
// for content.events.
type state struct {
	// version changes with the content. Versions are unique within the hub.
	version uint64
	// oldest is the oldest version from which the changes can be computed.
	oldest uint64
	// keysVersion is the version in which keys last changed.
	keysVersion uint64
	// hash covers everything except the keys and the rows.
	hash uint64
	keys []string // nil unless the content is a list
	rows map[string]row

	*content // nil while the topic has no subscribers
}

type row struct{ hash, version uint64 }

// content is the part of a state that only subscribers need.
type content struct {
	reading *reading
	head    api.WatchEvent // the event without keys and rows
	items   []json.RawMessage
	// events caches the encoded events by the version that the client has. It is guarded by hub.work.
	events map[uint64][]byte
}

// dropContent keeps only what a resumed stream needs. The topic must have no subscribers.
func (t *topic) dropContent() {
	if old := t.state.Load(); old != nil {
		s := *old
		s.content = nil
		t.state.Store(&s)
	}
}

var seed = maphash.MakeSeed()

// evaluate returns the state of t for the reading r. The caller holds h.work.
func (h *hub) evaluate(t *topic, r *reading) *state {
	old := t.state.Load()
	if old != nil && old.content != nil && old.reading == r {
		return old
	}
	c, keys, err := t.contentOf(r)
	if err != nil {
		c, keys = &content{head: api.WatchEvent{Type: api.WatchFailure, Error: httpapi.Error(err)}}, nil
	}
	c.reading, c.events = r, map[uint64][]byte{}
	c.head.Topic, c.head.Time, c.head.Stale, c.head.Index = t.url, r.time, r.stale, r.index

	h.version++
	next := h.version
	s := &state{version: next, oldest: next, keysVersion: next, keys: keys, rows: make(map[string]row, len(keys)), content: c}
	var failure api.Error
	if c.head.Error != nil {
		failure = *c.head.Error
	}
	s.hash = maphash.String(seed, fmt.Sprintf("%t %d %q %#v %s", r.stale, c.head.Total, c.head.Next, failure, c.head.Document))
	if old == nil || (old.keys == nil) != (keys == nil) {
		old = &state{oldest: next, keysVersion: next, version: next}
	}
	changed := s.hash != old.hash || !slices.Equal(keys, old.keys)
	if slices.Equal(keys, old.keys) {
		s.keysVersion = old.keysVersion
	}
	for i, key := range keys {
		now := row{maphash.Bytes(seed, c.items[i]), next}
		if before, ok := old.rows[key]; ok && before.hash == now.hash {
			now = before
		}
		s.rows[key], changed = now, changed || now.version == next
	}
	if !changed {
		s.version = old.version
	}
	s.oldest = old.oldest
	t.state.Store(s)
	return s
}

// contentOf selects and encodes what t shows of the reading r. The keys are nil unless that is a list.
func (t *topic) contentOf(r *reading) (c *content, keys []string, err error) {
	if r.err != nil {
		return nil, nil, r.err
	}
	c = &content{head: api.WatchEvent{Type: api.WatchReload}}
	if t.query == nil {
		c.head.Document, err = json.Marshal(r.document)
		return c, nil, err
	}
	page := r.list.Select(t.query)
	c.head.Total, c.head.Next, c.items = page.Total, page.Next, make([]json.RawMessage, len(page.Indexes))
	for n, i := range page.Indexes {
		if c.items[n], err = t.query.Encode(r.list.Items.Index(i)); err != nil {
			return nil, nil, err
		}
	}
	return c, t.query.Keys(r.list.Items, page.Indexes), nil
}

// eventSince returns the event that updates a client from the version sent, as the lines of a
// server-sent event without an ID. The caller holds hub.work.
func (s *state) eventSince(sent uint64) ([]byte, error) {
	if s.keys == nil || sent < s.oldest || sent > s.version {
		sent = 0
	}
	if b := s.events[sent]; b != nil {
		return b, nil
	}
	event := s.head
	if sent > 0 {
		event.Type = api.WatchRows
	}
	if s.keysVersion > sent {
		event.Keys = s.keys
	}
	for i, key := range s.keys {
		if s.rows[key].version > sent {
			event.Rows = append(event.Rows, api.WatchRow{Key: key, Item: s.items[i]})
		}
	}
	b, err := encodeEvent(event)
	s.events[sent] = b
	return b, err
}

func encodeEvent(event api.WatchEvent) ([]byte, error) {
	data, err := json.Marshal(event)
	if err != nil {
		return nil, fmt.Errorf("encode an event: %w", err)
	}
	return fmt.Appendf(nil, "event: %s\ndata: %s\n\n", event.Type, data), nil
}

// update returns the event that the subscriber needs now, or nil if there is none.
func (h *hub) update(sub *subscription) ([]byte, error) {
	latest := sub.source.latest.Load()
	if s := sub.topic.state.Load(); latest == nil || s != nil && s.content != nil && s.reading == latest && s.version == sub.sent {
		return nil, nil
	}
	h.work.Lock()
	defer h.work.Unlock()
	defer func(began time.Time) { sub.source.work.Add(int64(time.Since(began))) }(time.Now())
	s := h.evaluate(sub.topic, sub.source.latest.Load()) // the reading may have changed during the wait
	if s.version == sub.sent {
		return nil, nil
	}
	event, err := s.eventSince(sub.sent)
	sub.sent = s.version
	return event, err
}
