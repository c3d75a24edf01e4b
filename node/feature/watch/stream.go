package watch

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// A client that does not accept writeChunk bytes within writeTimeout is disconnected.
const (
	writeTimeout = 10 * time.Second
	writeChunk   = 32 << 10
)

// serve streams the topics of a request.
func (h *hub) serve(w http.ResponseWriter, r *http.Request, q api.WatchQuery) {
	topics, err := h.parseTopics(q.Topics)
	if err != nil {
		httpapi.WriteError(w, err)
		return
	}
	wake := make(chan struct{}, 1)
	subs, err := h.subscribe(httpapi.CallerOf(r.Context()).Principal, topics, wake)
	if err != nil {
		httpapi.WriteError(w, err)
		return
	}
	defer h.unsubscribe(subs, wake)
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(h.ctx, cancel)()

	s := &stream{hub: h, w: w, subs: subs, name: h.streamName(topics)}
	// A browser that reconnects repeats the URL and adds the header, which is then the newer ID.
	s.resume(cmp.Or(r.Header.Get("Last-Event-ID"), q.Resume))
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("Connection", "close") // the connection keeps its write deadline
	// An error means that the client is gone or may no longer read, so there is no one to report it to.
	_ = s.run(ctx, wake, func() error { return h.authorize(ctx) })
}

// parseTopics validates the URLs of a stream's topics.
func (h *hub) parseTopics(urls []string) (topics []*topic, err error) {
	urls = slices.Compact(slices.Sorted(slices.Values(urls)))
	if len(urls) > api.MaxWatchTopics {
		return nil, api.Errorf(api.CodeUsage, "", "watch: a stream needs 1 to %d topics, such as ?topic=%s",
			api.MaxWatchTopics, api.RouteGetSummary.Path)
	}
	for _, text := range urls {
		t, err := parseTopic(h.backend, text)
		if err != nil {
			return nil, err
		}
		topics = append(topics, t)
	}
	return topics, nil
}

// streamName returns the first part of a stream's event IDs, which identifies the hub and the topics.
func (h *hub) streamName(topics []*topic) string {
	text := h.nonce
	for _, t := range topics {
		text += strconv.Quote(t.url)
	}
	sum := sha256.Sum256([]byte(text))
	return fmt.Sprintf("%x", sum[:8])
}

// stream is the response to one request. An event ID is its name and the version of each topic,
// separated by dots.
type stream struct {
	hub  *hub
	w    http.ResponseWriter
	name string
	subs []subscription
}

// resume sets the versions that the client has. With an ID of another stream, every topic begins
// with a reload.
func (s *stream) resume(id string) {
	if parts := strings.SplitN(id, ".", len(s.subs)+1); parts[0] == s.name {
		for i, part := range parts[1:] {
			if version, err := strconv.ParseUint(part, 10, 64); err == nil {
				s.subs[i].sent = version
			}
		}
	}
}

func (s *stream) idLine() []byte {
	line := []byte("id: " + s.name)
	for _, sub := range s.subs {
		line = strconv.AppendUint(append(line, '.'), sub.sent, 10)
	}
	return append(line, '\n')
}

// run sends events until ctx is done, a write fails or authorize returns an error.
func (s *stream) run(ctx context.Context, wake <-chan struct{}, authorize func() error) error {
	if err := s.send(ctx, []byte("retry: 1000\n\n")); err != nil {
		return err
	}
	heartbeat := time.NewTimer(api.WatchHeartbeatInterval)
	defer heartbeat.Stop()
	for {
		for i := range s.subs {
			event, err := s.hub.update(&s.subs[i])
			if err == nil && event != nil {
				err = s.send(ctx, s.idLine(), event)
				heartbeat.Reset(api.WatchHeartbeatInterval)
			}
			if err != nil {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-wake:
		case now := <-heartbeat.C:
			event, err := encodeEvent(api.WatchEvent{Type: api.WatchHeartbeat, Time: now})
			if err == nil {
				err = s.send(ctx, event)
			}
			if err != nil {
				return err
			}
			heartbeat.Reset(api.WatchHeartbeatInterval)
		}
		if err := authorize(); err != nil {
			return err
		}
	}
}

// send writes and flushes the parts of one event.
func (s *stream) send(ctx context.Context, parts ...[]byte) error {
	control := http.NewResponseController(s.w)
	for _, part := range parts {
		for chunk := range slices.Chunk(part, writeChunk) {
			if err := ctx.Err(); err != nil {
				return err
			}
			err := control.SetWriteDeadline(time.Now().Add(writeTimeout))
			if err == nil || errors.Is(err, http.ErrNotSupported) {
				_, err = s.w.Write(chunk)
			}
			if err != nil {
				return fmt.Errorf("send an event: %w", err)
			}
		}
	}
	return control.Flush()
}
