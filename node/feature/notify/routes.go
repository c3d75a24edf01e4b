package notify

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

func (n *notifier) routes(mux *httpapi.Router) {
	feature.ReadList(n.View, mux, api.PathReceivers, "ReceiverList", func(status.View) []api.Receiver {
		out := []api.Receiver{}
		for _, r := range n.receivers() {
			out = append(out, n.describe(&r))
		}
		return out
	})
	mux.Read(api.PathReceivers+"/{name}", func(q *http.Request) (any, error) {
		r, err := n.named(q)
		if err != nil {
			return nil, mux.Missing(q, err)
		}
		return n.describe(&r), nil
	})
	mux.Change("POST "+api.PathReceivers, n.add)
	mux.Change("DELETE "+api.PathReceivers+"/{name}", n.remove)
	mux.Change("POST "+api.PathReceivers+"/{name}/test", n.test)

	mux.Handle("GET "+pathPeer, httpapi.Handler(func(*http.Request) (any, error) { return n.ownState(), nil }))
	mux.Change("POST "+pathPeer, n.handleReport)
	mux.Handle("POST "+pathRelay, httpapi.Handler(n.handleRelay))
}

// named returns the receiver that the path of a request names.
func (n *notifier) named(q *http.Request) (receiver, error) {
	for _, r := range n.receivers() {
		if r.Name == q.PathValue("name") {
			return r, nil
		}
	}
	return receiver{}, api.Errorf(api.CodeNotFound, "clusteradm notify list", "receiver %q not found", q.PathValue("name"))
}

func (n *notifier) add(req *http.Request) (any, error) {
	q, err := httpapi.Decode[api.ReceiverAdd](req)
	if err != nil {
		return nil, err
	}
	r, s, err := newReceiver(&q)
	if err != nil {
		return nil, api.Errorf(api.CodeUsage, "clusteradm notify add --help", "add receiver: %v", err)
	}
	if err := localnode.RequireFormat(n.Format(), setting.Format, "notifications"); err != nil {
		return nil, err
	}
	n.configuring.Lock()
	defer n.configuring.Unlock()
	all := n.receivers()
	switch i := slices.IndexFunc(all, func(x receiver) bool { return x.Name == r.Name }); {
	case i >= 0 && !q.Replace:
		return nil, api.Errorf(api.CodeExists, "to change its settings, repeat the command with --replace",
			"receiver %s already exists", r.Name)
	case i >= 0:
		r.ID, r.version = all[i].ID, all[i].version
	case len(all) >= maxReceivers:
		return nil, api.Errorf(api.CodeRefused, "clusteradm notify list",
			"add receiver %s: the cluster already has the maximum of %d receivers", r.Name, maxReceivers)
	}
	if err := n.store(req.Context(), &r, s); err != nil {
		return nil, err
	}
	n.retryNow(&r)
	n.Event("receiver.added", "receiver "+r.Name+" was configured", map[string]any{"receiver": r.Name, "type": r.Type})
	return n.describe(&r), nil
}

// retryNow ends the wait for the next attempt, because the receiver probably works now.
func (n *notifier) retryNow(r *receiver) {
	n.withSender(r.ID, func(s *sender) { s.failures, s.lastError, s.notBefore = 0, "", 0 })
}

func (n *notifier) remove(q *http.Request) (any, error) {
	n.configuring.Lock()
	defer n.configuring.Unlock()
	r, err := n.named(q)
	if err != nil {
		return nil, err
	}
	res, err := n.Apply(q.Context(), settings.Delete{Key: receiverPrefix + r.Name, Version: r.version})
	text := "receiver " + r.Name + " was removed"
	if err == nil {
		n.Event("receiver.removed", text, map[string]any{"receiver": r.Name})
	}
	return httpapi.Done(res, err, text)
}

func (n *notifier) test(q *http.Request) (any, error) {
	r, err := n.named(q)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(q.Context(), httpapi.TimeoutOf(q))
	defer cancel()
	x := newNotification(&n.snapshot(ctx).Status, n.Clock.Wall())
	x.Status = api.NotificationTest
	refused, err := n.send(ctx, &r, &x)
	if cause, failure := testFailure(r.Name, x.Node, refused, err); failure != nil {
		if !errors.Is(ctx.Err(), context.Canceled) { // an interrupted test proves nothing
			n.setError(n.Context, &r, cause)
		}
		return nil, failure
	}
	n.retryNow(&r)
	if n.describe(&r).Queued == 0 { // otherwise, only the delivery of the queue ends the problem
		n.setError(ctx, &r, "")
	}
	return api.Done{APIVersion: api.Version, Index: n.Cluster().Index(),
		Message: "receiver " + r.Name + " has accepted a test notification from " + x.Node}, nil
}

// testFailure returns the cause for which a test notification from a node has failed, and the error
// for the client. The code must not be api.CodeUnreachable, for which a client with several
// addresses would repeat the request on another node.
func testFailure(name, node string, refused refusals, err error) (cause string, failure error) {
	next := "clusteradm notify show " + name
	switch {
	case err != nil:
		return err.Error(), api.Errorf(api.CodeRefused, next, "send a test notification from %s to receiver %s: %v", node, name, err)
	case refused.warning != "":
		return refused.warning, api.Errorf(api.CodeRefused, next,
			"the test notification reached only some recipients: %s", refused.warning)
	}
	return "", nil
}
