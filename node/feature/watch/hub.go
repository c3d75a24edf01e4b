package watch

import (
	"context"
	"crypto/rand"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
)

// These limits apply to one node. A user who is not an administrator gets half of the first three.
const (
	maxStreams = 256
	maxTopics  = 512 // topics with subscribers
	maxSources = 96
	maxReads   = 4 // reads in progress, in addition to that of the summary
	// Up to maxIdleTopics topics without subscribers are kept for idleTime, so that streams can resume.
	maxIdleTopics = 64
	idleTime      = time.Minute
)

// hub holds the sources and topics of a node, and serves their streams.
type hub struct {
	backend   backend
	authorize func(context.Context) error
	log       *zap.Logger
	// nonce is part of each event ID, so that the IDs of other nodes and processes do not match.
	nonce string

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup // the goroutines of the sources
	reads  chan struct{}  // a semaphore

	// work is held while a topic is evaluated or encoded. All streams together therefore keep at most
	// one goroutine busy, which leaves processor time for Raft and the leases.
	work    sync.Mutex
	version uint64 // the newest version of any topic; guarded by work

	mu      sync.Mutex
	streams map[chan struct{}]subscriber // by the channel that wakes the stream
	sources map[string]*source
	topics  map[string]*topic
	idle    []*topic    // oldest first
	expiry  *time.Timer // drops the idle topics
}

// subscriber describes an open stream.
type subscriber struct {
	who    api.Principal
	topics []*topic
}

func newHub(b backend, authorize func(context.Context) error, log *zap.Logger) *hub {
	h := &hub{backend: b, authorize: authorize, log: log, nonce: rand.Text(), reads: make(chan struct{}, maxReads),
		streams: map[chan struct{}]subscriber{}, sources: map[string]*source{}, topics: map[string]*topic{}}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h
}

// run ends all streams when ctx is done, and waits for the sources.
func (h *hub) run(ctx context.Context) {
	<-ctx.Done()
	h.mu.Lock()
	h.cancel()
	if h.expiry != nil {
		h.expiry.Stop()
	}
	h.mu.Unlock()
	h.wg.Wait()
}

// subscription is one topic of a stream.
type subscription struct {
	topic  *topic
	source *source
	sent   uint64 // the version of the topic that the client has; 0 if it has none
}

// subscribe registers a stream, whose channel wake then receives a value after each reading. The
// stream shares the topics that the hub has already.
func (h *hub) subscribe(who api.Principal, wanted []*topic, wake chan struct{}) ([]subscription, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ctx.Err() != nil {
		return nil, api.Errorf(api.CodeUnreachable, "repeat the request on another node", "watch: the node is stopping")
	}
	if err := h.checkLimits(wanted); err != nil {
		return nil, err
	}
	if err := h.checkShare(who, wanted); err != nil {
		return nil, err
	}
	h.streams[wake] = subscriber{who, wanted}
	subs := make([]subscription, len(wanted))
	for i, t := range wanted {
		if known := h.topics[t.url]; known != nil {
			t, h.idle = known, slices.DeleteFunc(h.idle, func(idle *topic) bool { return idle == known })
		}
		s := h.sources[t.target]
		if s == nil {
			s = &source{target: t.target, route: t.route, streams: map[chan struct{}]bool{}}
			h.wg.Go(func() { h.poll(s) })
		}
		h.topics[t.url], h.sources[t.target], s.streams[wake] = t, s, true
		t.subscribers++
		subs[i] = subscription{topic: t, source: s}
	}
	return subs, nil
}

// checkLimits returns an error if the hub cannot serve another stream. The caller holds h.mu.
func (h *hub) checkLimits(wanted []*topic) error {
	topics, added := len(h.topics)-len(h.idle), map[string]bool{}
	for _, t := range wanted {
		if known := h.topics[t.url]; known == nil || known.subscribers == 0 {
			topics++
		}
		if h.sources[t.target] == nil {
			added[t.target] = true
		}
	}
	if len(h.streams) >= maxStreams || topics > maxTopics || len(h.sources)+len(added) > maxSources {
		return api.Errorf(api.CodeConflict, "close other streams, or use another node",
			"watch: a node serves at most %d streams, with %d topics that read %d paths", maxStreams, maxTopics, maxSources).
			WithReason(api.ReasonRateLimit)
	}
	return nil
}

// checkShare returns an error if another stream would give one user more than half of a limit, so
// that a viewer cannot lock the others out. The caller holds h.mu.
func (h *hub) checkShare(who api.Principal, wanted []*topic) error {
	if who.Role == api.RoleAdmin {
		return nil
	}
	streams, topics, paths := 0, map[string]bool{}, map[string]bool{}
	count := func(all []*topic) {
		streams++
		for _, t := range all {
			topics[t.url], paths[t.target] = true, true
		}
	}
	count(wanted)
	for _, s := range h.streams {
		if s.who.Kind == who.Kind && s.who.Name == who.Name {
			count(s.topics)
		}
	}
	if streams > maxStreams/2 || len(topics) > maxTopics/2 || len(paths) > maxSources/2 {
		return api.Errorf(api.CodeConflict, "close other streams or browser tabs, or use another node",
			"watch: a node serves one user at most %d streams, with %d topics that read %d paths",
			maxStreams/2, maxTopics/2, maxSources/2).WithReason(api.ReasonRateLimit)
	}
	return nil
}

func (h *hub) unsubscribe(subs []subscription, wake chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.streams, wake)
	for _, sub := range subs {
		delete(sub.source.streams, wake)
		if sub.topic.subscribers--; sub.topic.subscribers == 0 {
			sub.topic.dropContent()
			h.idle = append(h.idle, sub.topic)
		}
	}
	h.dropIdle(maxIdleTopics)
	if h.expiry != nil {
		h.expiry.Stop()
	}
	if h.ctx.Err() == nil {
		h.expiry = time.AfterFunc(idleTime, func() {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.dropIdle(0)
		})
	}
}

// dropIdle forgets the oldest idle topics until at most keep remain. The caller holds h.mu.
func (h *hub) dropIdle(keep int) {
	n := max(0, len(h.idle)-keep)
	for _, t := range h.idle[:n] {
		delete(h.topics, t.url)
	}
	h.idle = slices.Delete(h.idle, 0, n)
}
