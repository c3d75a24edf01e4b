package shares

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// checkTime is how long a node may take for its checks. The start of a service repeats them, so a
// node that does not respond counts as ready.
const checkTime = 20 * time.Second

type checkRequest struct {
	Needs nashost.Needs `json:"needs"`
	// Address and Interface are set for a new service.
	Address   netip.Addr `json:"address,omitzero"`
	Interface string     `json:"interface,omitempty"`
}

type checkResult struct {
	Packages []string `json:"packages,omitempty"`
	// Family is the node's distribution, whose names Packages has.
	Family distro.Family `json:"family,omitempty"`
	// Network explains why the node could not take the address.
	Network string `json:"network,omitempty"`
}

func needsOf(s nasconf.Share, nfs3 bool) nashost.Needs {
	return nashost.Needs{NFS: len(s.NFS) > 0, NFS3: nfs3, SMB: s.SMB}
}

// routeCheck lists what keeps the node from serving a share.
var routeCheck = httpapi.NodeRoute[checkRequest, checkResult]("POST", pathCheck, api.ForMembers)

func checkHandler(ctx context.Context, _ api.Principal, q checkRequest) (checkResult, error) {
	return q.run(ctx), nil
}

func (q checkRequest) run(ctx context.Context) checkResult {
	out := checkResult{Packages: q.Needs.Missing(), Family: distro.Local()}
	if q.Address.IsValid() {
		if err := (floatingip.Link{Name: q.Interface}).Taken(ctx, q.Address); err != nil {
			out.Network = err.Error()
		}
	}
	return out
}

// hosts returns the active nodes with the host role for which wanted returns true.
func (f *shares) hosts(wanted func(node string) bool) []localnode.Peer {
	all := append(f.Peers(), localnode.Peer{Name: f.Self().Node, API: f.Config.Listen.API})
	return slices.DeleteFunc(all, func(p localnode.Peer) bool {
		rec, known := f.Record(p.Name)
		return !known || !rec.Active() || !rec.Roles.Host || !wanted(p.Name)
	})
}

// checkNodes returns an error if one of the allowed nodes could not serve a share.
func (f *shares) checkNodes(ctx context.Context, allowed func(node string) bool, q checkRequest) error {
	ctx, cancel := context.WithTimeout(ctx, checkTime)
	defer cancel()
	return refusal(localnode.AskAll(f.hosts(allowed), func(p localnode.Peer) (checkResult, error) {
		if p.Name == f.Self().Node {
			return q.run(ctx), nil
		}
		return api.Call(ctx, f.Client(p), routeCheck, q)
	}))
}

// refusal returns an error that names the obstacles of each node, or nil if there are none.
func refusal(results map[string]checkResult) error {
	var obstacles []string
	missing := map[string]distro.Missing{}
	for _, node := range slices.Sorted(maps.Keys(results)) {
		r := results[node]
		if len(r.Packages) > 0 {
			missing[node] = distro.Missing{Family: r.Family, Packages: r.Packages}
			obstacles = append(obstacles, node+" is missing "+strings.Join(r.Packages, " and "))
		}
		if r.Network != "" {
			obstacles = append(obstacles, "on "+node+": "+r.Network)
		}
	}
	if len(obstacles) == 0 {
		return nil
	}
	next := "choose another --ip or --interface"
	if len(missing) > 0 {
		next = distro.InstallOn(missing)
	}
	return api.Errorf(api.CodeRefused, next+"; or restrict the service to other nodes with --nodes",
		"cannot serve the share: %s", strings.Join(obstacles, "; "))
}
