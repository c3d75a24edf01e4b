package verbs

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/text/listquery"
)

const filterHelp = "show only items that match all `TERMS`: TEXT, FIELD=A|B, FIELD!=A, FIELD:TEXT, FIELD>N, FIELD<N or !TERM; " +
	"-o json shows the fields"

// listVerb is like verb, for a command that prints the result of getList or selectItems. It adds
// the flags that filter, sort and page the list.
func (a *app) listVerb(use, short string, run func(ctx context.Context, args []string) error) *cobra.Command {
	var (
		c       *cobra.Command
		query   api.ListQuery
		filters []string
	)
	c = a.verb(use, short, func(ctx context.Context, args []string) error {
		if err := refuseEmptyFlags(c, "sort", "after"); err != nil {
			return err
		}
		if slices.ContainsFunc(filters, func(s string) bool { return strings.TrimSpace(s) == "" }) {
			return usagef(c.CommandPath()+" --help", "%s: --filter is empty", commandName(c))
		}
		if c.Flags().Changed("limit") && query.Limit < 1 {
			return usagef(c.CommandPath()+" --help", "%s: --limit must be at least 1", commandName(c))
		}
		a.list, a.list.Filter = query, strings.Join(filters, " ")
		return run(ctx, args)
	})
	f := c.Flags()
	f.StringArrayVar(&filters, "filter", nil, filterHelp)
	f.StringVar(&query.Sort, "sort", "", `sort by these comma-separated `+"`FIELDS`"+`; the prefix "-" reverses the order`)
	f.IntVar(&query.Limit, "limit", 0, "show at most this many items")
	f.StringVar(&query.After, "after", "", "continue at this `POSITION`, which an earlier command with --limit has printed")
	onlyOnce(c, "sort", "after")
	return c
}

// getList returns the items of a list route that the flags of listVerb select.
func getList[Q, T any](ctx context.Context, a *app, route api.Endpoint[Q, api.List[T]]) (api.List[T], error) {
	return sendList(ctx, a, listAll(route))
}

// sendList is getList for a request that has parameters.
func sendList[T any](ctx context.Context, a *app, request api.Request[api.List[T]]) (api.List[T], error) {
	l, err := send(ctx, a, request.Select(a.list))
	if err != nil || l.Total > 0 {
		return l, err
	}
	return selectItems(a, l) // a daemon of an earlier release ignores the query
}

// listPrinter returns the function of a listVerb that prints the list of a route.
func listPrinter[T any](a *app, route api.Endpoint[api.None, api.List[T]], v view[T]) func(context.Context, []string) error {
	return func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, route)
		if err != nil {
			return err
		}
		return printList(a, l, v)
	}
}

// selectItems applies the flags of listVerb to a complete list.
func selectItems[T any](a *app, l api.List[T]) (api.List[T], error) {
	if a.list == (api.ListQuery{}) {
		return l, nil
	}
	q, err := listquery.Parse(reflect.TypeFor[T](), a.list.Values())
	if err != nil {
		return l, usagef("", "%v", err)
	}
	page, all := q.Select(reflect.ValueOf(l.Items)), l.Items
	l.Items, l.Total, l.Next = nil, page.Total, page.Next
	for _, i := range page.Indexes {
		l.Items = append(l.Items, all[i])
	}
	return l, nil
}

// noteNextPage prints how to get the next page, if there is one.
func (a *app) noteNextPage(shown, total int, next string) {
	if next == "" {
		return
	}
	fmt.Fprintf(a.Err, "note: showing %d of %d; for the next page, add %s\n", shown, total, "--after "+advice.Quote(next))
}
