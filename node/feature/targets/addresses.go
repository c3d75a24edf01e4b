package targets

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// addressWait is how long a request waits until a new address serves the target's volumes.
const addressWait = 10 * time.Second

// addressChange is a validated request to replace the floating addresses of a target.
type addressChange struct {
	iqn      string
	binds    []storage.AddressBind
	warnings []string
}

// parseAddress converts ADDRESS[/PREFIX] to the command that binds a target to it.
func parseAddress(iqn, text string) (storage.AddressBind, error) {
	invalid := func(why string) (storage.AddressBind, error) {
		return storage.AddressBind{}, api.Errorf(api.CodeUsage, "clusteradm target address --help", "%s", why)
	}
	ip, _, hasPrefix := strings.Cut(text, "/")
	a, err := netip.ParseAddr(ip)
	prefix := netip.PrefixFrom(a, 0)
	if err == nil && hasPrefix {
		prefix, err = netip.ParsePrefix(text)
	}
	if err != nil {
		return invalid(fmt.Sprintf("invalid floating address %q: must be ADDRESS or ADDRESS/PREFIX, without a port", text))
	}
	if hasPrefix && isReservedIn(prefix, a) {
		return invalid(fmt.Sprintf("invalid floating address %s: must not be the first or last address of its network", text))
	}
	if a.Is6() && a.IsLinkLocalUnicast() {
		return invalid(fmt.Sprintf("invalid floating address %s: must not be link-local, because its URL would need a zone", text))
	}
	c := storage.AddressBind{Target: iqn, Address: a.String(), Bits: prefix.Bits()}
	err = c.Validate()
	if err != nil {
		return invalid(err.Error())
	}
	return c, nil
}

// isReservedIn reports whether an address is the network address or the broadcast address of an IPv4 network.
func isReservedIn(network netip.Prefix, a netip.Addr) bool {
	return a.Is4() && network.Bits() < 31 && network.Contains(a) && (a == network.Masked().Addr() || !network.Contains(a.Next()))
}

// prepareAddresses validates the addresses that a target is to have. The target need not exist yet.
func (ex *exports) prepareAddresses(ctx context.Context, iqn string, texts []string) (*addressChange, error) {
	change := &addressChange{iqn: iqn}
	var ips []string
	for _, text := range texts {
		c, err := parseAddress(iqn, text)
		if err != nil {
			return nil, err
		}
		change.binds, ips = append(change.binds, c), append(ips, c.Address)
	}
	if len(change.binds) == 0 {
		return change, nil
	}

	view := ex.View(ctx)
	err := placement.RefuseAddresses(&view.ReplicaInput, iqn, ips)
	if err == nil {
		err = change.keepRegistrations(&view)
	}
	if err != nil {
		return nil, err
	}
	for _, c := range change.binds {
		warning, err := ex.checkAddress(ctx, &view.NodeInput, c.Address)
		if err != nil {
			return nil, err
		}
		change.warnings = append(change.warnings, warning)
	}
	return change, nil
}

// has reports whether the target has an address after the change.
func (change *addressChange) has(ip string) bool {
	return slices.ContainsFunc(change.binds, func(c storage.AddressBind) bool { return c.Address == ip })
}

// hostsAt returns the initiators that are logged in to a target at a floating address. While no node has the address, it
// returns those that have used a floating address of the target, because they may be waiting for it.
func hostsAt(p *status.ReplicaInput, iqn, ip string) (hosts []string) {
	for _, s := range p.LiveSessions() {
		if s.Target == iqn && localnode.WithoutPort(s.Local) == ip {
			hosts = append(hosts, s.Initiator)
		}
	}
	held := slices.ContainsFunc(slices.Collect(maps.Values(p.Leases)), func(l lease.Seen) bool {
		return l.Left > 0 && placement.HoldsAddress(l, ip)
	})
	for name, h := range p.Storage.Paths[iqn] {
		if !held && (h.From != "" || len(h.Nodes) == 0) {
			hosts = append(hosts, name)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(hosts)))
}

// refuseStranding returns an error if the change removes an address at which a host uses the target.
func (change *addressChange) refuseStranding(p *status.ReplicaInput) error {
	current := p.Storage.AddressesOf(change.iqn)
	for _, ip := range current {
		hosts := hostsAt(p, change.iqn, ip)
		if len(hosts) == 0 || change.has(ip) || p.Storage.Addresses[ip].Portal { // a portal stays open for all targets
			continue
		}
		next := "log those hosts out"
		if len(change.binds) > 0 {
			next = advice.Run("target address %s %s", change.iqn, change.together(p.Storage, current)) + "; then let the hosts use the new address"
		}
		return api.Errorf(api.CodeRefused, next+", and repeat this command; or add --force and let their I/O fail",
			"remove the address %s of target %s: %s would lose the disks there", ip, change.iqn, strings.Join(hosts, ", "))
	}
	return nil
}

// together returns the argument that gives the target both its current and its new addresses.
func (change *addressChange) together(s *storage.State, current []string) string {
	bits := map[string]int{}
	for _, ip := range current {
		bits[ip] = s.Addresses[ip].Bits
	}
	for _, c := range change.binds {
		bits[c.Address] = c.Bits
	}
	texts := slices.Sorted(maps.Keys(bits))
	for i, ip := range texts {
		if bits[ip] > 0 {
			texts[i] += "/" + strconv.Itoa(bits[ip])
		}
	}
	return strings.Join(texts, ",")
}

// keepRegistrations gives the new addresses the ports that the change frees, beginning with the ports through
// which hosts have registered. It refuses a replacement that loses such a port, because those hosts would get
// reservation conflicts at the new address. A mere removal is allowed, because it is meant to cut hosts off.
func (change *addressChange) keepRegistrations(p *status.View) error {
	s, iqn := p.Storage, change.iqn
	current := s.AddressesOf(iqn)
	var added, registered, unused []string
	var heirs []*storage.AddressBind
	for i, c := range change.binds {
		if !slices.Contains(current, c.Address) {
			added = append(added, c.Address)
		}
		if s.Addresses[c.Address] == nil {
			heirs = append(heirs, &change.binds[i])
		}
	}
	for _, ip := range current {
		switch {
		case change.has(ip):
		case registrantAt(p, iqn, ip) != "":
			registered = append(registered, ip)
		default:
			unused = append(unused, ip)
		}
	}
	for _, ip := range slices.Concat(registered, unused) {
		switch a := s.Addresses[ip]; {
		case !a.Portal && len(a.Targets) == 1 && len(heirs) > 0:
			heirs[0].Port = a.Port
			heirs = heirs[1:]
		case len(added) > 0 && slices.Contains(registered, ip):
			return api.Errorf(api.CodeRefused, advice.Run("target address %s %s", iqn, strings.Join(slices.Concat(current, added), ","))+
				"; then let the hosts register and reserve through the new address, and repeat this command",
				"replace the address %s of target %s: %s has a persistent registration there, which would not apply at the new address",
				ip, iqn, registrantAt(p, iqn, ip))
		}
	}
	return nil
}

// registrantAt returns an initiator whose registration for a volume of a target applies only at the given
// floating address, or "".
func registrantAt(p *status.View, iqn, ip string) string {
	t, port := p.Storage.Targets[iqn], p.Storage.Addresses[ip].PortOf(iqn)
	for _, n := range t.Numbers() {
		v := p.Reserved.Volumes[t.LUNs[n].Volume]
		if v == nil {
			continue
		}
		for _, r := range v.Registrations {
			// A target that still uses the nodes' ports may have registered through any holder of the address.
			if (r.Port == port || port == 0 && r.Port < fsm.FirstAddressPort) && !r.AllPorts {
				return r.ID.Name
			}
		}
	}
	return ""
}

// applyAddresses commits a change, and returns the target once its addresses work or cannot work soon.
func (ex *exports) applyAddresses(ctx context.Context, change *addressChange) (api.Target, error) {
	var index uint64
	before := ex.Storage()
	// Removing the old addresses first lets a new address inherit their port, and so the reservations.
	for _, ip := range before.AddressesOf(change.iqn) {
		if change.has(ip) {
			continue
		}
		res, err := ex.Apply(ctx, storage.AddressUnbind{Target: change.iqn, Address: ip})
		if err != nil {
			return api.Target{}, err
		}
		index = res.Index
	}
	ex.recordPortals(ctx)
	portals := placement.FloatingPortals(ex.View(ctx).Members)
	for _, c := range change.binds {
		c.IfPortal = portals[c.Address]
		res, err := ex.Apply(ctx, c)
		if err != nil {
			return api.Target{}, err
		}
		index = res.Index
	}
	ex.Settle(ctx, index)

	ex.Cluster().Read(func(v machines.View) {
		if v.Storage.HasReservations(change.iqn) {
			change.warnings = append(change.warnings, lostPortWarning(before, v.Storage.Shared(), change.iqn))
		}
	})
	warning := ex.awaitAddresses(ctx, change.iqn)
	t, err := status.Target(ex.View(ctx), change.iqn)
	t.Warning = advice.JoinWarnings(append(change.warnings, warning)...)
	return t, err
}

// lostPortWarning returns a warning if a target with reservations has lost the port of an address, or "".
func lostPortWarning(before, after *storage.State, iqn string) string {
	for _, old := range before.AddressesOf(iqn) {
		port := before.Addresses[old].PortOf(iqn)
		if !slices.ContainsFunc(after.AddressesOf(iqn), func(ip string) bool { return after.Addresses[ip].PortOf(iqn) == port }) {
			return "the target has reservations, and no longer has the target port of " + old +
				"; hosts that registered through that address must register again and preempt their old keys"
		}
	}
	return ""
}

// awaitAddresses waits until one node has the addresses and the volumes of a target. It returns the
// reason if that does not happen.
func (ex *exports) awaitAddresses(ctx context.Context, iqn string) string {
	for end := ex.Clock.Now().Add(addressWait); ; {
		view := ex.View(ctx)
		groups := view.Storage.Groups()
		i := slices.IndexFunc(groups, func(g storage.Group) bool { return slices.Contains(g.Targets, iqn) })
		if i < 0 {
			return ""
		}
		if conflict := groupConflict(view.Storage, &groups[i], view.Members.Storage()); conflict != "" {
			return conflict
		}
		pending := pendingInGroup(&view, &groups[i])
		if pending == "" {
			return ""
		}
		if ex.Clock.Now() > end || ex.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
			return pending + "; run clusteradm status"
		}
	}
}

// groupConflict describes why the volumes of a group cannot have one primary, or returns "". Only an
// operator may resolve such a conflict.
func groupConflict(s *storage.State, g *storage.Group, nodes []string) string {
	const consequence = ", so hosts cannot reach all of them at one address; "
	var replicas []string
	pins := map[string]string{} // a pinned volume, by node
	for _, id := range g.Volumes {
		v := s.Volumes[id]
		nodes = slices.DeleteFunc(nodes, func(node string) bool { return !v.Shown(node) })
		replicas = append(replicas, v.Name+" is on "+strings.Join(v.Config.Members(), ","))
		if v.Stay && v.Config.Preferred != "" {
			pins[v.Config.Preferred] = v.Name + " stays on " + v.Config.Preferred
		}
	}
	slices.Sort(replicas)
	switch {
	case len(nodes) == 0:
		return "the volumes have no replica node in common (" + strings.Join(replicas, "; ") + ")" + consequence +
			"add replicas with clusteradm volume replica add"
	case len(pins) > 1:
		return "the volumes are pinned to different nodes (" + strings.Join(slices.Sorted(maps.Values(pins)), "; ") + ")" +
			consequence + "move them to one node with clusteradm volume handover"
	}
	return ""
}

// pendingInGroup describes what keeps hosts from using a group now, or returns "".
func pendingInGroup(p *status.View, g *storage.Group) string {
	holders := addressHolders(p)
	for _, ip := range g.Addresses {
		h := holders[ip]
		if h.State != "open" {
			return strings.TrimSuffix("no node has the address "+ip+" yet: "+h.Error, ": ")
		}
		for _, id := range g.Volumes {
			if v := p.Storage.Volumes[id]; v.Config.Primary != h.Node {
				return fmt.Sprintf("the address %s is on %s, but volume %s is still on %s", ip, h.Node, v.Name, v.Config.Primary)
			}
		}
	}
	return ""
}

// addressHolders returns, by IP address, the report of the node that has taken over the address or has
// failed to do so. The last report of a node that has lost its lease counts only if there is no other.
func addressHolders(p *status.View) map[string]api.Portal {
	out := map[string]api.Portal{}
	rank := func(x api.Portal) (n int) {
		if p.Leases[x.Node].Left > 0 {
			n += 2
		}
		if x.State == "open" {
			n++
		}
		return n
	}
	for _, r := range p.Members.List() {
		for _, x := range p.Leases[r.Name].Workers["storage"].Portals {
			x.Node = r.Name
			if x.From == "takeover" && rank(x) >= rank(out[x.Address]) {
				out[x.Address] = x
			}
		}
	}
	return out
}

// targetPortals returns a portal for each floating address that is not the portal of a node.
func targetPortals(p *status.View, holders map[string]api.Portal) (out []api.Portal) {
	if p.Storage == nil {
		return nil
	}
	for _, ip := range slices.Sorted(maps.Keys(p.Storage.Addresses)) {
		a, h := p.Storage.Addresses[ip], holders[ip]
		if a.Portal {
			continue
		}
		x := api.Portal{Address: status.FloatingPortal(p, ip), From: "target", State: "opening",
			Takeover: members.TakeoverServe, Targets: strings.Join(a.Targets, ",")}
		switch {
		case p.Stale:
			x.State = "unknown"
		case h.State != "" && p.Leases[h.Node].Left > 0:
			x.Node, x.Holder, x.State, x.Error = h.Node, h.Node, h.State, h.Error
		}
		out = append(out, x)
	}
	return out
}
