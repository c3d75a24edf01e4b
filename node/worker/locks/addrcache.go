package locks

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"
)

// addrCache is a nonblocking cache of node addresses. The kernel accepts only IP addresses, not
// host names. Callers must not block on DNS, because a network failure leaves lookups unanswered
// just when a lockspace must stop on time.
type addrCache struct {
	ctx  context.Context // cancels lookups
	news func()          // called when an address has changed
	// look is net.Resolver.LookupNetIP, except in tests.
	look func(ctx context.Context, network, host string) ([]netip.Addr, error)
	wg   sync.WaitGroup

	mu    sync.Mutex
	known map[string]*addrEntry // by name
}

type addrEntry struct {
	addr   netip.Addr // result of the last successful lookup
	err    error      // of the last lookup
	asked  time.Time
	asking bool
}

// refresh is the interval at which an address is resolved again. If that lookup fails, the old
// address is kept.
const refresh = 30 * time.Second

func newAddrCache(ctx context.Context, news func()) *addrCache {
	return &addrCache{ctx: ctx, news: news, look: net.DefaultResolver.LookupNetIP, known: map[string]*addrEntry{}}
}

// wait waits for all running lookups. The context must already be canceled.
func (p *addrCache) wait() { p.wg.Wait() }

// find returns the currently known IP address for host:port, and starts a lookup if one is due.
func (p *addrCache) find(hostport string) (netip.Addr, error) {
	host, _, err := net.SplitHostPort(hostport)
	if err != nil {
		return netip.Addr{}, err
	}
	if a, err := netip.ParseAddr(host); err == nil {
		return a, nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	at := p.known[host]
	if at == nil {
		at = &addrEntry{err: fmt.Errorf("host name %s is not resolved yet", host)}
		p.known[host] = at
	}
	due := refresh
	if !at.addr.IsValid() {
		due = time.Second
	}
	if !at.asking && time.Since(at.asked) >= due && p.ctx.Err() == nil {
		at.asking = true
		p.wg.Go(func() { p.startLookup(host, at) })
	}
	if !at.addr.IsValid() {
		return netip.Addr{}, at.err
	}
	return at.addr, nil
}

func (p *addrCache) startLookup(host string, at *addrEntry) {
	ctx, cancel := context.WithTimeout(p.ctx, 5*time.Second)
	defer cancel()
	as, err := p.look(ctx, "ip", host)
	addr, err := usable(host, as, err)

	p.mu.Lock()
	at.asked, at.asking, at.err = time.Now(), false, err
	changed := err == nil && addr != at.addr
	if changed {
		at.addr = addr
	}
	p.mu.Unlock()
	if changed {
		p.news()
	}
}

// usable returns the first address that other hosts can reach. It skips loopback addresses because
// Debian maps a host's own name to 127.0.1.1.
func usable(host string, as []netip.Addr, err error) (netip.Addr, error) {
	if err != nil {
		return netip.Addr{}, err
	}
	for _, a := range as {
		if a = a.Unmap(); !a.IsLoopback() {
			return a, nil
		}
	}
	return netip.Addr{}, fmt.Errorf("host name %s resolves to %v on this node, which other nodes cannot reach; "+
		"set listen.advertise to an IP address", host, as)
}
