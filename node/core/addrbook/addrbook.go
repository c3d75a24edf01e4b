// Package addrbook tracks the addresses of the nodes, even while the cluster state has outdated
// ones.
package addrbook

import (
	"context"
	"errors"
	"net"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// The cluster state records the address of each node. A node reports its own address with every
// lease request, and the leader corrects the record. If too many nodes have moved for a leader to
// be elected, hints supply the new addresses. A hint comes from an incoming request or from an
// operator. It only determines which address is dialed, and the peer must still present the node's
// certificate.

// PathWhere is the route on which nodes exchange the addresses that they know.
const PathWhere = "/v1/cluster/where"

// Book finds the other members.
type Book struct {
	localnode.Base
	ID    *identity.Keeper
	Table *lease.Table
	Mux   *raftlog.Mux
	Raft  *raftlog.Node

	ConfigPath string
	Advertised func() members.Addresses // this node's advertised addresses
	CheckOwn   func() error             // fails while this machine does not have its address
	Doubled    func(node string) bool   // whether several machines run under that name
	Renew      func()                   // renews the lease immediately
}

// Routes registers the handlers for node addresses.
func (wh *Book) Routes(mux *httpapi.Router) {
	httpapi.Direct(mux, api.RouteSetNodeAddress, wh.nodeAddress)
	httpapi.Direct(mux, routeWhere, wh.exchangeAddresses)
}

// withHint returns p with the addresses from its hint, if it has a valid one.
func (wh *Book) withHint(p localnode.Peer) localnode.Peer {
	if h, ok := wh.ID.Get().Moved[p.Name]; ok && h.Was == p.Raft {
		p.API, p.Raft = h.API, h.Raft
	}
	return p
}

// Locate returns the Raft address at which to dial node. It implements raftlog.Config.Locate and is
// called for every message.
func (wh *Book) Locate(node string) string {
	p := localnode.Peer{Name: node}
	if wh.CaughtUp() {
		rec, _ := wh.Record(node)
		p.Raft = rec.Addresses.Raft
	} else if known := wh.ID.Get().Peers; len(known) > 0 {
		if i := slices.IndexFunc(known, func(k localnode.Peer) bool { return k.Name == node }); i >= 0 {
			p.Raft = known[i].Raft
		}
	}
	return wh.withHint(p).Raft
}

// recorded returns the other nodes with their addresses from the cluster state. Until this node has
// caught up, it uses the addresses saved in the identity, because the state that Raft restores at
// startup may be older.
func (wh *Book) recorded() []localnode.Peer {
	id := wh.ID.Get()
	if !wh.CaughtUp() && len(id.Peers) > 0 {
		return slices.Clone(id.Peers)
	}
	var out []localnode.Peer
	wh.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Name != id.Node {
				out = append(out, localnode.PeerOf(r.Name, r.Addresses))
			}
		}
	})
	if len(out) == 0 {
		out = slices.Clone(id.Peers)
	}
	return out
}

// saveHint saves a reported address of another node as a hint.
func (wh *Book) saveHint(at localnode.Peer) {
	if at.Name == wh.Self().Node || at.Raft == "" || at.API == "" {
		return
	}
	known := wh.recorded()
	i := slices.IndexFunc(known, func(p localnode.Peer) bool { return p.Name == at.Name })
	if i < 0 {
		return
	}
	at.Alt = known[i].Alt // a hint replaces only the first address
	if wh.withHint(known[i]) == at {
		return
	}
	err := wh.ID.Amend(func(id *identity.Identity) bool {
		id.Moved = identity.Valid(id.Moved, known)
		delete(id.Moved, at.Name)
		if at != known[i] {
			if id.Moved == nil {
				id.Moved = map[string]identity.Hint{}
			}
			id.Moved[at.Name] = identity.Hint{Was: known[i].Raft, API: at.API, Raft: at.Raft}
		}
		return true
	})
	if err != nil {
		wh.Log.Error("cannot save the new address of a node", zap.String("peer", at.Name), zap.Error(err))
		return
	}
	wh.Log.Info("learned a new address for a node", zap.String("peer", at.Name), zap.String("address", at.Raft),
		zap.String("was", known[i].Raft))
}

// HintFromRenewal takes a hint from a lease request while this node has no lease, and so no known leader. If
// there is a leader, it corrects the cluster state instead, and only for a lease holder, because a
// clone of a node also sends requests under that node's name.
func (wh *Book) HintFromRenewal(r lease.Renewal) {
	if wh.LeaseLeft() <= 0 && !wh.Doubled(r.Node) {
		wh.saveHint(localnode.Peer{Name: r.Node, API: r.Addresses.API, Raft: r.Addresses.Raft})
	}
}

// ImportedAltKey returns the key of the setting with the second address that a cluster.conf gave to a
// member. The address applies unless the member's own configuration has one.
func ImportedAltKey(r *members.Record) string { return "node.alt-address." + strconv.Itoa(r.Index) }

// UpdateRecords is the leader task that keeps the members' addresses in the cluster state up to date. The
// separate task that maintains the voters compares them with the Raft configuration and updates it.
func (wh *Book) UpdateRecords(ctx context.Context) {
	said, leases := wh.Table.Addresses(), wh.Table.Leases()
	var moved []members.Record
	var back []localnode.Peer // nodes that have a hint but are back at their recorded address
	wh.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			a, ok := said[lease.NodeIncarnation{Node: r.Name, Incarnation: r.Incarnation, BootID: r.BootID}]
			imported, _ := v.Settings.Get(ImportedAltKey(&r))
			if a.Alt == "" {
				a.Alt = imported.Value
			}
			if a.Alt == a.Host(false) {
				a.Alt = ""
			}
			if a.Alt == "" && needsAlt(leases[r.Name].FailedLinks) {
				a.Alt = r.Addresses.Alt // the removal waits for the first network
			}
			at := localnode.PeerOf(r.Name, r.Addresses)
			if ok && a.Raft == at.Raft && a.API == at.API && wh.withHint(at) != at {
				back = append(back, at)
			}
			if ok && r.Active() && !reflect.DeepEqual(a, r.Addresses) && a.Validate() == nil {
				r.Addresses = a
				moved = append(moved, r)
			}
		}
	})
	for _, p := range back {
		wh.saveHint(p)
	}
	for _, r := range moved {
		update := members.SetAddresses{Node: r.Name, Addresses: r.Addresses, InitiatorName: r.InitiatorName}
		if _, err := wh.Apply(ctx, update); err != nil {
			if ctx.Err() == nil {
				wh.Log.Warn("cannot record a node's new addresses in the cluster state", zap.String("peer", r.Name),
					zap.Error(err))
			}
			return
		}
		wh.Log.Info("node addresses updated", zap.String("peer", r.Name), zap.String("address", r.Addresses.Raft))
		wh.Event("node.moved", "node "+r.Name+" is now at "+describeHosts(r.Addresses),
			map[string]any{"node": r.Name, "address": r.Addresses.API})
	}
	wh.freeAddresses(ctx)
}

// needsAlt reports whether a node with these failed links reaches another node only over the second network.
func needsAlt(failed []lease.FailedLink) bool {
	return slices.ContainsFunc(failed, func(first lease.FailedLink) bool {
		return first.Faulty && !slices.ContainsFunc(failed, func(l lease.FailedLink) bool { return l.Alt && l.Node == first.Node })
	})
}

func describeHosts(a members.Addresses) string {
	if a.Alt == "" {
		return localnode.WithoutPort(a.Raft)
	}
	return localnode.WithoutPort(a.Raft) + " and " + a.Alt
}

// freeAddresses frees addresses in the Raft configuration, which does not allow duplicates.
// Otherwise nodes that swapped addresses would wait for each other. The temporary entries are never
// dialed (see Locate).
func (wh *Book) freeAddresses(ctx context.Context) {
	want := map[string]string{}
	wh.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			want[r.Name] = r.Addresses.Raft
		}
	})
	s, to, ok := nextAddressToFree(wh.Raft.Configuration().Servers, want, wh.Self().Node)
	if !ok {
		return
	}
	add := wh.Raft.AddNonvoter
	if s.Voter {
		add = wh.Raft.AddVoter
	}
	if err := add(ctx, s.ID, to); err != nil && ctx.Err() == nil {
		wh.Log.Warn("cannot free the address of a node that moved", zap.String("peer", s.ID), zap.Error(err))
	}
}

// nextAddressToFree returns the next server whose address another server needs, and the address to
// assign instead: its new address, or a placeholder if that is taken too. It also corrects the
// leader's own address, because the task that maintains the voters skips it. The map want has the
// desired addresses by node. It is a pure function.
func nextAddressToFree(servers []raftlog.Server, want map[string]string, leader string) (s raftlog.Server, to string, ok bool) {
	for _, s := range servers {
		to := want[s.ID]
		if to == "" || to == s.Address {
			continue
		}
		blocks := slices.ContainsFunc(servers, func(o raftlog.Server) bool { return o.ID != s.ID && want[o.ID] == s.Address })
		taken := slices.ContainsFunc(servers, func(o raftlog.Server) bool { return o.Address == to })
		switch {
		case !taken && (blocks || s.ID == leader):
			return s, to, true
		case taken && blocks:
			return s, s.ID + ".moved:1", true
		}
	}
	return raftlog.Server{}, "", false
}

var routeWhere = httpapi.NodeRoute[[]localnode.Peer, []localnode.Peer]("POST", PathWhere, api.ForItself)

// exchangeAddresses handles the request of a node that is searching for the members. Both sides
// exchange the addresses that they know.
func (wh *Book) exchangeAddresses(_ context.Context, _ api.Principal, q []localnode.Peer) ([]localnode.Peer, error) {
	if err := wh.CheckOwn(); err != nil {
		return nil, err
	}
	if wh.LeaseLeft() <= 0 {
		for _, p := range q {
			wh.saveHint(p)
		}
	}
	return wh.allAddresses(), nil
}

// allAddresses returns the best known addresses of this node and of all others.
func (wh *Book) allAddresses() []localnode.Peer {
	a := wh.Advertised()
	return append([]localnode.Peer{{Name: wh.Self().Node, API: a.API, Raft: a.Raft}}, wh.Peers()...)
}

// nodeAddress handles an operator's request that supplies the address of a node. It runs on the
// node that is searching for the other one, and needs no leader.
func (wh *Book) nodeAddress(ctx context.Context, _ api.Principal, req api.Named[api.NodeAddress]) (api.Done, error) {
	q := req.Body
	name := req.Name
	if name == wh.Self().Node {
		return api.Done{}, api.Errorf(api.CodeRefused, advice.Run("node address %s HOST", name)+", on another node",
			"set the address of %s: this is the local node; change its address in %s, "+
				"and run this command on the other nodes", name, wh.ConfigPath)
	}
	known := wh.recorded()
	i := slices.IndexFunc(known, func(p localnode.Peer) bool { return p.Name == name })
	if i < 0 {
		return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", name)
	}
	at, err := movedTo(known[i], q.Address)
	if err != nil {
		return api.Done{}, err
	}

	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	others, err := api.Call(ctx, wh.Client(at), routeWhere, wh.allAddresses())
	if err != nil {
		e := api.AsError(err)
		if e.Code == api.CodeUnreachable || e.Code == api.CodeTimeout || e.Code == api.CodeDenied {
			return api.Done{}, api.Errorf(e.Code, "start clusterd on "+name+", and check that its port "+portOf(at.API)+" is open",
				"%s is not responding at %s: %s", name, at.API, e.Message)
		}
		if e.Code == api.CodeRefused {
			return api.Done{}, err
		}
		// The peer runs an earlier release. Assume that its ports are unchanged.
		wh.Log.Info("peer did not return its list of node addresses", zap.String("peer", name), zap.Error(err))
	}
	wh.saveHint(at)
	for _, p := range others {
		if p.Name == name || wh.LeaseLeft() <= 0 {
			wh.saveHint(p)
		}
	}
	wh.Renew()
	return api.Done{APIVersion: api.Version, Index: wh.Cluster().Index(),
		Message: "node " + name + " responded at " + at.API + "; this node now uses that address"}, nil
}

// movedTo returns p with the host from at. If at includes a port, that becomes the API port.
func movedTo(p localnode.Peer, at string) (localnode.Peer, error) {
	h, port, err := net.SplitHostPort(at)
	if err != nil {
		h, port = strings.Trim(at, "[]"), portOf(p.API)
	}
	if n, err := strconv.ParseUint(port, 10, 16); h == "" || err != nil || n == 0 || strings.ContainsAny(h, " /@") {
		return p, api.Errorf(api.CodeUsage, advice.Run("node address %s HOST", p.Name),
			"invalid address %q: must be HOST, or HOST:PORT if the API port has changed", at)
	}
	return localnode.Peer{Name: p.Name, API: net.JoinHostPort(h, port), Raft: net.JoinHostPort(h, portOf(p.Raft))}, nil
}

func portOf(addr string) string {
	_, p, err := net.SplitHostPort(addr)
	if err != nil {
		return ""
	}
	return p
}

// DescribeAttempts returns a description of the addresses at which the peers are being tried, for status while
// there is no quorum.
func DescribeAttempts(ps []localnode.Peer) string {
	var out []string
	for _, p := range ps {
		out = append(out, "trying "+p.Name+" at "+localnode.WithoutPort(p.Raft))
	}
	return strings.Join(out, ", ")
}

// Dial checks that another node's control process is reachable by opening a connection and closing
// it.
func (wh *Book) Dial(ctx context.Context, node string) error {
	rec, known := wh.Record(node)
	if !known {
		return errors.New("the node is not a member of the cluster")
	}
	_, c, err := wh.Mux.Dial(ctx, rec.Addresses.Raft, raftlog.ALPNProbe, node)
	if err != nil {
		return err
	}
	return c.Close()
}

// Peers returns the other members, from the cluster state or the saved identity, with hints
// applied.
func (wh *Book) Peers() []localnode.Peer {
	out := wh.recorded()
	for i, p := range out {
		out[i] = wh.withHint(p)
	}
	return out
}
