package nas

import (
	"context"
	"maps"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nas/sharecheck"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// The server opens its shares as a client does. A failure is only reported, because a restart or a move
// of the service would interrupt the clients of all other shares.

const (
	checkInterval = 10 * time.Second
	// confirmDelay is the pause before the round that confirms a new failure.
	confirmDelay = 2 * time.Second
	checkTimeout = 20 * time.Second
	// checksPerRound limits the working endpoints that one round opens.
	checksPerRound = 32
)

// endpoint is a share with one of its protocols.
type endpoint struct {
	share string
	port  uint16
}

// shareChecks runs one round of checks at a time.
type shareChecks struct {
	results  chan map[endpoint]error // of the round in progress, or nil
	next     time.Time               // when the next round is due
	position int                     // where the next round continues among the endpoints
	all      bool                    // the next round opens all endpoints
	// failures has the endpoints whose last check has failed. The error is nil until a second check
	// has failed too, because a check can race with a change of the configuration.
	failures map[endpoint]error
}

// poll takes the results of a round that has ended, or starts a round that is due.
func (c *shareChecks) poll(ctx context.Context, s *server) {
	endpoints := s.endpoints()
	select {
	case results := <-c.results:
		c.results, c.next = nil, time.Now().Add(c.record(results))
	default:
	}
	maps.DeleteFunc(c.failures, func(e endpoint, _ error) bool { return !slices.Contains(endpoints, e) })
	s.status.Failures = c.report(endpoints)
	if c.results == nil && time.Now().After(c.next) {
		// The status already has the reason why a daemon is not running.
		chosen := slices.DeleteFunc(c.choose(endpoints), func(e endpoint) bool { return !s.serves(e.port) })
		results := make(chan map[endpoint]error, 1)
		c.results = results
		s.background.Go(func() { results <- openEndpoints(ctx, chosen) })
	}
}

// interrupt reports the endpoints of a port as failed until a check succeeds. It discards the round in
// progress. The next round begins when the server has had the time to start its daemon again.
func (c *shareChecks) interrupt(s *server, port uint16, why error) {
	if c.failures == nil {
		c.failures = map[endpoint]error{}
	}
	for _, e := range s.endpoints() {
		if e.port == port {
			c.failures[e] = why
		}
	}
	c.results, c.next, s.status.Failures = nil, time.Now().Add(confirmDelay), c.report(s.endpoints())
}

// endpoints returns the endpoints that should work.
func (s *server) endpoints() (out []endpoint) {
	for _, share := range nasconf.Sorted(s.readyShares().Shares) {
		if len(share.NFS) > 0 {
			out = append(out, endpoint{share.Name, nashost.PortNFS})
		}
		if share.SMB {
			out = append(out, endpoint{share.Name, nashost.PortSMB})
		}
	}
	return out
}

// choose returns the endpoints that have failed, and the next ones of the others.
func (c *shareChecks) choose(endpoints []endpoint) (chosen []endpoint) {
	if len(endpoints) > 0 {
		c.position %= len(endpoints)
	}
	for i, e := range endpoints {
		if _, failed := c.failures[e]; c.all || failed || (i-c.position+len(endpoints))%len(endpoints) < checksPerRound {
			chosen = append(chosen, e)
		}
	}
	c.position, c.all = c.position+checksPerRound, false
	return chosen
}

// record applies the results of a round, and returns the pause until the next round. After a new
// failure, that round opens all endpoints, because most causes affect many shares.
func (c *shareChecks) record(results map[endpoint]error) time.Duration {
	if c.failures == nil {
		c.failures = map[endpoint]error{}
	}
	for e, err := range results {
		switch _, failed := c.failures[e]; {
		case err == nil:
			delete(c.failures, e)
		case failed:
			c.failures[e] = err
		default:
			c.failures[e], c.all = nil, true
		}
	}
	if c.all {
		return confirmDelay
	}
	return checkInterval
}

// report returns nashost.Status.Failures.
func (c *shareChecks) report(endpoints []endpoint) map[string]string {
	out := map[string]string{}
	for _, e := range endpoints {
		if err := c.failures[e]; err != nil {
			if out[e.share] != "" {
				out[e.share] += "; "
			}
			out[e.share] += "the health check over " + nashost.ProtocolOf(e.port) + " fails: " + err.Error()
		}
	}
	return out
}

func openEndpoints(ctx context.Context, endpoints []endpoint) map[endpoint]error {
	results := map[endpoint]error{}
	for port, login := range map[uint16]sharecheck.Login{nashost.PortNFS: sharecheck.NFS,
		nashost.PortSMB: sharecheck.SMB(nasconf.CheckUser, checkPassword)} {
		var shares []string
		for _, e := range endpoints {
			if e.port == port {
				shares = append(shares, e.share)
			}
		}
		c := sharecheck.Client{Address: net.JoinHostPort(nasconf.CheckAddress, strconv.Itoa(int(port))),
			Timeout: checkTimeout, Login: login}
		for share, err := range c.Open(ctx, shares) {
			results[endpoint{share, port}] = err
		}
	}
	return results
}
