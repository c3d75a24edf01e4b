package targets

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/admission"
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

func (se *Sessions) sessionKill(ctx context.Context, _ api.Principal, req api.SessionKill) (api.Done, error) {
	node := req.Node
	n, err := strconv.ParseUint(req.TSIH, 10, 16)
	if err != nil || n == 0 {
		return api.Done{}, api.Errorf(api.CodeUsage, "clusteradm session list -o wide",
			"invalid session handle (TSIH) %q: must be 1 to 65535", req.TSIH)
	}
	var session api.Session
	find := func() bool {
		for _, s := range status.Sessions(se.Table.Leases()[node].Sessions, se.all(ctx, node)) {
			if uint64(s.TSIH) == n && (session.Since.IsZero() || s.Since.Equal(session.Since)) {
				session = s
				return true
			}
		}
		return false
	}
	if !find() {
		return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm session list -o wide",
			"node %s has no session with TSIH %d", node, n)
	}
	q := killRequest{TSIH: uint16(n)}
	if node == se.Self().Node {
		err = se.kill(q)
	} else {
		var p localnode.Peer
		if p, err = se.Peer(node); err == nil {
			_, err = api.Call(ctx, se.Client(p), routeKill, q)
		}
	}
	if err != nil {
		return api.Done{}, err
	}
	for find() {
		if se.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return api.Done{}, api.Errorf(api.CodeTimeout, "clusteradm session list",
				"the session of %s on %s did not close in time", session.Initiator, node)
		}
	}
	se.Event("session.killed", fmt.Sprintf("the session of initiator %s with target %s on %s was closed by an operator",
		session.Initiator, session.Target, node),
		map[string]any{"node": node, "initiator": session.Initiator, "target": session.Target, "tsih": n})
	return api.Done{APIVersion: api.Version, Index: se.Cluster().Index(),
		Message: fmt.Sprintf("the session of %s on %s was closed; %s", session.Initiator, node,
			keepingOut(se.Storage().Targets[session.Target], &session))}, nil
}

// keepingOut returns the advice on how to keep the initiator of a session out of the target t, which
// may be nil.
func keepingOut(t *storage.Target, s *api.Session) string {
	switch {
	case t == nil:
		return "the initiator may log in again"
	case isDisk(t):
		return "the initiator may log in again until its disk is detached"
	case !t.ACL.Open && slices.Contains(t.ACL.Initiators, s.Initiator):
		return "to keep the initiator from logging in again, run " + advice.Run("acl remove %s %s", t.IQN, s.Initiator)
	}
	return fmt.Sprintf("the initiator may log in again, because %v", admission.Of(t))
}

var routeKill = httpapi.NodeRoute[killRequest, api.Done]("POST", pathKill, api.ForMembers)

func (se *Sessions) killHandler(_ context.Context, _ api.Principal, q killRequest) (api.Done, error) {
	return api.Done{APIVersion: api.Version}, se.kill(q)
}

func (se *Sessions) kill(q killRequest) error {
	c := se.Workers.Conn(ipc.Storage)
	if c == nil {
		return api.Errorf(api.CodeUnreachable, "clusteradm status", "the storage worker of %s is down", se.Self().Node)
	}
	return c.Kill(ipc.Kill{TSIH: q.TSIH})
}
