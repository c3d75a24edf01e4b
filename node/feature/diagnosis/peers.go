package diagnosis

import (
	"context"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// checkPeers returns the check whether the control processes of other nodes run. A machine that refuses
// connections to its Raft port is up, and its control process is not.
func (d *Diagnosis) checkPeers() check {
	histories := map[string]history{}
	return func(context.Context) (out []status.Finding) {
		exited, old := d.exitedProcesses(), histories
		histories = map[string]history{}
		for _, node := range slices.Sorted(maps.Keys(exited)) {
			h, f := old[node], status.Finding{Kind: status.ExitedProcess, Node: node, Part: status.ControlProcess}
			if exited[node] {
				h.add(interrupted, "its Raft port has repeatedly closed and reopened")
				out = append(out, f)
			} else {
				h.add(good, "")
			}
			histories[node], f.Kind = h, status.RestartingProcess
			out = append(out, h.finding(f)...)
		}
		return out
	}
}
