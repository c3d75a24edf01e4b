package control

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// accessRule specifies which callers may use the routes of one api.Who.
type accessRule struct {
	// root admits root on this node, through the socket.
	root bool
	// role is the minimum role of a user. No user is admitted if it is empty.
	role api.Role
	// tenant and host admit tokens. The handler limits them to their own objects.
	tenant, host bool
	// node is the minimum rank of a calling node.
	node rank
	// notOnWitness refuses witnesses, and root on a witness.
	notOnWitness bool
}

// accessRules is the authorization table of the API. docs/manual/access-table.md lists its effect.
var accessRules = map[api.Who]accessRule{
	api.ForReaders:             {root: true, role: api.RoleViewer, node: rankWaiting},
	api.ForReadersAndTenants:   {root: true, role: api.RoleViewer, tenant: true, node: rankWaiting},
	api.ForReadersAndTokens:    {root: true, role: api.RoleViewer, tenant: true, host: true, node: rankWaiting},
	api.ForOperators:           {root: true, role: api.RoleOperator, node: rankMember, notOnWitness: true},
	api.ForOperatorsAndTenants: {root: true, role: api.RoleOperator, tenant: true, node: rankMember, notOnWitness: true},
	api.ForHosts:               {root: true, role: api.RoleOperator, tenant: true, host: true, node: rankMember},
	api.ForAdmins:              {root: true, role: api.RoleAdmin, node: rankMember, notOnWitness: true},
	api.ForAdminsAndTenants:    {root: true, role: api.RoleAdmin, tenant: true, node: rankMember, notOnWitness: true},
	api.ForOwner:               {root: true, role: api.RoleAdmin, node: rankNone},
	api.ForRoot:                {root: true, node: rankNone},
	api.ForMembers:             {node: rankMember},
	api.ForItself:              {node: rankWaiting},
	api.ForApplicants:          {node: rankFormer},
}

// allowsPrincipal returns nil if the user, host or tenant p may call the routes for who on node me.
func allowsPrincipal(p api.Principal, who api.Who, me string) *refusal {
	may := accessRules[who]
	var no *refusal
	switch {
	case p.Kind == api.KindUser && p.Role.Includes(may.role),
		p.Kind == api.KindTenant && may.tenant,
		p.Kind == api.KindHost && may.host:
		return nil
	case p.Kind == api.KindHost:
		no = refuse("only-disks", "run the same command on a cluster node", "host %s is only allowed to attach disks", p.Name)
	case p.Kind == api.KindTenant:
		no = refuse("only-own", "run the same command as an operator or administrator",
			"tenant %s may not make this request", p.Name)
	case who == api.ForRoot:
		no = refuse("not-here", "run the same command on "+me, "only root on %s may make this request, not %v", me, p)
	case may.role == "":
		no = refuse("no-node", "", "only cluster nodes may make this request, not %v", p)
	default:
		no = refuse("role", advice.Run("user set %s --role %s", p.Name, string(may.role))+", as an administrator",
			"%v has the role %s, but this request needs the role %s", p, p.Role, may.role)
	}
	no.err.Reason = api.ReasonRole
	return no
}
