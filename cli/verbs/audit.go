package verbs

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/quantity"
)

func init() { noun((*app).auditCmd) }

func auditView() view[api.AuditEntry] {
	return view[api.AuditEntry]{
		kind: "AuditRecord",
		name: func(e api.AuditEntry) string { return strconv.FormatUint(e.Seq, 10) },
		cols: []col[api.AuditEntry]{
			{head: "SEQ", wide: true, right: true, cell: func(e api.AuditEntry) string {
				return strconv.FormatUint(e.Seq, 10)
			}},
			{head: "TIME", cell: func(e api.AuditEntry) string { return when(e.Time) }},
			{head: "CALLER", cell: auditWho},
			{head: "CREDENTIAL", wide: true, cell: func(e api.AuditEntry) string { return dash(e.Credential) }},
			{head: "FROM", cell: func(e api.AuditEntry) string { return e.Address }},
			{head: "NODE", wide: true, cell: func(e api.AuditEntry) string { return e.Node }},
			{head: "RESULT", cell: func(e api.AuditEntry) string { return e.Result }},
			{head: "REQUEST", cell: func(e api.AuditEntry) string { return e.Method + " " + e.Path + " " + e.Request }},
		},
	}
}

func auditWho(e api.AuditEntry) string {
	who := api.Principal{Kind: e.Kind, Name: e.Name}.String()
	if e.Login != "" && e.Login != "root" {
		who += " (" + e.Login + ")"
	}
	return who
}

func (a *app) auditCmd() *cobra.Command {
	var (
		c                *cobra.Command
		limit            int
		since, principal string
		filter           string
	)
	c = a.verb("audit", "Show the audit log of changes to the cluster", func(ctx context.Context, _ []string) error {
		if limit < 1 {
			return usagef("", "audit: --limit must be at least 1")
		}
		if words := strings.Fields(principal); len(words) > 0 { // accept the column's format: "user ann", "root on n1"
			principal = strings.Trim(words[len(words)-1], "()")
		}
		if c.Flags().Changed("who") && strings.TrimSpace(principal) == "" {
			return usagef("", "audit: --who needs a name")
		}
		q := api.AuditQuery{Principal: principal, List: &api.ListQuery{Filter: filter, Limit: limit}}
		if err := refuseEmptyFlags(c, "filter"); err != nil {
			return err
		}
		if c.Flags().Changed("since") {
			t, err := parseSince(since, a.Now())
			if err != nil {
				return err
			}
			if quantity.MayMeanMonths(since) {
				a.warn("--since " + since + " is read as minutes; write months as days, such as 90d")
			}
			q.Since = t.Truncate(time.Second)
		}
		l, err := call(ctx, a, api.RouteListAudit, q)
		if err != nil {
			return err
		}
		if len(l.Items) == limit && !c.Flags().Changed("limit") {
			defer a.warn(fmt.Sprintf("only the newest %d entries are shown; use --limit for more", limit))
		}
		return printList(a, l, auditView())
	})
	c.Long = `Show the newest entries of the audit log, oldest first. The log contains every
request that changes something or returns a secret, including failed and denied
requests. Each entry has the caller, the caller's address and the result.
Secrets in a request are masked.

Each node also writes the requests that it receives to its journal, with the
message "audit".`
	c.Example = "  clusteradm audit --since 2d\n  clusteradm audit --who ann -o json"
	c.Flags().IntVarP(&limit, "limit", "n", 100, "show at most this many entries")
	c.Flags().StringVar(&since, "since", "", "show only entries after this time, such as 2h, 7d or 2027-01-31 (UTC)")
	c.Flags().StringVar(&principal, "who", "", "show only the entries of this user, host, tenant, node or login account")
	c.Flags().StringVar(&filter, "filter", "", filterHelp)
	onlyOnce(c, "since", "who", "filter")
	return c
}

// parseSince parses a point in time, or a duration before now.
func parseSince(text string, now time.Time) (time.Time, error) {
	if d, err := quantity.Duration(text); err == nil && d > 0 {
		return now.Add(-d), nil
	}
	for _, layout := range []string{time.RFC3339, time.DateTime + "Z07:00", time.DateTime, "2006-01-02 15:04", time.DateOnly} {
		if t, err := time.Parse(layout, text); err == nil {
			return t, nil
		}
	}
	return time.Time{}, usagef("",
		"audit: invalid --since %q: must be a duration such as 2h or 7d, or a time such as 2027-01-31 14:00", text)
}
