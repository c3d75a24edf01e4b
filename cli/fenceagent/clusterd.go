package fenceagent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// clusterd defines the fence_clusterd agent.
var clusterd = spec{name: "fence_clusterd", short: "Fence agent for Blockhouse target-level fencing",
	long: "fence_clusterd evicts a node from a Blockhouse cluster. " +
		"Every iSCSI target revokes the access of the node's initiator and completes or aborts its outstanding commands. " +
		"Only then is the node reported as off, although it stays powered on. " +
		"The on action allows the node to rejoin. Run the agent on any cluster member except the node being fenced.",
	fallback: "off"}

func init() {
	clusterd.actions = []action{{"on", (*call).unfence}, {"off", (*call).fenceOff}, {"status", (*call).state},
		{"monitor", (*call).monitor}, {"list", (*call).list}, {"list-status", (*call).listStatus}, {"metadata",
			nil}, {"validate-all", nil}}
}

// Clusterd runs fence_clusterd and returns its exit status.
func Clusterd(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	if clusterd.usage(args, stdout) {
		return done
	}
	params, err := arguments(args)
	if len(args) == 0 {
		params, err = Options(stdin)
	}
	if err != nil {
		fmt.Fprintf(stderr, "%s: %v\n", clusterd.name, err)
		return failed
	}
	return clusterd.main(ctx, params, stdout, stderr)
}

// repeat retries a request until the cluster accepts or rejects it. The node being fenced may be
// the leader, and electing a new leader takes time.
func repeat[Q, R any](c *call, route api.Endpoint[Q, R], q Q) (R, error) {
	for {
		ctx, cancel := context.WithTimeout(c.ctx, requestTimeout)
		v, err := api.Call(ctx, c.cl, route, q)
		cancel()
		if err == nil {
			return v, nil
		}
		if e := api.AsError(err); e.Code != api.CodeNoQuorum && e.Code != api.CodeTimeout || !c.wait() {
			return v, err
		}
	}
}

// operator returns the operator name that is recorded in the fencing history.
func (c *call) operator() string {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	return c.name + "@" + host
}

// fenceOff implements the off action. It evicts the node, keeps it from rejoining, and waits for
// the fence to be confirmed.
func (c *call) fenceOff() int {
	limit := 50 * time.Second
	if s := c.params["power_timeout"]; s != "" {
		n, err := strconv.ParseFloat(s, 64)
		if err != nil || n <= 0 || n > 86400 {
			return c.fail("invalid power_timeout %q: must be a positive number of seconds, at most 86400", s)
		}
		limit = time.Duration(n * float64(time.Second))
	}
	ctx, cancel := context.WithTimeout(c.ctx, limit)
	defer cancel()
	c.ctx = ctx
	if _, err := repeat(c, api.RouteRunFence,
		api.FenceRun{Node: c.node, Confirm: c.node, KeepOut: true, Reason: "off", Operator: c.operator()}); err != nil {
		return c.fail("%v", err)
	}
	last := "no response from the cluster"
	for {
		n, err := c.lookup()
		switch {
		case err == nil && power(n) == off:
			fmt.Fprintln(c.out, "Success: Powered OFF")
			return done
		case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded): // keep the last status instead
		case err != nil:
			last = err.Error()
		default:
			last = fmt.Sprintf("%s is %s", n.Name, n.State)
		}
		if !c.wait() {
			return c.fail("fencing of %s was not confirmed within %v: %s (see clusteradm fence list)", c.node, limit, last)
		}
	}
}

// unfence implements the on action. It allows the node back in, and the node's own clusterd then
// rejoins.
func (c *call) unfence() int {
	t, err := repeat(c, api.RouteUnfence, api.Unfence{Node: c.node, Operator: c.operator()})
	if err != nil && api.AsError(err).Code != api.CodeConflict { // a conflict means it is not kept out
		return c.fail("%v", err)
	}
	if err == nil && !t.OK {
		return c.fail("at least one fence device failed to unfence %s (retry with %s)", c.node,
			advice.Run("fence unfence %s", c.node))
	}
	fmt.Fprintln(c.out, "Success: Powered ON")
	return done
}

func (c *call) list() int       { return c.plugs(false) }
func (c *call) listStatus() int { return c.plugs(true) }

// plugs prints NODE,ALIAS lines. If status is set, it appends ",on" or ",off".
func (c *call) plugs(status bool) int {
	s, err := c.status()
	if err != nil {
		return c.fail("%v", err)
	}
	for _, n := range s.Nodes {
		fmt.Fprintf(c.out, "%s,", n.Name)
		if status {
			fmt.Fprintf(c.out, ",%s", map[int]string{done: "on", off: "off", failed: "unknown"}[power(n)])
		}
		fmt.Fprintln(c.out)
	}
	return done
}
