package verbs

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func init() { noun((*app).tenantCmd) }

func tenantView() view[api.Tenant] {
	return view[api.Tenant]{
		kind: "Tenant",
		name: func(t api.Tenant) string { return t.Name },
		cols: []col[api.Tenant]{
			{head: "NAME", cell: func(t api.Tenant) string { return t.Name }},
			{head: "QUOTA", right: true, cell: func(t api.Tenant) string {
				if t.Quota == 0 {
					return "none"
				}
				return size.Format(t.Quota)
			}},
			{head: "PROVISIONED", right: true, cell: func(t api.Tenant) string { return size.Format(t.Provisioned) }},
			{head: "VOLUMES", right: true, cell: func(t api.Tenant) string { return strconv.Itoa(t.Volumes) }},
			{head: "HOSTS", right: true, cell: func(t api.Tenant) string { return strconv.Itoa(t.Hosts) }},
			{head: "RETAINED", right: true, cell: func(t api.Tenant) string { return bytesOr(t.Retained) }},
		},
	}
}

// quotaFlag adds --quota to c. The returned function returns the quota in bytes, or 0 for none.
func quotaFlag(c *cobra.Command) func() (int64, error) {
	text := c.Flags().String("quota", "", `limit for the sum of the tenant's volume sizes, such as 10T, or "none" (required)`)
	onlyOnce(c, "quota")
	return func() (int64, error) { return parseTenantQuota(c, *text) }
}

func parseTenantQuota(c *cobra.Command, text string) (int64, error) {
	if strings.EqualFold(text, "none") {
		return 0, nil
	}
	const want = "must be a size above 0 such as 10T, or none"
	if text == "" {
		return 0, usagef(c.CommandPath()+" --help", "%s: --quota %s", commandName(c), want)
	}
	n, err := size.Parse(text)
	if err != nil {
		return 0, usagef("", "%s: --quota: %v", commandName(c), err)
	}
	if n <= 0 {
		return 0, usagef("", "%s: --quota %s", commandName(c), want)
	}
	return n, nil
}

func (a *app) tenantCmd() *cobra.Command {
	list := a.listVerb("list", "List the tenants with their quotas and usage", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListTenants)
		if err != nil {
			return err
		}
		return printList(a, l, tenantView())
	})

	var quota func() (int64, error)
	set := a.verb("set NAME", "Change the quota of a tenant", func(ctx context.Context, args []string) error {
		n, err := quota()
		if err != nil {
			return err
		}
		t, err := call(ctx, a, api.RouteSetTenant, withName(args[0], api.TenantSet{Quota: &n}))
		if err != nil {
			return err
		}
		if t.Quota > 0 && t.Provisioned > t.Quota {
			a.warn("the tenant already exceeds this quota; it keeps its volumes, but cannot create or grow any")
		}
		return printOne(a, t, tenantView())
	})
	set.Example = "  clusteradm tenant set k8s --quota 20T"
	quota = quotaFlag(set)

	remove := a.deleteVerb("remove NAME", "Remove a tenant that owns nothing, and revoke its tokens", byName(api.RouteRemoveTenant))

	another := a.tenantTokenCreateCmd()
	for _, c := range []*cobra.Command{set, remove, another} {
		c.ValidArgsFunction = complete(a, api.RouteListTenants, func(t api.Tenant) string { return t.Name })
	}
	tokens := a.group(&cobra.Command{Use: "token", Short: "Manage the tokens of tenants"}, another)
	return a.group(&cobra.Command{Use: "tenant",
		Short: "Manage tenants, which are applications that own volumes within a quota"},
		a.tenantCreateCmd(), tokens, list, set, remove)
}

func (a *app) tenantCreateCmd() *cobra.Command {
	var (
		quota func() (int64, error)
		valid lifetimeFlag
	)
	c := a.verb("create NAME FILE", "Create a tenant and its token", func(ctx context.Context, args []string) error {
		n, err := quota()
		if err != nil {
			return err
		}
		return a.writeTenantToken("tenant create", args[0], args[1], func(csr string) (api.TenantToken, error) {
			return call(ctx, a, api.RouteCreateTenant, api.TenantCreate{Name: args[0], Quota: n,
				CredentialCreate: api.CredentialCreate{CSR: csr, ValidFor: valid.Duration}})
		})
	})
	c.Long = `Create a tenant, and write its token to the new file FILE. Keep FILE secret.

A tenant is an application, such as a provisioning script, that creates, resizes
and deletes its own volumes and attaches them to its own hosts. It sees nothing
else of the cluster. The names of its volumes and hosts begin with NAME and a
dot.`
	c.Example = "  clusteradm tenant create k8s k8s.token --quota 10T\n  clusteradm --certs k8s.token volume " +
		"create k8s.data --size 10G"
	c.ValidArgsFunction = nil
	quota = quotaFlag(c)
	valid.addTo(c)
	return c
}

func (a *app) tenantTokenCreateCmd() *cobra.Command {
	var valid lifetimeFlag
	c := a.verb("create NAME FILE", "Create another token for a tenant", func(ctx context.Context, args []string) error {
		return a.writeTenantToken("tenant token create", args[0], args[1], func(csr string) (api.TenantToken, error) {
			return call(ctx, a, api.RouteCreateTenantToken,
				withName(args[0], api.CredentialCreate{CSR: csr, ValidFor: valid.Duration}))
		})
	})
	c.Long = `Create another token for a tenant, and write it to the new file FILE. The
tenant's other tokens stay valid, so you can switch to the new one and then run
"credential revoke" for the old one.`
	c.Example = "  clusteradm tenant token create k8s k8s-new.token --valid 1y"
	valid.addTo(c)
	return c
}

func (a *app) writeTenantToken(command, name, file string, request func(csr string) (api.TenantToken, error)) error {
	t, err := createToken(command, name, file, func(csr string) (api.HostToken, error) {
		t, err := request(csr)
		return api.HostToken(t), err
	})
	if err != nil {
		return err
	}
	return a.printDone(api.Done{Message: fmt.Sprintf("%s contains the token of tenant %s, valid until %s",
		file, name, t.Ends.Format(time.DateOnly))}, "")
}
