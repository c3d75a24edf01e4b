package webui

import (
	"context"
	"maps"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/blockhouse-san/blockhouse/api"
)

// These limits keep browsers from taking the processor away from Raft and the leases. They apply to
// the requests that reach the control process.
const (
	addressRate  = 100 // requests per second from one address
	addressBurst = 500
	totalRate    = 500 // requests per second from all addresses
	totalBurst   = 1000
	// addressRunning limits the requests of one address that are in progress, including streams. It is
	// well below the number of connections to the control process.
	addressRunning = 256
	// longestWait is how long a request may wait for the total rate, or for a password to be hashed.
	longestWait = 30 * time.Second
)

// limits shares the control process and the hashing of passwords between addresses.
type limits struct {
	total   *rate.Limiter
	hashing chan struct{} // holds a value while a password is hashed

	mu      sync.Mutex
	sources map[netip.Prefix]*source
	swept   time.Time
}

// source is what one IPv4 address or one IPv6 network may still use.
type source struct {
	requests *rate.Limiter
	running  atomic.Int32
	// hashing admits one password at a time to the common queue, so that a flood from one address
	// delays the other addresses by only one hash.
	hashing chan struct{}
}

func newLimits() *limits {
	return &limits{total: rate.NewLimiter(totalRate, totalBurst), hashing: make(chan struct{}, 1),
		sources: map[netip.Prefix]*source{}}
}

func (l *limits) sourceOf(address netip.Addr) *source {
	key := netip.PrefixFrom(address, min(address.BitLen(), 64)).Masked()
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := time.Now(); now.Sub(l.swept) > 10*time.Second {
		l.swept = now
		maps.DeleteFunc(l.sources, func(_ netip.Prefix, s *source) bool {
			return s.requests.Tokens() >= addressBurst && len(s.hashing) == 0 && s.running.Load() == 0
		})
	}
	s := l.sources[key]
	if s == nil {
		s = &source{requests: rate.NewLimiter(addressRate, addressBurst), hashing: make(chan struct{}, 1)}
		l.sources[key] = s
	}
	return s
}

func errBusy() error {
	return api.Errorf(api.CodeConflict, "repeat the request later", "the web console has received too many requests").
		WithReason(api.ReasonRateLimit)
}

// admit returns an error if a request from address exceeds the limits.
func (l *limits) admit(ctx context.Context, address netip.Addr) error {
	ctx, cancel := context.WithTimeout(ctx, longestWait)
	defer cancel()
	if !l.sourceOf(address).requests.Allow() || l.total.Wait(ctx) != nil {
		return errBusy()
	}
	return nil
}

// exclusively runs hash when no other password is being hashed.
func (l *limits) exclusively(ctx context.Context, address netip.Addr, hash func()) error {
	ctx, cancel := context.WithTimeout(ctx, longestWait)
	defer cancel()
	for _, turn := range []chan struct{}{l.sourceOf(address).hashing, l.hashing} {
		select {
		case turn <- struct{}{}:
			defer func() { <-turn }()
		case <-ctx.Done():
			return errBusy()
		}
	}
	hash()
	return nil
}
