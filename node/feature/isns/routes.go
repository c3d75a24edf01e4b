package isns

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/targetname"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/isns/wire"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func (s *server) routes(mux *httpapi.Router) {
	httpapi.Direct(mux, routeCall, s.handleCall) // other nodes call the leader directly
	httpapi.Read(mux, api.RouteListISNSServers, func(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.ISNSServer], error) {
		p := s.View(ctx)
		return list(p, "ISNSServerList", servers(p, s.settings().On)), nil
	})
	httpapi.Read(mux, api.RouteListISNSControl, func(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.ISNSControl], error) {
		return list(s.View(ctx), "ISNSControlList", s.settings().Control), nil
	})
	httpapi.Change(mux, api.RouteSetISNS, s.set)
	httpapi.Read(mux, api.RouteListISNSClients, func(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.ISNSClient], error) {
		return list(s.View(ctx), "ISNSClientList", s.registered()), nil
	})
	httpapi.Change(mux, api.RouteRemoveISNSClient, s.clientRemove)
	httpapi.Read(mux, api.RouteListISNSDomains, func(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.ISNSDomain], error) {
		return list(s.View(ctx), "ISNSDomainList", s.domains()), nil
	})
	httpapi.Change(mux, api.RouteSetISNSDomain, s.domainSet)
	httpapi.Change(mux, api.RouteRemoveISNSDomain, s.domainRemove)
	httpapi.Read(mux, api.RouteGetISNSRegistration, s.externalShow)
	httpapi.Change(mux, api.RouteSetISNSRegistration, s.externalSet)
}

// list returns the response of a list route. It has an index only if it is stale.
func list[T any](p status.View, kind string, items []T) api.List[T] {
	if !p.Stale {
		p.Index = 0
	}
	return httpapi.List(kind, api.Status{Stale: p.Stale, Index: p.Index}, items)
}

// servers returns the nodes that serve iSNS, or should, with their state.
func servers(p status.View, on bool) []api.ISNSServer {
	out := []api.ISNSServer{}
	for _, r := range p.Members.List() {
		if !r.Roles.Storage || !r.Active() {
			continue
		}
		for _, a := range addresses(r.LoginAddresses()) {
			x := api.ISNSServer{Node: r.Name, Address: a, State: "off"}
			w, _ := lease.FeatureReport[nodeReport](p.Leases[r.Name], reportKey)
			switch {
			case !on:
			case p.Stale || p.Leases[r.Name].Left <= 0:
				x.State = "unknown"
			case w.Error != "":
				x.State, x.Error = "failed", w.Error
			case w.Open:
				x.State = "open"
			default:
				x.State = "unknown"
			}
			out = append(out, x)
		}
	}
	return out
}

func (s *server) problems(p status.View) (out []api.Problem) {
	if !p.Stale && s.settings().On {
		out = conflictProblems(s.database())
	}
	for _, r := range p.Members.List() {
		w, _ := lease.FeatureReport[nodeReport](p.Leases[r.Name], reportKey)
		if p.Stale || p.Leases[r.Name].Left <= 0 {
			continue
		}
		if w.Elsewhere != "" {
			out = append(out, api.Problem{Severity: api.HealthDegraded,
				Code: api.ProblemClusterISNSRegistrationFailed, Kind: "cluster",
				What:    "the cluster's targets are not registered with the external iSNS server",
				Cause:   w.Elsewhere,
				Action:  "the leader retries every ten seconds; check the server's address, or stop registering with --off",
				Command: "clusteradm isns register"})
		}
		if w.Error != "" {
			out = append(out, api.Problem{Severity: api.HealthDegraded,
				Code: api.ProblemNodeISNSListenFailed, Kind: "node", Name: r.Name,
				What: "the iSNS server on " + r.Name + " cannot listen on one of its addresses", Cause: w.Error,
				Action: "stop the process that uses the iSNS port on " + r.Name +
					" (the node retries every second), or disable iSNS",
				Command: "clusteradm isns disable"})
		}
	}
	return out
}

// set changes the cluster's iSNS configuration.
func (s *server) set(ctx context.Context, _ api.Principal, q api.ISNSSet) (api.Done, error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	var c Config
	var version uint64
	s.Cluster().Read(func(v machines.View) {
		c = configOf(v)
		x, _ := v.Settings.Get(ConfigSetting)
		version = x.Version
	})
	did := "nothing was changed"
	if q.Enabled != nil {
		if c.On = *q.Enabled; c.On {
			did = "the iSNS server is enabled on every storage node"
		} else {
			did = "the iSNS server is disabled"
		}
	}
	for _, x := range []*api.ISNSControl{q.Allow, q.Deny} {
		if x == nil {
			continue
		}
		if err := normalizeControl(x); err != nil {
			return api.Done{}, err
		}
		c.Control = slices.DeleteFunc(c.Control, func(y api.ISNSControl) bool { return y == *x })
	}
	if q.Deny != nil {
		did = q.Deny.Name + " is not an iSNS control node"
	}
	if q.Allow != nil {
		c.Control = append(c.Control, *q.Allow)
		did = q.Allow.Name + " from " + q.Allow.From + " is now an iSNS control node"
	}
	b, err := json.Marshal(c)
	if err != nil {
		return api.Done{}, err
	}
	res, err := s.Apply(ctx, settings.Set{Key: ConfigSetting, Value: string(b), Version: version})
	if err == nil {
		err = res.Err
	}
	if err == nil && q.Enabled != nil {
		s.settle(ctx, c.On)
	}
	return httpapi.Done(res, err, did)
}

// settle waits up to two seconds for the ports to reach the desired state, so that the change is in
// effect when the caller gets the response.
func (s *server) settle(ctx context.Context, on bool) {
	for end := s.Clock.Now() + env.Boot(2*time.Second); s.Clock.Now() < end; {
		if !slices.ContainsFunc(servers(s.View(ctx), true), func(x api.ISNSServer) bool {
			return x.State != "failed" && (x.State == "open") != on
		}) || s.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return
		}
	}
}

// normalizeControl validates and normalizes a control node. It converts a single address to a
// network prefix.
func normalizeControl(x *api.ISNSControl) error {
	const next = "clusteradm isns control --help"
	if err := iscsi.CheckName(x.Name); err != nil {
		return api.Errorf(api.CodeUsage, next, "control node: %v", err)
	}
	x.Name = iscsi.NormalizeName(x.Name)
	if a, err := netip.ParseAddr(x.From); err == nil {
		x.From = netip.PrefixFrom(a.Unmap(), a.Unmap().BitLen()).String()
		return nil
	}
	p, err := netip.ParsePrefix(x.From)
	if err != nil {
		return api.Errorf(api.CodeUsage, next,
			"control node %s: invalid source %q: must be an IP address or a network; "+
				"a source is required because any client can claim a name", x.Name, x.From)
	}
	x.From = p.Masked().String()
	return nil
}

// registered returns the registered clients, sorted by identifier.
func (s *server) registered() []api.ISNSClient {
	db := s.database()
	out := []api.ISNSClient{}
	for _, id := range slices.Sorted(maps.Keys(db.Entities)) {
		e := db.Entities[id]
		if e.Own() {
			continue
		}
		c := api.ISNSClient{ID: e.ID(), From: e.From.String(), Nodes: []string{}, Types: []string{}, Portals: []string{}}
		for _, n := range e.Nodes {
			if n.Gone {
				continue
			}
			var kinds []string
			for bit, name := range map[uint32]string{wire.TypeTarget: "target", wire.TypeInitiator: "initiator",
				wire.TypeControl: "control"} {
				if n.Object.Get(wire.NodeType).Num()&bit != 0 {
					kinds = append(kinds, name)
				}
			}
			slices.Sort(kinds)
			c.Nodes, c.Types = append(c.Nodes, n.Object.Get(wire.NodeName).Str()), append(c.Types, strings.Join(kinds, "+"))
		}
		for _, p := range e.Portals {
			if !p.Gone {
				c.Portals = append(c.Portals, net.JoinHostPort(p.Object.Get(wire.PortalIP).Addr().String(),
					strconv.Itoa(int(p.Object.Get(wire.PortalPort).Num()&0xffff))))
			}
		}
		out = append(out, c)
	}
	return out
}

// admin executes an operator's request as a message from a control node.
func (s *server) admin(ctx context.Context, f wire.Function, attrs ...wire.Attr) error {
	m := &wire.Message{Function: f, Attrs: append([]wire.Attr{wire.Str(wire.NodeName, "operator")}, attrs...)}
	a, _, err := s.change(ctx, isns.Call{Message: m, Admin: true, Now: s.Clock.Wall()})
	if err == nil && a.Status != wire.OK {
		err = a.Status
	}
	return err
}

func (s *server) done(text string) (api.Done, error) {
	return api.Done{APIVersion: api.Version, Index: s.Cluster().Index(), Message: text}, nil
}

func (s *server) clientRemove(ctx context.Context, _ api.Principal, req api.ByID) (api.Done, error) {
	id := req.ID
	e := findClient(s.database(), id)
	if e == nil {
		return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm isns clients", "iSNS client %q not found", id)
	}
	if err := s.admin(ctx, wire.DevDereg, wire.Ask(wire.Delimiter), wire.Str(wire.EntityID, e.ID())); err != nil {
		return api.Done{}, err
	}
	return s.done("client " + id + " was removed from the iSNS database; it can register again")
}

func (s *server) domains() []api.ISNSDomain {
	db := s.database()
	out := []api.ISNSDomain{}
	for _, d := range db.Domains {
		x := api.ISNSDomain{Name: d.Name, Members: []string{}}
		for _, m := range d.Members {
			if m.Node != "" {
				x.Members = append(x.Members, m.Node)
			} else {
				x.Members = append(x.Members, netip.AddrPortFrom(m.IP, uint16(m.Port)).String())
			}
		}
		slices.Sort(x.Members)
		out = append(out, x)
	}
	slices.SortFunc(out, func(a, b api.ISNSDomain) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// domain returns the message key for the named domain, and whether the domain exists.
func (s *server) domain(name string) (key []wire.Attr, there bool) {
	for _, d := range s.database().Domains {
		if strings.EqualFold(d.Name, name) {
			return []wire.Attr{wire.Num(wire.DomainID, d.ID), wire.Ask(wire.Delimiter)}, true
		}
	}
	return []wire.Attr{wire.Ask(wire.Delimiter)}, false
}

// memberAttrs converts the names of domain members to attributes. It also accepts the short name of
// one of the cluster's targets.
func (s *server) memberAttrs(names []string) (out []wire.Attr, err error) {
	for _, n := range names {
		if iscsi.CheckName(n) != nil {
			var hits []string
			for _, t := range s.own().Nodes {
				iqn := t.Object.Get(wire.NodeName).Str()
				if targetname.Matches(n, iqn) {
					hits = append(hits, iqn)
				}
			}
			if len(hits) != 1 {
				return nil, api.Errorf(api.CodeUsage, "clusteradm target list",
					"invalid member %q: must be an iSCSI name, or a suffix that matches the name of exactly one target", n)
			}
			n = hits[0]
		}
		out = append(out, wire.Str(wire.MemberName, n))
	}
	return out, nil
}

// own returns the cluster's own iSNS entity.
func (s *server) own() *isns.Entity {
	for _, e := range s.database().Entities {
		if e.Own() {
			return e
		}
	}
	return &isns.Entity{} // not reached, because database always adds the entity
}

func (s *server) domainSet(ctx context.Context, _ api.Principal, q api.ISNSDomainSet) (api.ISNSDomain, error) {
	name := wire.Str(wire.DomainName, q.Name)
	if q.Name == "" || name.Check() != nil {
		return api.ISNSDomain{}, api.Errorf(api.CodeUsage, "clusteradm isns domain --help",
			"invalid discovery domain name %q: must be 1 to 255 bytes without control characters", q.Name)
	}
	add, err := s.memberAttrs(q.Add)
	if err != nil {
		return api.ISNSDomain{}, err
	}
	remove, err := s.memberAttrs(q.Remove)
	if err != nil {
		return api.ISNSDomain{}, err
	}

	key, there := s.domain(q.Name)
	if !there && len(q.Remove) > 0 {
		return api.ISNSDomain{}, api.Errorf(api.CodeNotFound, "clusteradm isns domain list", "discovery domain %q not found", q.Name)
	}
	if !there || len(add) > 0 {
		err = s.admin(ctx, wire.DDReg, append(append(key, name), add...)...)
	}
	if err == nil && len(remove) > 0 {
		err = s.admin(ctx, wire.DDDereg, append(key, remove...)...)
	}
	if errors.Is(err, wire.Busy) || errors.Is(err, wire.InvalidRegistration) {
		return api.ISNSDomain{}, api.Errorf(api.CodeRefused, "clusteradm isns domain list",
			"discovery domain %s: the limit on the number of domains, the members of a domain, "+
				"or their total size (%d MiB) has been reached",
			q.Name, quota.DomainBytes>>20)
	}
	if err != nil {
		return api.ISNSDomain{}, err
	}
	for _, d := range s.domains() {
		if strings.EqualFold(d.Name, q.Name) {
			return d, nil
		}
	}
	return api.ISNSDomain{}, api.Errorf(api.CodeConflict, "clusteradm isns domain list",
		"discovery domain %s was deleted by a concurrent request", q.Name)
}

func (s *server) domainRemove(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	name := req.Name
	key, there := s.domain(name)
	if !there {
		return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm isns domain list", "discovery domain %q not found", name)
	}
	if err := s.admin(ctx, wire.DDDereg, key...); err != nil {
		return api.Done{}, err
	}
	return s.done("discovery domain " + name + " was deleted; its members stay registered")
}
