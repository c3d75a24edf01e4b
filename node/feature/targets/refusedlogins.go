package targets

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/target"
)

// pathNodeRefusals is the route that returns only this node's refused logins.
const pathNodeRefusals = "/v1/cluster/refused-logins"

// Limits of the refused logins of one node.
const (
	maxRefusals    = 256
	maxRefusalAge  = 24 * time.Hour
	maxRefusalText = 256 // bytes; an iSCSI name has at most 223
)

// RefusedLogins remembers the iSCSI logins that this node has refused, and serves those of all nodes.
type RefusedLogins struct {
	feature.Deps

	mu      sync.Mutex
	entries []api.RefusedLogin // oldest first
}

var routeNodeRefusals = httpapi.NodeRoute[api.None, []api.RefusedLogin]("GET", pathNodeRefusals, api.ForMembers)

// Feature returns the routes.
func (rl *RefusedLogins) Feature() feature.Feature {
	return feature.Feature{
		Routes: func(mux *httpapi.Router) {
			httpapi.Read(mux, api.RouteListRefusedLogins, rl.list)
			httpapi.Direct(mux, routeNodeRefusals, func(context.Context, api.Principal, api.None) ([]api.RefusedLogin, error) {
				return rl.local(), nil
			})
		},
	}
}

// login identifies an api.RefusedLogin.
type login struct{ initiator, address, target string }

func loginOf(r *api.RefusedLogin) login { return login{r.Initiator, r.Address, r.Target} }

// Record takes note of an event of this node's storage worker, if the event is about a login.
func (rl *RefusedLogins) Record(e api.Event) {
	kind := target.EventKind(e.Kind)
	if kind != target.EventRefused && kind != target.EventAuthFailure && kind != target.EventLogin {
		return
	}
	text := func(key string) string {
		s, _ := e.Data[key].(string)
		return strings.ToValidUTF8(s[:min(len(s), maxRefusalText)], "")
	}
	entry := api.RefusedLogin{Initiator: text("initiator"), Address: localnode.WithoutPort(text("address")),
		Target: text("target"), Cause: text("cause"), AuthFailed: kind == target.EventAuthFailure, Count: 1,
		First: e.Time, Last: e.Time}
	if entry.Initiator == "" { // a summary of suppressed events, or a client that does not speak iSCSI
		return
	}
	rl.mu.Lock()
	defer rl.mu.Unlock()
	if i := slices.IndexFunc(rl.entries, func(r api.RefusedLogin) bool { return loginOf(&r) == loginOf(&entry) }); i >= 0 {
		entry.Count, entry.First = rl.entries[i].Count+1, rl.entries[i].First
		rl.entries = slices.Delete(rl.entries, i, i+1)
	}
	if kind != target.EventLogin {
		rl.entries = append(rl.entries, entry)
		rl.entries = slices.Delete(rl.entries, 0, max(0, len(rl.entries)-maxRefusals))
	}
}

// local returns the entries of this node.
func (rl *RefusedLogins) local() []api.RefusedLogin {
	now := rl.Clock.Wall()
	rl.mu.Lock()
	defer rl.mu.Unlock()
	rl.entries = slices.DeleteFunc(rl.entries, func(r api.RefusedLogin) bool { return now.Sub(r.Last) > maxRefusalAge })
	return append([]api.RefusedLogin{}, rl.entries...)
}

func (rl *RefusedLogins) list(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.RefusedLogin], error) {
	p, self := rl.View(ctx), rl.Self().Node
	var peers []localnode.Peer
	rl.Cluster().Read(func(v machines.View) {
		for _, m := range v.Members.State().List() {
			if m.Active() && m.Roles.Storage && m.Name != self {
				peers = append(peers, localnode.PeerOf(m.Name, m.Addresses))
			}
		}
	})
	// A follower that has forwarded the request waits for only two lease periods.
	ctx, cancel := context.WithTimeout(ctx, min(statsTimeout, rl.Config.Times().TTL))
	defer cancel()
	byNode := localnode.AskAll(peers, func(peer localnode.Peer) ([]api.RefusedLogin, error) {
		return api.Get[[]api.RefusedLogin](ctx, rl.Client(peer), pathNodeRefusals)
	})
	byNode[self] = rl.local()
	return httpapi.List("RefusedLoginList", api.Status{Stale: p.Stale, Index: p.Index}, mergeRefusals(byNode)), nil
}

// mergeRefusals combines the entries of the nodes, and returns them with the newest first.
func mergeRefusals(byNode map[string][]api.RefusedLogin) (out []api.RefusedLogin) {
	for node, entries := range byNode {
		for _, e := range entries {
			e.Nodes = []string{node}
			out = append(out, e)
		}
	}
	slices.SortFunc(out, func(a, b api.RefusedLogin) int {
		return cmp.Or(b.Last.Compare(a.Last), strings.Compare(a.Nodes[0], b.Nodes[0]), strings.Compare(a.Initiator, b.Initiator),
			strings.Compare(a.Address, b.Address), strings.Compare(a.Target, b.Target))
	})
	merged, positions := out[:0], map[login]int{}
	for _, e := range out {
		i, seen := positions[loginOf(&e)]
		if !seen {
			positions[loginOf(&e)], merged = len(merged), append(merged, e)
			continue
		}
		m := &merged[i]
		m.Count, m.Nodes = m.Count+e.Count, append(m.Nodes, e.Nodes...)
		slices.Sort(m.Nodes)
		if e.First.Before(m.First) {
			m.First = e.First
		}
	}
	return merged
}
