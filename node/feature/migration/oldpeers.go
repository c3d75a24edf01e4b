package migration

import (
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// OldPeers remembers the peers that this node refuses because of their version. They explain why a node
// has no quorum although its peers are running. The zero value is ready to use.
type OldPeers struct {
	mu    sync.Mutex
	nodes map[string]bool
}

// RecordDial records the result of opening a lease stream to a peer.
func (o *OldPeers) RecordDial(peer string, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if refusal, ok := errors.AsType[*raftlog.RefusedError](err); !ok || refusal.Reason != raftlog.OldVersion {
		delete(o.nodes, peer)
		return
	}
	if o.nodes == nil {
		o.nodes = map[string]bool{}
	}
	o.nodes[peer] = true
}

// Problems reports the old peers while this node has no leader. A leader reports them from its records.
func (o *OldPeers) Problems(p status.View) (out []api.Problem) {
	if !p.Stale {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, node := range slices.Sorted(maps.Keys(o.nodes)) {
		out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemNodeVersionTooOld, Kind: "node", Name: node,
			What:   "node " + node + " runs an older version, so " + p.Node + " forms no quorum with it",
			Cause:  "the cluster is being migrated, or has a format that the older version does not support",
			Action: "stop clusterd on " + node + " and install the version of " + p.Node + "; do not force the quorum while it runs"})
	}
	return out
}
