package fenceagent

import (
	"context"
	"fmt"
	"io"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// manual defines the fence_manual agent. When it is run with arguments, fence_manual is the
// operator's confirmation command instead.
var manual = spec{name: "fence_manual", short: "Fence agent that waits for an operator to reset the node manually",
	long: "fence_manual waits until an operator has reset the node and confirmed this on a member of the Blockhouse " +
		"cluster (clusteradm fence_manual NODE). " +
		"It also succeeds if the cluster fences the node by another method, or if the node restarts and rejoins.",
	fallback: "off"}

func init() {
	manual.actions = []action{{"off", (*call).await}, {"reboot", (*call).await}, {"status", (*call).state},
		{"monitor", (*call).monitor}, {"metadata", nil}, {"validate-all", nil}}
}

// Manual runs fence_manual as an agent and returns its exit status.
func Manual(ctx context.Context, params map[string]string, stdout, stderr io.Writer) int {
	return manual.main(ctx, params, stdout, stderr)
}

// await waits until the node has been fenced or has rejoined in a new incarnation. It has no
// timeout of its own, and fails when the caller's timeout stops it. A node that is currently a
// member cannot have been reset yet, so it has to be lost first.
func (c *call) await() int {
	var seen uint64
	said := api.NodeState("")
	for {
		n, err := c.lookup()
		switch {
		case err != nil && api.AsError(err).Code == api.CodeNotFound:
			return c.fail("%v", err)
		case err != nil:
			// The node's state is unknown without quorum. Keep waiting, because quorum may return.
		case n.State == api.NodeFenced || seen != 0 && n.Incarnation > seen:
			fmt.Fprintf(c.out, "%s is off: %s\n", n.Name, n.Reason)
			return done
		default:
			seen = max(seen, n.Incarnation)
			if n.State != said {
				said = n.State
				fmt.Fprintf(c.err, "%s is %s. After you have reset it, run: %s\n", n.Name,
					n.State, advice.Run("fence_manual %s", n.Name))
			}
		}
		if !c.wait() {
			return c.fail("interrupted before the reset of %s was confirmed", c.node)
		}
	}
}
