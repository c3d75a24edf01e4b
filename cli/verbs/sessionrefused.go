package verbs

import (
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { subcommand("session", (*app).sessionRefusedCmd) }

func refusedLoginView() view[api.RefusedLogin] {
	return view[api.RefusedLogin]{
		kind: "RefusedLogin",
		name: func(r api.RefusedLogin) string { return r.Initiator },
		cols: []col[api.RefusedLogin]{
			{head: "INITIATOR", cell: func(r api.RefusedLogin) string { return r.Initiator }},
			{head: "ADDRESS", cell: func(r api.RefusedLogin) string { return r.Address }},
			{head: "TARGET", cell: func(r api.RefusedLogin) string { return dash(r.Target) }},
			{head: "NODES", wide: true, cell: func(r api.RefusedLogin) string { return join(r.Nodes) }},
			{head: "COUNT", right: true, cell: func(r api.RefusedLogin) string { return strconv.Itoa(r.Count) }},
			{head: "FIRST", wide: true, cell: func(r api.RefusedLogin) string { return when(r.First) }},
			{head: "LAST", cell: func(r api.RefusedLogin) string { return when(r.Last) }},
			{head: "CAUSE", cell: func(r api.RefusedLogin) string { return r.Cause }},
		},
	}
}

func (a *app) sessionRefusedCmd() *cobra.Command {
	c := a.listVerb("refused", "List the initiators whose login was refused recently", func(ctx context.Context, _ []string) error {
		l, err := getList[api.RefusedLogin](ctx, a, api.PathRefusedLogins)
		if err != nil {
			return err
		}
		return printList(a, l, refusedLoginView())
	})
	c.Long = `List the iSCSI logins that failed within the last 24 hours, newest first. An
entry disappears when the same login succeeds on the nodes that refused it. Each
node keeps its 256 newest entries in memory, so the entries of a node that is
down are missing. COUNT is a lower bound, because a node reports at most five
failures of an address per minute.`
	c.Example = "  clusteradm session refused\n  clusteradm session refused --filter auth_failed=true"
	return c
}
