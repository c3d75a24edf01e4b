package verbs

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/targetname"
)

// This file has the lookups of targets, LUNs, access rights, portals and iSNS objects.

// target returns the target with a full or a short name.
func (q query) target(name string) (api.Target, error) {
	return call(q.ctx, q.app, api.RouteGetTarget, api.OfTarget[api.None]{IQN: name})
}

// refusePartialTargetName returns an error if a removal names a target only by the end of its short name. The
// cluster accepts db for prod.db, but with --if-exists the caller may mean a target db that is already gone.
func (a *app) refusePartialTargetName(c *cobra.Command, args []string) error {
	ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
	defer cancel()
	q, command := query{a, ctx, c, args}, commandName(c)
	i, namesTarget := targetArguments[command]
	if !namesTarget {
		return nil
	}
	name, _, hasNumber := strings.Cut(args[i], "/")
	if command == "lun delete" && len(args) == 1 && !hasNumber { // the argument is a volume
		name = q.text("target")
	}
	if name == "" || command == "account unbind" && name == "discovery" {
		return nil
	}
	name = strings.ToLower(name)
	t, err := fetch(q, api.RouteGetTarget, api.OfTarget[api.None]{IQN: name})
	if t == nil || !strings.HasSuffix(t.IQN, "."+name) {
		return err
	}
	st, err := get(ctx, a, api.RouteGetStatus)
	if err != nil || targetname.CreatedAs(name, st.Cluster, t.IQN) {
		return err
	}
	return api.Errorf(api.CodeConflict, "repeat the command with the full name of the target that you mean",
		"%s: nothing was changed, because %s is only a part of the name of target %s", command, name, t.IQN)
}

func findCreatedTarget(q query) (found, error) {
	// The short name of a new target stands only for the name that this cluster generates from it.
	st, err := get(q.ctx, q.app, api.RouteGetStatus)
	if err != nil {
		return found{}, err
	}
	t, err := search(q, api.RouteListTargets, func(t api.Target) bool { return targetname.CreatedAs(q.args[0], st.Cluster, t.IQN) })
	if t == nil {
		return found{}, err
	}
	var differences []string
	for flag, value := range map[string]string{"alias": t.Alias, "tid": strconv.Itoa(t.TID)} {
		if wanted := q.text(flag); wanted != "" && wanted != value {
			differences = append(differences, fmt.Sprintf("target %s keeps the %s %q instead of %q", t.IQN, flag, value, wanted))
		}
	}
	slices.Sort(differences)
	address := q.text("address") // the cluster adds it to an existing target
	hasAddress := func(has string) bool { return has == address || strings.HasPrefix(has, address+"/") }
	return found{exists: address == "" || slices.ContainsFunc(t.Addresses, hasAddress), warning: strings.Join(differences, "; ")}, nil
}

func findCreatedLUN(q query) (found, error) {
	t, err := q.target(q.text("target"))
	if err != nil {
		return found{}, err
	}
	v, err := fetch(q, api.RouteGetVolume, api.ByName{Name: q.args[0]})
	if v == nil {
		return found{}, err
	}
	warning := placementWarning(q, v)
	if q.text("size") == "" && q.text("store") == "" { // the cluster then does not compare the volume
		warning = ignoredFlagsWarning(q, v)
	}
	return found{warning: warning, exists: slices.ContainsFunc(t.LUNs, func(l api.LUN) bool {
		return l.Volume == v.Name && slices.Contains([]string{"", "-1", strconv.Itoa(l.LUN)}, q.text("lun")) &&
			(l.Shared || !isOn(q.cmd, "shared"))
	})}, nil
}

// ignoredFlagsWarning returns a warning if a flag for a new volume differs from the existing volume v.
func ignoredFlagsWarning(q query, v *api.Volume) string {
	var differences []string
	for flag, has := range map[string]int{"replicas": len(v.Replicas), "block-size": v.BlockSize} {
		if wanted := q.text(flag); wanted != "" && wanted != strconv.Itoa(has) {
			differences = append(differences, fmt.Sprintf("--%s applies only to a new volume, so volume %s keeps %d instead of %s",
				flag, v.Name, has, wanted))
		}
	}
	slices.Sort(differences)
	return strings.Join(differences, "; ")
}

func findDeletedLUN(q query) (found, error) {
	name, target := strings.Join(q.args, "/"), q.text("target")
	if iqn, n, err := splitLUN(name); err == nil {
		t, err := q.target(iqn)
		return found{exists: slices.ContainsFunc(t.LUNs, func(l api.LUN) bool { return l.LUN == n })}, err
	}
	v, err := call(q.ctx, q.app, api.RouteGetVolume, api.ByName{Name: name})
	if err == nil && target != "" {
		var t api.Target
		t, err = q.target(target)
		target = t.IQN
	}
	if err != nil {
		return found{}, err
	}
	return existence(search(q, api.RouteListLUNs, func(l api.LUN) bool {
		return l.Volume == v.Name && cmp.Or(target, l.Target) == l.Target
	}))
}

// parseNetwork returns the network that an address or a prefix stands for, as the cluster stores it. The
// result is the zero value for other text.
func parseNetwork(text string) netip.Prefix {
	p, _ := netip.ParsePrefix(text)
	if ip, err := netip.ParseAddr(text); err == nil {
		p = netip.PrefixFrom(ip, ip.BitLen())
	}
	if p.Addr().Is4In6() && p.Bits() >= 96 {
		p = netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-96)
	}
	return p.Masked()
}

// entriesInACL returns the entries among the arguments that the ACL of the target has. With --account,
// an initiator's name counts only if it requires that account.
func entriesInACL(q query) (present []string, err error) {
	t, err := q.target(q.args[0])
	if err != nil {
		return nil, err
	}
	for _, entry := range q.args[1:] {
		l, err := parseACL(commandName(q.cmd), []string{entry})
		if err != nil {
			return nil, err
		}
		isName := func(name string) bool {
			return slices.Contains(l.Initiators, name) && cmp.Or(q.text("account"), t.ACL.Accounts[name]) == t.ACL.Accounts[name]
		}
		isNetwork := func(network string) bool {
			return len(l.Addresses) > 0 && parseNetwork(network) == parseNetwork(l.Addresses[0])
		}
		if slices.ContainsFunc(t.ACL.Initiators, isName) || slices.ContainsFunc(t.ACL.Addresses, isNetwork) {
			present = append(present, entry)
		}
	}
	return present, nil
}

func findAddedACL(q query) (found, error) {
	present, err := entriesInACL(q)
	return found{exists: len(present) == len(q.args)-1}, err
}

func findRemovedACL(q query) (found, error) {
	if len(q.args) == 1 { // --widen without an entry can be repeated
		return found{exists: true}, nil
	}
	present, err := entriesInACL(q)
	if err != nil {
		return found{}, err
	}
	for _, entry := range q.args[1:] {
		if _, err := parseACL("acl add", []string{entry}); err != nil && !slices.Contains(present, entry) {
			return found{}, usagef("clusteradm acl list",
				"acl remove: invalid entry %q: must be an initiator name (iqn., eui. or naa.), an IP address or a CIDR network", entry)
		}
	}
	if len(present) == 0 {
		return found{}, nil
	}
	return found{exists: true, remaining: append([]string{q.args[0]}, present...)}, nil
}

func findBinding(q query) (found, error) {
	binding := api.Binding{Target: q.args[1], Direction: either(isOn(q.cmd, "outgoing"), "outgoing", "incoming")}
	if binding.Target != "discovery" {
		t, err := q.target(binding.Target)
		if err != nil {
			return found{}, err
		}
		binding.Target = t.IQN
	}
	account, err := search(q, api.RouteListAccounts, func(c api.Account) bool { return c.Name == q.args[0] })
	switch {
	case err != nil:
		return found{}, err
	case account == nil:
		return found{}, api.Errorf(api.CodeNotFound, "clusteradm account list", "account %q not found", q.args[0])
	case !slices.Contains(account.Bindings, binding):
		return found{}, nil
	}
	return shown(q, account, accountView()), nil
}

func findPortal(q query) (found, error) {
	if _, err := call(q.ctx, q.app, api.RouteGetNode, api.ByName{Name: q.args[0]}); err != nil {
		return found{}, err
	}
	address, _ := netip.ParseAddrPort(api.PortalAddress(q.args[1])) // the request reports an invalid address
	address = netip.AddrPortFrom(address.Addr().Unmap(), address.Port())
	p, err := search(q, api.RouteListPortals, func(p api.Portal) bool { return p.Node == q.args[0] && p.Address == address.String() })
	f := shown(q, p, portalView())
	if p != nil && p.State == "failed" {
		f.warning = "the portal is not open: " + p.Error
	}
	return f, err
}

func findISNSControl(q query) (found, error) {
	return existence(search(q, api.RouteListISNSControl, func(c api.ISNSControl) bool {
		return strings.EqualFold(c.Name, q.args[0]) && parseNetwork(c.From) == parseNetwork(q.args[1])
	}))
}

// findISNSMembers returns the lookup of a discovery domain, or of the members among the arguments. With
// all, each of those must be a member, and otherwise one is enough.
func findISNSMembers(all bool) lookup {
	return func(q query) (found, error) {
		d, err := search(q, api.RouteListISNSDomains, func(d api.ISNSDomain) bool { return strings.EqualFold(d.Name, q.args[0]) })
		switch {
		case err != nil, len(q.args) == 1:
			return existence(d, err)
		case d == nil:
			return found{}, api.Errorf(api.CodeNotFound, "clusteradm isns domain list", "discovery domain %q not found", q.args[0])
		}
		members := slices.DeleteFunc(slices.Clone(q.args[1:]), func(name string) bool {
			return !slices.ContainsFunc(d.Members, func(member string) bool { return targetname.Matches(name, member) })
		})
		return found{exists: len(members) == len(q.args)-1 || !all && len(members) > 0}, nil
	}
}

func findTarget(q query) (found, error) {
	return existence(fetch(q, api.RouteGetTarget, api.OfTarget[api.None]{IQN: q.args[0]}))
}
