package targets

import (
	"cmp"
	"context"
	"net/netip"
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
	entries []refusal // oldest first
}

// refusal is an entry of one node.
type refusal struct {
	api.RefusedLogin
	// emptyDiscovery is set if the login of a discovery session succeeded, but found no target.
	emptyDiscovery bool
	// allowedBy is the number of targets that allowed the initiator at the time of an empty discovery.
	// It is not 0 if those targets are served at other addresses.
	allowedBy int
}

// allowCounter returns the number of targets whose ACL allows the initiator of an entry.
type allowCounter func(*api.RefusedLogin) int

// countAllowing is the allowCounter for this node's cluster state.
func (rl *RefusedLogins) countAllowing(r *api.RefusedLogin) (n int) {
	from, _ := netip.ParseAddr(r.Address) // an invalid address matches no network
	rl.Cluster().Read(func(v machines.View) {
		for _, t := range v.Storage.Shared().Targets {
			if t.ACL.Allows(r.Initiator, from) {
				n++
			}
		}
	})
	return n
}

var routeNodeRefusals = httpapi.NodeRoute[api.None, []api.RefusedLogin]("GET", pathNodeRefusals, api.ForMembers)

// Feature returns the routes.
func (rl *RefusedLogins) Feature() feature.Feature {
	return feature.Feature{
		Routes: func(mux *httpapi.Router) {
			httpapi.Read(mux, api.RouteListRefusedLogins, rl.list)
			httpapi.Direct(mux, routeNodeRefusals, func(context.Context, api.Principal, api.None) ([]api.RefusedLogin, error) {
				return rl.local(rl.countAllowing), nil
			})
		},
	}
}

// login identifies an api.RefusedLogin.
type login struct{ initiator, address, target string }

func loginOf(r *api.RefusedLogin) login { return login{r.Initiator, r.Address, r.Target} }

// Record takes note of an event of this node's storage worker, if the event is about a login.
func (rl *RefusedLogins) Record(e api.Event) { rl.record(e, rl.countAllowing) }

func (rl *RefusedLogins) record(e api.Event, allowing allowCounter) {
	kind := target.EventKind(e.Kind)
	if kind != target.EventRefused && kind != target.EventAuthFailure && kind != target.EventLogin {
		return
	}
	text := func(key string) string {
		s, _ := e.Data[key].(string)
		return strings.ToValidUTF8(s[:min(len(s), maxRefusalText)], "")
	}
	entry := refusal{RefusedLogin: api.RefusedLogin{Initiator: text("initiator"), Target: text("target"),
		Address: localnode.WithoutPort(text("address")), Cause: text("cause"), AuthFailed: kind == target.EventAuthFailure,
		Count: 1, First: e.Time, Last: e.Time}}
	if entry.Initiator == "" { // a summary of suppressed events, or a client that does not speak iSCSI
		return
	}
	if entry.emptyDiscovery, _ = e.Data["empty_discovery"].(bool); entry.emptyDiscovery {
		entry.allowedBy = allowing(&entry.RefusedLogin)
	}
	rl.mu.Lock()
	defer rl.mu.Unlock()
	if kind == target.EventLogin {
		rl.entries = slices.DeleteFunc(rl.entries, func(r refusal) bool { return r.resolvedBy(loginOf(&entry.RefusedLogin)) })
		return
	}
	same := func(r refusal) bool { return loginOf(&r.RefusedLogin) == loginOf(&entry.RefusedLogin) }
	if i := slices.IndexFunc(rl.entries, same); i >= 0 {
		entry.Count, entry.First = rl.entries[i].Count+1, rl.entries[i].First
		rl.entries = slices.Delete(rl.entries, i, i+1)
	}
	rl.entries = append(rl.entries, entry)
	rl.entries = slices.Delete(rl.entries, 0, max(0, len(rl.entries)-maxRefusals))
}

// resolvedBy reports whether a successful login makes the entry obsolete. Every empty discovery begins
// with a successful login, so only a login to a target resolves it.
func (r *refusal) resolvedBy(l login) bool {
	if r.emptyDiscovery {
		return l.target != "" && l.initiator == r.Initiator && l.address == r.Address
	}
	return l == loginOf(&r.RefusedLogin)
}

// local returns the entries of this node. It omits the empty discoveries of initiators that another
// target has allowed since, because such a host may never contact this node again.
func (rl *RefusedLogins) local(allowing allowCounter) []api.RefusedLogin {
	now := rl.Clock.Wall()
	rl.mu.Lock()
	rl.entries = slices.DeleteFunc(rl.entries, func(r refusal) bool { return now.Sub(r.Last) > maxRefusalAge })
	entries := slices.Clone(rl.entries)
	rl.mu.Unlock()
	out := []api.RefusedLogin{}
	for _, r := range entries {
		if !r.emptyDiscovery || allowing(&r.RefusedLogin) <= r.allowedBy {
			out = append(out, r.RefusedLogin)
		}
	}
	return out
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
		return api.Call(ctx, rl.Client(peer), routeNodeRefusals, api.None{})
	})
	byNode[self] = rl.local(rl.countAllowing)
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
