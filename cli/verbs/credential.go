package verbs

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/quantity"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

func init() { noun((*app).credentialCmd) }

// lifetimeFlag is the flag --valid. It is 0 if the flag is not given.
type lifetimeFlag struct{ time.Duration }

func (f *lifetimeFlag) addTo(c *cobra.Command) {
	c.Flags().Var(f, "valid", "how long the credential is valid, such as 12h, 90d or 1y (default and maximum: 5y)")
	onlyOnce(c, "valid")
}

func (*lifetimeFlag) Type() string { return "duration" }

func (f *lifetimeFlag) String() string {
	if f.Duration == 0 {
		return ""
	}
	return f.Duration.String()
}

func (f *lifetimeFlag) Set(text string) (err error) {
	f.Duration, err = quantity.Duration(text)
	if err == nil && (f.Duration < time.Hour || f.Duration > pki.LeafLifetime) {
		return errors.New("must be between 1h and 5y; write months as days, such as 180d")
	}
	return err
}

// onlyOnce makes it an error to repeat the named flags, where the last value would otherwise win.
func onlyOnce(c *cobra.Command, names ...string) {
	for _, name := range names {
		f := c.Flags().Lookup(name)
		f.Value = &singleValue{Value: f.Value}
	}
}

type singleValue struct {
	pflag.Value
	set bool
}

func (v *singleValue) Set(text string) error {
	if v.set {
		return errors.New("the flag is given more than once")
	}
	v.set = true
	return v.Value.Set(text)
}

func credentialView() view[api.Credential] {
	return view[api.Credential]{
		kind: "Credential",
		name: func(c api.Credential) string { return c.ID },
		cols: []col[api.Credential]{
			{head: "ID", cell: func(c api.Credential) string { return c.ID }},
			{head: "KIND", cell: func(c api.Credential) string { return string(c.Kind) }},
			{head: "NAME", cell: func(c api.Credential) string { return dash(c.Name) }},
			{head: "ROLE", cell: func(c api.Credential) string { return dash(string(c.Role)) }},
			{head: "STATE", cell: func(c api.Credential) string { return string(c.State) }},
			{head: "EXPIRES", cell: func(c api.Credential) string { return when(c.Expires) }},
		},
	}
}

func (a *app) credentialCmd() *cobra.Command {
	list := a.listVerb("list", "List user certificates and all tokens", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListCredentials)
		if err != nil {
			return err
		}
		return printList(a, l, credentialView())
	})
	list.Long = `List the certificates of users, and the tokens of hosts, tenants and joining
nodes.

An administrator's certificate that release 0.2.0 issued is listed only after its
next use.`

	var valid lifetimeFlag
	renew := a.verb("renew ID", "Extend the validity of a credential", func(ctx context.Context, args []string) error {
		c, err := call(ctx, a, api.RouteRenewCredential,
			api.Identified[api.CredentialRenew]{ID: args[0], Body: api.CredentialRenew{ValidFor: valid.Duration}})
		if err != nil {
			return err
		}
		return printOne(a, c, credentialView())
	})
	renew.Long = `Extend a credential so that it is valid for the given time from now, even if it
has already expired. The cluster records the new expiration time, so the holder
can keep using the same file.`
	renew.Example = "  clusteradm credential renew 3f9a61c20b7d48e5 --valid 1y"
	valid.addTo(renew)

	revoke := a.verb("revoke ID", "Revoke a credential permanently", nil)
	revoke.RunE = func(c *cobra.Command, args []string) error {
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		l, err := get(ctx, a, api.RouteListCredentials)
		if err != nil {
			return err
		}
		found := api.Credential{ID: args[0]} // the leader reports an unknown ID
		for _, x := range l.Items {
			if strings.EqualFold(x.ID, args[0]) {
				found = x
			}
		}
		return a.revokeCredential(c.Context(), found)
	}
	revoke.Long = `Revoke one credential immediately and permanently. The holder's other
credentials stay valid. Revoking the token of a host also detaches its disks,
which invalidates their CHAP secrets.`
	revoke.Example = "  clusteradm credential revoke 3f9a61c20b7d48e5"

	for _, c := range []*cobra.Command{renew, revoke} {
		c.ValidArgsFunction = complete(a, api.RouteListCredentials, func(c api.Credential) string { return c.ID })
	}
	return a.group(&cobra.Command{Use: "credential", Short: "Manage certificates and tokens"}, list, renew, revoke)
}

// revokeCredential revokes c. It prompts for confirmation first if the revocation detaches a host's
// disks.
func (a *app) revokeCredential(ctx context.Context, c api.Credential) error {
	if c.Kind == api.KindHost {
		if err := a.confirm(ctx,
			fmt.Sprintf("revoke the token of host %s and detach all its disks", clean(c.Name))); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	d, err := call(ctx, a, api.RouteRevokeCredential, api.ByID{ID: c.ID})
	if err != nil {
		return err
	}
	a.warn(d.Warning)
	return a.printDone(d, "")
}
