package notify

import (
	"context"
	"errors"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// routePeerState works without quorum.
var routePeerState = httpapi.NodeRoute[api.None, peerState]("GET", pathPeer, api.ForApplicants)

func (n *notifier) routes(mux *httpapi.Router) {
	feature.ReadList(n.View, mux, api.RouteListReceivers, "ReceiverList", func(status.View) []api.Receiver {
		out := []api.Receiver{}
		for _, r := range n.receivers() {
			out = append(out, n.describe(&r))
		}
		return out
	})
	httpapi.Read(mux, api.RouteGetReceiver, func(_ context.Context, _ api.Principal, req api.ByName) (api.Receiver, error) {
		r, err := n.named(req.Name)
		if err != nil {
			return api.Receiver{}, err
		}
		return n.describe(&r), nil
	})
	httpapi.Change(mux, api.RouteAddReceiver, n.add)
	httpapi.Change(mux, api.RouteEditReceiver, n.edit)
	httpapi.Change(mux, api.RouteRemoveReceiver, n.remove)
	httpapi.Change(mux, api.RouteTestReceiver, n.test)

	httpapi.Direct(mux, routePeerState, func(context.Context, api.Principal, api.None) (peerState, error) {
		return n.ownState(), nil
	})
	httpapi.Change(mux, routeReport, n.handleReport)
	httpapi.Direct(mux, routeRelay, n.handleRelay)
}

// named returns the receiver that the path of a request names.
func (n *notifier) named(name string) (receiver, error) {
	for _, r := range n.receivers() {
		if r.Name == name {
			return r, nil
		}
	}
	return receiver{}, api.Errorf(api.CodeNotFound, "clusteradm notify list", "receiver %q not found", name)
}

func (n *notifier) add(ctx context.Context, _ api.Principal, q api.ReceiverAdd) (api.Receiver, error) {
	r, s, err := newReceiver(&q)
	if err != nil {
		return api.Receiver{}, api.Errorf(api.CodeUsage, "clusteradm notify add --help", "add receiver: %v", err)
	}
	n.configuring.Lock()
	defer n.configuring.Unlock()
	all := n.receivers()
	switch i := slices.IndexFunc(all, func(x receiver) bool { return x.Name == r.Name }); {
	case i >= 0 && !q.Replace:
		return api.Receiver{}, n.compare(ctx, &all[i], r, s)
	case i >= 0:
		r.ID, r.version = all[i].ID, all[i].version
	case len(all) >= maxReceivers:
		return api.Receiver{}, api.Errorf(api.CodeRefused, "clusteradm notify list",
			"add receiver %s: the cluster already has the maximum of %d receivers", r.Name, maxReceivers)
	}
	if err := n.store(ctx, &r, s); err != nil {
		return api.Receiver{}, err
	}
	n.retryNow(&r)
	n.Event("receiver.added", "receiver "+r.Name+" was configured", map[string]any{"receiver": r.Name, "type": r.Type})
	doc := n.describe(&r)
	doc.Warning = formatWarning(&r, s)
	return doc, nil
}

// retryNow ends the wait for the next attempt, because the receiver probably works now.
func (n *notifier) retryNow(r *receiver) {
	n.withSender(r.ID, func(s *sender) { s.failures, s.lastError, s.notBefore = 0, "", 0 })
}

func (n *notifier) remove(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	n.configuring.Lock()
	defer n.configuring.Unlock()
	r, err := n.named(req.Name)
	if err != nil {
		return api.Done{}, err
	}
	res, err := n.Apply(ctx, settings.Delete{Key: ReceiverPrefix + r.Name, Version: r.version})
	text := "receiver " + r.Name + " was removed"
	if err == nil {
		n.Event("receiver.removed", text, map[string]any{"receiver": r.Name})
	}
	return httpapi.Done(res, err, text)
}

func (n *notifier) test(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	r, err := n.named(req.Name)
	if err != nil {
		return api.Done{}, err
	}
	x := newNotification(&n.snapshot(ctx).Status, n.Clock.Wall())
	x.Status = api.NotificationTest
	refused, err := n.send(ctx, &r, &x)
	if cause, failure := testFailure(r.Name, x.Node, refused, err); failure != nil {
		if !errors.Is(ctx.Err(), context.Canceled) { // an interrupted test proves nothing
			n.setError(n.Context, &r, cause)
		}
		return api.Done{}, failure
	}
	n.retryNow(&r)
	if n.describe(&r).Queued == 0 { // otherwise, only the delivery of the queue ends the problem
		n.setError(ctx, &r, "")
	}
	message := "receiver " + r.Name + " has accepted a test notification from " + x.Node
	if s, err := n.openSecrets(ctx, &r); err == nil && formatWarning(&r, s) != "" {
		message += ", but " + formatWarning(&r, s)
	}
	return api.Done{APIVersion: api.Version, Index: n.Cluster().Index(), Message: message}, nil
}

// testFailure returns the cause for which a test notification from a node has failed, and the error
// for the client. The code must not be api.CodeUnreachable, for which a client with several
// addresses would repeat the request on another node.
func testFailure(name, node string, refused refusals, err error) (cause string, failure error) {
	next := advice.Run("notify show %s", name)
	switch {
	case err != nil:
		return err.Error(), api.Errorf(api.CodeRefused, next, "send a test notification from %s to receiver %s: %v", node, name, err)
	case refused.warning != "":
		return refused.warning, api.Errorf(api.CodeRefused, next,
			"the test notification reached only some recipients: %s", refused.warning)
	}
	return "", nil
}
