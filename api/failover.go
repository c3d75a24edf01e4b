package api

import (
	"context"
	"crypto/tls"
	"sync"
)

// failover is the state of a client that knows several nodes.
type failover struct {
	mu    sync.Mutex
	addrs []string // the node that answered last comes first

	answered func(ctx context.Context, skipped bool)
}

// DialAny returns a client for the nodes at addrs, which must not be empty. If a node is
// unreachable, has no quorum or is no longer admitted to the cluster, Do repeats the request at the
// next node. A change may therefore arrive twice, so give a creation a request ID.
//
// If answered is not nil, it is called after every request that succeeded. Its argument reports
// whether the client had to skip a node.
func DialAny(addrs []string, cfg *tls.Config, answered func(ctx context.Context, skipped bool)) *Client {
	c := DialTLS(addrs[0], cfg)
	c.nodes = &failover{addrs: addrs, answered: answered}
	return c
}

// SetAddresses replaces the nodes of a client that DialAny returned. It ignores an empty list.
func (c *Client) SetAddresses(addrs []string) {
	if c.nodes == nil || len(addrs) == 0 {
		return
	}
	c.nodes.mu.Lock()
	defer c.nodes.mu.Unlock()
	c.nodes.addrs = withFirst(addrs, c.nodes.addrs[0])
}

// withFirst returns addrs, rotated so that it begins with first if first is in it.
func withFirst(addrs []string, first string) []string {
	for i, a := range addrs {
		if a == first {
			return append(addrs[i:len(addrs):len(addrs)], addrs[:i]...)
		}
	}
	return addrs
}

// each calls try with a client for one node after the other, until a node gives a final answer.
func (f *failover) each(ctx context.Context, c *Client, try func(*Client) error) error {
	f.mu.Lock()
	addrs := f.addrs
	f.mu.Unlock()

	var best error
	for i, addr := range addrs {
		one := *c
		one.base, one.name, one.nodes = "https://"+addr, addr, nil
		err := try(&one)
		if err != nil && concernsNode(AsError(err)) {
			if best == nil || AsError(best).Code == CodeUnreachable && AsError(err).Code != CodeUnreachable {
				best = err
			}
			continue
		}

		first := addr
		if err != nil && AsError(err).Code == CodeTimeout { // this node may hang, so begin elsewhere next time
			first = addrs[(i+1)%len(addrs)]
		}
		f.mu.Lock()
		f.addrs = withFirst(f.addrs, first)
		f.mu.Unlock()
		if err == nil && f.answered != nil {
			f.answered(ctx, i > 0)
		}
		return err
	}
	return best
}

// concernsNode reports whether another node might not return the error e. A denial that concerns
// the credential itself has a Reason.
func concernsNode(e *Error) bool {
	return e.Code == CodeUnreachable || e.Code == CodeNoQuorum || e.Code == CodeDenied && e.Reason == ""
}
