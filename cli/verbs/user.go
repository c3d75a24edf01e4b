package verbs

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { noun((*app).userCmd) }

const rolesHelp = `A viewer can read everything except secrets. An operator can also create and
resize volumes, manage targets, accounts and replicas, and move services. An
admin can also delete data, fence nodes, define services, and manage nodes,
users and tokens.`

func userView() view[api.User] {
	return view[api.User]{
		kind: "User",
		name: func(u api.User) string { return u.Name },
		cols: []col[api.User]{
			{head: "NAME", cell: func(u api.User) string { return u.Name }},
			{head: "ROLE", cell: func(u api.User) string { return string(u.Role) }},
			{head: "CERTIFICATES", right: true, cell: func(u api.User) string { return strconv.Itoa(u.Credentials) }},
		},
	}
}

// roleFlag adds --role to c. The returned function returns the validated value.
func roleFlag(c *cobra.Command) func() (api.Role, error) {
	text := c.Flags().String("role", "", "the user's role: viewer, operator or admin (required)")
	onlyOnce(c, "role")
	_ = c.RegisterFlagCompletionFunc("role", // fails only for an unknown flag
		cobra.FixedCompletions([]string{"viewer", "operator", "admin"}, cobra.ShellCompDirectiveNoFileComp))
	return func() (api.Role, error) {
		role := api.Role(strings.ToLower(*text))
		if !role.Includes(api.RoleViewer) {
			return "", usagef(c.CommandPath()+" --help", "%s: --role must be viewer, operator or admin", commandName(c))
		}
		return role, nil
	}
}

func (a *app) userCmd() *cobra.Command {
	list := a.listVerb("list", "List the users and their roles", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListUsers)
		if err != nil {
			return err
		}
		return printList(a, l, userView())
	})

	var role func() (api.Role, error)
	set := a.verb("set NAME", "Change the role of a user", func(ctx context.Context, args []string) error {
		r, err := role()
		if err != nil {
			return err
		}
		u, err := call(ctx, a, api.RouteSetUser, withName(args[0], api.UserSet{Role: r}))
		if err != nil {
			return err
		}
		return printOne(a, u, userView())
	})
	set.Long = "Change the role of a user. The change applies immediately to all of the user's\ncertificates.\n\n" + rolesHelp
	set.Example = "  clusteradm user set ann --role operator"
	role = roleFlag(set)

	var unrecorded bool
	remove := a.verb("remove NAME", "Remove a user, and revoke all its certificates",
		func(ctx context.Context, args []string) error {
			d, err := call(ctx, a, api.RouteRemoveUser, api.UserRemove{Name: args[0], Unrecorded: unrecorded})
			if err != nil {
				return err
			}
			return a.printDone(d, "")
		})
	remove.Flags().BoolVar(&unrecorded, "unrecorded", false,
		"accept a name that is not listed, to revoke an administrator's certificate from before cluster format 3")

	certificate := a.userCertificateCmd()
	for _, c := range []*cobra.Command{set, remove, certificate} {
		c.ValidArgsFunction = complete(a, api.RouteListUsers, func(u api.User) string { return u.Name })
	}
	return a.group(&cobra.Command{Use: "user", Short: "Manage the users of the API"},
		a.userCreateCmd(), certificate, list, set, remove)
}

func (a *app) userCreateCmd() *cobra.Command {
	var (
		role  func() (api.Role, error)
		valid lifetimeFlag
	)
	c := a.verb("create NAME DIR", "Create a user and its certificate", func(ctx context.Context, args []string) error {
		r, err := role()
		if err != nil {
			return err
		}
		return a.writeCertificate("user create", args[0], args[1], func(csr string) (api.Certificate, error) {
			return call(ctx, a, api.RouteCreateUser, api.UserCreate{Name: args[0], Role: r,
				CredentialCreate: api.CredentialCreate{CSR: csr, ValidFor: valid.Duration}})
		})
	})
	c.Long = `Create a user, and write its certificate and key to the new directory DIR. Move
DIR to the user's machine, and keep node.key secret.

` + rolesHelp
	c.Example = "  clusteradm user create prometheus ./prometheus --role viewer\n  clusteradm --addr n1:7420 " +
		"--certs ./prometheus status"
	c.ValidArgsFunction = nil
	role = roleFlag(c)
	valid.addTo(c)
	return c
}

func (a *app) userCertificateCmd() *cobra.Command {
	var valid lifetimeFlag
	c := a.verb("certificate NAME DIR", "Create another certificate for a user",
		func(ctx context.Context, args []string) error {
			return a.writeCertificate("user certificate", args[0], args[1], func(csr string) (api.Certificate, error) {
				return call(ctx, a, api.RouteCreateUserCertificate,
					withName(args[0], api.CredentialCreate{CSR: csr, ValidFor: valid.Duration}))
			})
		})
	c.Long = `Create another certificate for a user, and write it with its key to the new
directory DIR. The user's other certificates stay valid until you revoke them
with "credential revoke".`
	c.Example = "  clusteradm user certificate ann ./ann-laptop --valid 1y"
	valid.addTo(c)
	return c
}

// certificateCmd returns the command "cluster certificate".
func (a *app) certificateCmd() *cobra.Command {
	c := a.verb("certificate NAME DIR", "Create the certificate of an administrator",
		func(ctx context.Context, args []string) error {
			return a.writeCertificate("cluster certificate", args[0], args[1], func(csr string) (api.Certificate, error) {
				return call(ctx, a, api.RouteCreateAdminCertificate, api.CertificateRequest{Name: args[0], CSR: csr})
			})
		})
	c.Long = `Create an administrator's certificate, and write it with its key to the new
directory DIR. Keep node.key secret, because it grants full access to the
cluster.

Use this command for a client with clusteradm 0.2.0. Otherwise prefer
"user create", which offers roles and lifetimes.`
	c.Example = "  clusteradm cluster certificate alice ./alice\n  clusteradm --addr n1:7420 --certs ./alice status"
	return c
}

// writeCertificate creates a certificate in dir, and prints the result.
func (a *app) writeCertificate(command, name, dir string, request func(csr string) (api.Certificate, error)) error {
	got, err := createCertificate(command, name, dir, request)
	if err != nil {
		return err
	}
	if a.format == "json" || a.format == "yaml" {
		got.APIVersion = api.Version
		return a.writeDoc(a.Out, got)
	}
	holder := string(got.Role)
	if got.Role == "" || got.Role == api.RoleAdmin {
		holder = "administrator"
	}
	fmt.Fprintf(a.Out, "%s contains the certificate and key of %s %s, valid until %s\n", dir, holder, name,
		got.Ends.Format(time.DateOnly))
	return nil
}
