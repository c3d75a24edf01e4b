package cman

import (
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// unfence readmits a node that is being kept out of the cluster. For a member, it restores access
// through the member's fence devices.
func (a *App) unfence(node string, verbose bool) int {
	t, err := call(a, api.RouteUnfence, api.Unfence{Node: node, Operator: a.name})
	for _, r := range t.Results {
		if verbose || !r.OK {
			fmt.Fprintf(a.Err, "unfence %s %s: %s\n", clean(node), clean(strings.TrimSpace(r.Method+" "+r.Device)), clean(r.Text))
		}
	}
	if err == nil && t.OK {
		fmt.Fprintf(a.Err, "unfence %s success\n", clean(node))
		return 0
	}
	fmt.Fprintf(a.Err, "unfence %s failed\n", clean(node))
	if err == nil {
		return a.refuse("clusteradm fence device list", "at least one fence device failed to unfence %s", clean(node))
	}
	e := api.AsError(err)
	return a.refuse(e.Next, "%s", clean(e.Message))
}
