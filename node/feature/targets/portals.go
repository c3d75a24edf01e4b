package targets

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// portalRoutes registers the handlers for portals.
func (ex *exports) portalRoutes(mux *httpapi.Router) {
	feature.ReadList(ex.View, mux, api.RouteListPortals, "PortalList", portals)
	httpapi.Change(mux, api.RouteAddPortal, ex.portalAdd)
	httpapi.Change(mux, api.RouteSetPortalTakeover, ex.portalTakeover)
	httpapi.Change(mux, api.RouteRemovePortal, ex.portalRemove)
}

func (ex *exports) portalTakeover(ctx context.Context, _ api.Principal,
	req api.OfPortal[api.PortalTakeover]) (api.Done, error) {
	q := req.Body
	node := req.Node
	a, err := netip.ParseAddr(req.Address)
	if err != nil {
		return api.Done{}, api.Errorf(api.CodeUsage, "clusteradm portal takeover --help",
			"invalid address %q: must be an IP address without a port", req.Address)
	}
	mode := q.Mode
	if mode == "none" {
		mode = ""
	} else if refusal := ex.refuseTargetAddress(a.Unmap().String()); refusal != nil {
		return api.Done{}, refusal
	}
	res, err := ex.Apply(ctx, members.PortalTakeover{Node: node, Address: a.Unmap().String(), Mode: mode})
	if err == nil {
		ex.recordPortals(ctx) // before a host can register through the portal
		ex.Settle(ctx, res.Index)
	}
	return httpapi.Done(res, err, "the takeover mode of address "+a.Unmap().String()+" of node "+node+" is now "+q.Mode)
}

// receivingNode returns the node that first received a request.
func (ex *exports) receivingNode(ctx context.Context) string {
	if n := httpapi.Forwarder(ctx); n != "" {
		return n
	}
	return ex.Self().Node
}

func portalAddress(s string) (string, error) {
	a, err := members.CanonicalPortal(api.PortalAddress(s))
	if err != nil {
		return "", api.Errorf(api.CodeUsage, "clusteradm portal add --help", "%v", err)
	}
	return a, nil
}

func (ex *exports) portalAdd(ctx context.Context, _ api.Principal, q api.PortalAdd) (api.Portal, error) {
	if q.Node == "" {
		q.Node = ex.receivingNode(ctx)
	}
	var err error
	if q.Address, err = portalAddress(q.Address); err != nil {
		return api.Portal{}, err
	}
	host, _, _ := net.SplitHostPort(q.Address)
	err = ex.refuseTargetAddress(host)
	if err != nil {
		return api.Portal{}, err
	}
	res, err := ex.Apply(ctx, members.PortalAdd{Node: q.Node, Address: q.Address})
	if err != nil {
		return api.Portal{}, err
	}
	ex.Settle(ctx, res.Index)
	for _, x := range portals(ex.View(ctx)) {
		if x.Node == q.Node && x.Address == q.Address {
			return x, nil
		}
	}
	return api.Portal{}, api.Errorf(api.CodeConflict, "clusteradm portal list",
		"portal %s of node %s was added, but a concurrent request removed it", q.Address, q.Node)
}

func (ex *exports) portalRemove(ctx context.Context, _ api.Principal, req api.OfPortal[api.None]) (api.Done, error) {
	node := req.Node
	if node == "-" {
		node = ex.receivingNode(ctx)
	}
	a, err := portalAddress(req.Address)
	if err != nil {
		return api.Done{}, err
	}
	res, err := ex.Apply(ctx, members.PortalRemove{Node: node, Address: a})
	if err == nil {
		ex.Settle(ctx, res.Index)
	}
	return httpapi.Done(res, err, "portal "+a+" of "+node+" was removed; its open sessions continue")
}

// portalProblems returns a problem for each portal that is not open, and for each floating address
// that the responsible node cannot take over.
func portalProblems(p status.View) (out []api.Problem) {
	if p.Stale {
		return nil
	}
	for _, x := range portals(p) {
		host := x.Address
		if h, _, err := net.SplitHostPort(x.Address); err == nil {
			host = h
		}
		switch {
		case x.State != "failed":
		case x.From == "target":
			first, _, _ := strings.Cut(x.Targets, ",")
			out = append(out, api.Problem{Severity: api.HealthDegraded,
				Code: api.ProblemPortalTakeoverFailed, Kind: "portal", Name: x.Address,
				What:    "the floating address " + host + " is not active on any node",
				Cause:   x.Holder + " cannot take over the address: " + x.Error,
				Action:  "fix the error on " + x.Holder + ", which keeps retrying, or give the target another address",
				Command: advice.Run("target show %s", first)})
		case x.Takeover == members.TakeoverServe && x.Holder != "":
			out = append(out, api.Problem{Severity: api.HealthDegraded,
				Code: api.ProblemPortalTakeoverFailed, Kind: "portal", Name: x.Address,
				What:    "the floating address " + host + " is not active on any node",
				Cause:   x.Holder + " cannot take over the address: " + x.Error,
				Action:  "fix the error on " + x.Holder + ", which retries every second, or turn off takeover for the address",
				Command: advice.Run("portal takeover %s %s none", x.Node, host)})
		case x.From == "file" && p.Leases[x.Node].Left > 0 && p.Leases[x.Node].Workers["storage"].Error == "":
			out = append(out, filePortalProblem(&x, p.Leases[x.Node].Workers["storage"].Portals))
		case x.From == "cluster" && p.Leases[x.Node].Left > 0:
			out = append(out, api.Problem{Severity: api.HealthDegraded,
				Code: api.ProblemPortalListenFailed, Kind: "portal", Name: x.Address,
				What:    "node " + x.Node + " cannot listen on portal " + x.Address,
				Cause:   x.Error,
				Action:  "fix the error on " + x.Node + ", which retries every second, or remove the portal",
				Command: advice.Run("portal rm %s %s", x.Node, x.Address)})
		}
	}
	return out
}

// filePortalProblem returns the problem for a failed portal of a configuration file. all has the portals that
// its node reports.
func filePortalProblem(x *api.Portal, all []api.Portal) api.Problem {
	out := api.Problem{Severity: api.HealthDegraded,
		Code: api.ProblemPortalListenFailed, Kind: "portal", Name: x.Address,
		What:   "node " + x.Node + " cannot listen on portal " + x.Address,
		Cause:  x.Error,
		Action: "fix the error on " + x.Node + ", which then opens the portal, or correct listen.iscsi in its clusterd.toml"}
	if !slices.ContainsFunc(all, func(o api.Portal) bool { return o.State != "failed" }) {
		out.Severity, out.What = api.HealthFaulted, out.What+", and has no working portal"
	}
	return out
}

// portals combines the portal records with the states that the nodes report. It is a pure function.
func portals(p status.View) []api.Portal {
	out := []api.Portal{}
	moved := addressHolders(&p)
	for _, r := range p.Members.List() {
		if !r.Roles.Storage {
			continue
		}
		first := len(out)
		w, ok := p.Leases[r.Name].Workers["storage"]
		says := ok && w.State != "down" && !p.Stale
		var file []api.Portal
		cluster := map[string]api.Portal{}
		for _, x := range w.Portals {
			if x.From == "file" {
				file = append(file, x)
			} else {
				cluster[x.Address] = x
			}
		}
		for i, a := range r.Addresses.ISCSI {
			x := api.Portal{Node: r.Name, Address: a, From: "file", State: "unknown"}
			// The record has the address that other nodes reach, while the node reports the address
			// from its configuration file. The two are therefore matched by position.
			if says && len(file) == len(r.Addresses.ISCSI) {
				x.State, x.Error = file[i].State, file[i].Error
			}
			out = append(out, x)
		}
		for _, a := range r.Portals {
			x := api.Portal{Node: r.Name, Address: a, From: "cluster", State: "unknown"}
			if said, ok := cluster[a]; says && ok {
				x.State, x.Error = said.State, said.Error
			} else if says {
				x.State = "opening"
			}
			out = append(out, x)
		}
		for _, a := range slices.Sorted(maps.Keys(r.Takeover)) {
			h := moved[a]
			known, bound := false, ""
			if p.Storage != nil && p.Storage.Addresses[a] != nil {
				bound = strings.Join(p.Storage.Addresses[a].Targets, ",")
			}
			for i := first; i < len(out); i++ {
				if host, _, err := net.SplitHostPort(out[i].Address); err == nil && host == a {
					out[i].Takeover, out[i].Targets, known = r.Takeover[a], bound, true
					switch {
					case h.State == "open":
						out[i].Holder = h.Node
					// no node has the address
					case h.State == "failed" && !p.Stale && r.Takeover[a] == members.TakeoverServe:
						out[i].State, out[i].Error, out[i].Holder = h.State, h.Error, h.Node
					}
				}
			}
			if !known {
				x := api.Portal{Node: r.Name, Address: a, From: "cluster", State: "unknown", Takeover: r.Takeover[a],
					Targets: bound}
				if h.State != "" {
					x.State, x.Error, x.Holder = h.State, h.Error, h.Node
				}
				out = append(out, x)
			}
		}
	}
	return append(out, targetPortals(&p, moved)...)
}
