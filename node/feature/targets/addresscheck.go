package targets

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

const (
	pathAddressCheck = "/v1/cluster/address-check"
	// addressCheckTime is how long a node may take to probe an address. A node probes again before it
	// takes the address, so a node that does not respond is ignored.
	addressCheckTime = 5 * time.Second
	chooseAnother    = "choose an unused address on the network of your hosts"
)

type addressCheck struct {
	Address netip.Addr `json:"address"`
}

// addressProbe is the result of an addressCheck on one node.
type addressProbe struct {
	// InUse describes the machine that has the address, if there is one.
	InUse string `json:"in_use,omitempty"`
	// Obstacle explains why the node could not take the address.
	Obstacle string `json:"obstacle,omitempty"`
}

// routeAddressCheck reports whether the node could take a floating address.
var routeAddressCheck = httpapi.NodeRoute[addressCheck, addressProbe]("POST", pathAddressCheck, api.ForMembers)

func addressCheckHandler(ctx context.Context, _ api.Principal, q addressCheck) (addressProbe, error) {
	if !q.Address.IsValid() {
		return addressProbe{}, api.Errorf(api.CodeUsage, "", "check a floating address: the address is missing")
	}
	return q.run(ctx), nil
}

func (q addressCheck) run(ctx context.Context) addressProbe {
	if own, _ := floatingip.Has(q.Address); own { // after an error, the probe fails too
		return addressProbe{InUse: "that node has the address"}
	}
	local, _ := net.InterfaceAddrs()
	for _, x := range local {
		network, err := netip.ParsePrefix(x.String())
		if err == nil && isReservedIn(network, q.Address) {
			return addressProbe{InUse: "it is the first or last address of the network " + network.Masked().String()}
		}
	}
	switch err := (floatingip.Link{}).Taken(ctx, q.Address); {
	case errors.Is(err, floatingip.ErrTaken):
		return addressProbe{InUse: err.Error()}
	case errors.Is(err, floatingip.ErrNoNetwork):
		return addressProbe{Obstacle: "no Ethernet interface is on its network"}
	case err != nil:
		return addressProbe{Obstacle: err.Error()}
	}
	return addressProbe{}
}

// checkAddress returns an error if an address is in use, or if no storage node could take it. The
// warning names the nodes that could not.
func (ex *exports) checkAddress(ctx context.Context, view *status.NodeInput, ip string) (warning string, err error) {
	if view.Storage.Addresses[ip] != nil || placement.FloatingPortals(view.Members)[ip] {
		return "", nil // targets may share an address
	}
	var user string
	ex.Cluster().Read(func(v machines.View) { user = addressUser(view.Members, v.Services.State(), ip) })
	if user != "" {
		return "", api.Errorf(api.CodeRefused, chooseAnother, "cannot use the floating address %s: it belongs to %s", ip, user)
	}

	ctx, cancel := context.WithTimeout(ctx, addressCheckTime)
	defer cancel()
	nodes := append(ex.Peers(), localnode.Peer{Name: ex.Self().Node, API: ex.Config.Listen.API})
	nodes = slices.DeleteFunc(nodes, func(p localnode.Peer) bool {
		r := view.Members.Members[p.Name]
		return r == nil || !r.Active() || !r.Roles.Storage
	})
	q := addressCheck{Address: netip.MustParseAddr(ip)}
	return judgeProbes(ip, localnode.AskAll(nodes, func(p localnode.Peer) (addressProbe, error) {
		if p.Name == ex.Self().Node {
			return q.run(ctx), nil
		}
		return api.Call(ctx, ex.Client(p), routeAddressCheck, q)
	}))
}

func judgeProbes(ip string, probes map[string]addressProbe) (warning string, err error) {
	var obstacles []string
	for _, node := range slices.Sorted(maps.Keys(probes)) {
		p := probes[node]
		if p.InUse != "" {
			return "", api.Errorf(api.CodeRefused, chooseAnother,
				"cannot use the floating address %s: %s reports that it is in use: %s", ip, node, p.InUse)
		}
		if p.Obstacle != "" {
			obstacles = append(obstacles, node+": "+p.Obstacle)
		}
	}
	switch len(obstacles) {
	case 0:
		return "", nil
	case len(probes):
		return "", api.Errorf(api.CodeRefused, chooseAnother,
			"cannot use the floating address %s: no storage node can take it (%s)", ip, strings.Join(obstacles, "; "))
	}
	return "some nodes cannot take the address " + ip + " (" + strings.Join(obstacles, "; ") +
		"), so hosts lose their disks while one of those nodes is the primary", nil
}

// addressUser describes the node or service to which an address is assigned, or returns "".
func addressUser(nodes *members.State, services *service.State, ip string) string {
	for _, r := range nodes.List() {
		a := r.Addresses
		listens := slices.ContainsFunc(append(r.LoginAddresses(), a.Raft, a.API, a.Gossip, a.Replica, a.Locks),
			func(at string) bool {
				host, _, _ := net.SplitHostPort(at)
				return host == ip
			})
		if listens || r.Takeover[ip] != "" {
			return "node " + r.Name
		}
	}
	for _, name := range slices.Sorted(maps.Keys(services.Services)) {
		if slices.Contains(services.Services[name].Claims(), service.Claim{Kind: "address", Name: ip}) {
			return "service " + name
		}
	}
	return ""
}

// refuseTargetAddress returns an error if an address was given to a target, and so cannot belong to a node.
func (ex *exports) refuseTargetAddress(ip string) error {
	a := ex.Storage().Addresses[ip]
	if a == nil || a.Portal {
		return nil
	}
	return api.Errorf(api.CodeRefused, advice.Run("target address %s none", a.Targets[0]),
		"cannot use %s for the portal of a node: it is the floating address of target %s", ip, a.Targets[0])
}
