package targets

import (
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// pathKill is the route on which a node is requested to close a session. It is not for users.
const pathKill = "/v1/cluster/kill"

// killRequest identifies the session to close on the receiving node.
type killRequest struct {
	TSIH uint16 `json:"tsih"`
}

func (se *Sessions) sessionKill(r *http.Request) (any, error) {
	node := r.PathValue("node")
	n, err := strconv.ParseUint(r.PathValue("tsih"), 10, 16)
	if err != nil || n == 0 {
		return nil, api.Errorf(api.CodeUsage, "clusteradm session list -o wide",
			"invalid session handle (TSIH) %q: must be 1 to 65535", r.PathValue("tsih"))
	}
	var who api.Session
	find := func() bool {
		for _, s := range status.Sessions(se.Table.Leases()[node].Sessions, se.all(r.Context(), node)) {
			if uint64(s.TSIH) == n && (who.Since.IsZero() || s.Since.Equal(who.Since)) {
				who = s
				return true
			}
		}
		return false
	}
	if !find() {
		return nil, api.Errorf(api.CodeNotFound, "clusteradm session list -o wide",
			"node %s has no session with TSIH %d", node, n)
	}
	q := killRequest{TSIH: uint16(n)}
	if node == se.Self().Node {
		err = se.kill(q)
	} else {
		var p localnode.Peer
		if p, err = se.Peer(node); err == nil {
			_, err = api.Post[api.Done](r.Context(), se.Client(p), pathKill, q)
		}
	}
	if err != nil {
		return nil, err
	}
	for find() {
		if se.Clock.Sleep(r.Context(), 20*time.Millisecond) != nil {
			return nil, api.Errorf(api.CodeTimeout, "clusteradm session list",
				"the session of %s on %s did not close in time", who.Initiator, node)
		}
	}
	se.Event("session.killed", fmt.Sprintf("the session of initiator %s with target %s on %s was closed by an operator",
		who.Initiator, who.Target, node),
		map[string]any{"node": node, "initiator": who.Initiator, "target": who.Target, "tsih": n})
	return api.Done{APIVersion: api.Version, Index: se.Cluster().Index(),
		Message: fmt.Sprintf("the session of %s on %s was closed; to keep the initiator from logging in again, "+
			"run clusteradm acl remove %s %s", who.Initiator, node, who.Target, who.Initiator)}, nil
}

func (se *Sessions) killHandler(r *http.Request) (any, error) {
	q, err := httpapi.Decode[killRequest](r)
	if err != nil {
		return nil, err
	}
	return api.Done{APIVersion: api.Version}, se.kill(q)
}

func (se *Sessions) kill(q killRequest) error {
	c := se.Workers.Conn(ipc.Storage)
	if c == nil {
		return api.Errorf(api.CodeUnreachable, "clusteradm status", "the storage worker of %s is down", se.Self().Node)
	}
	return c.Kill(ipc.Kill{TSIH: q.TSIH})
}
