package verbs

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func (a *app) tokenView() view[api.Token] {
	return view[api.Token]{
		kind: "Token",
		name: func(t api.Token) string { return t.ID },
		cols: []col[api.Token]{
			{head: "ID", cell: func(t api.Token) string { return t.ID }},
			{head: "EXPIRES", cell: func(t api.Token) string { return when(t.Expires) }},
			{head: "EXPIRES-IN", cell: func(t api.Token) string { return span(t.Expires.Sub(a.Now())) }},
			{head: "USES", right: true, cell: func(t api.Token) string { return strconv.Itoa(t.Uses) }},
			{head: "ROLES", cell: func(t api.Token) string { return join(t.Roles.List()) }},
		},
		more: func(w io.Writer, _ *app, t api.Token) {
			if t.Secret != "" {
				fmt.Fprintf(w, "token:   %s\n", t.Secret)
			}
			if t.Join != "" {
				fmt.Fprintf(w, "\nRun this command on the new node, and enter the token at the prompt:\n\n  %s\n",
					joinLine(t.Join))
			}
		},
	}
}

// joinLine returns the join command of an api.Token without the secret, which would be visible in
// the process list and remain in the shell history.
func joinLine(join string) string {
	_, addr, ok := strings.Cut(join, "@")
	if !ok {
		return join
	}
	return advice.Run("join %s", addr)
}

func (a *app) tokenCmd() *cobra.Command {
	var (
		ttl   time.Duration
		uses  int
		roles []string
		quiet bool
	)
	create := a.verb("create", "Create a join token", func(ctx context.Context, _ []string) error {
		if ttl <= 0 || uses < 1 {
			return usagef("", "token create: --ttl and --uses must be greater than 0")
		}
		t, err := call(ctx, a, api.RouteCreateToken, api.TokenCreate{TTL: ttl, Uses: uses, Roles: api.WordsOf(roles...)})
		if err != nil {
			return err
		}
		if slices.Equal(slices.Compact(slices.Sorted(slices.Values(roles))), []string{"voter", "witness"}) {
			a.warn("this token admits only witnesses, which also vote; for any other voter, create a token with --roles voter")
		}
		if quiet {
			fmt.Fprintln(a.Out, t.Secret)
			return nil
		}
		return printOne(a, t, a.tokenView())
	})
	create.Long = `Create a token that allows a new node to join the cluster. The token is shown
only once. It contains the fingerprint of the cluster's CA, which the new node
uses to verify the cluster.

Keep the token secret. Anyone who has it can join a node, with the roles in
--roles, until the token is used up or expires.`
	create.Flags().DurationVar(&ttl, "ttl", time.Hour, "how long the token is valid")
	create.Flags().IntVar(&uses, "uses", 1, "how many nodes may join with the token")
	create.Flags().StringSliceVar(&roles, "roles", nil,
		"roles that the joining nodes may have: voter, storage, host, witness (default all)")
	create.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only the token")

	list := a.listVerb("list", "List the valid join tokens", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListTokens)
		if err != nil {
			return err
		}
		return printList(a, l, a.tokenView())
	})
	revoke := a.verb("revoke ID", "Revoke a join token", func(ctx context.Context, args []string) error {
		d, err := call(ctx, a, api.RouteRevokeToken, api.ByID{ID: args[0]})
		if err != nil {
			return err
		}
		return a.printDone(d, "token "+args[0]+" is revoked")
	})
	revoke.ValidArgsFunction = complete(a, api.RouteListTokens, func(t api.Token) string { return t.ID })
	return a.group(&cobra.Command{Use: "token", Short: "Manage the tokens that nodes use to join the cluster"}, create,
		list, revoke)
}
