package verbs

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) eventsCmd() *cobra.Command {
	var follow, allNodes bool
	c := a.verb("events", "Show recent cluster events", nil)
	c.Long = `Show the recent events that this node has kept. With -f, the command also prints
new events until it is interrupted. -o json prints one document per line.

The leader records most changes of the cluster, so the events of a longer period
can be spread over several nodes. --all-nodes merges the events of all nodes.`
	c.RunE = func(c *cobra.Command, _ []string) error {
		if a.format == "name" {
			return usagef("", "events: -o name is not supported by this command")
		}
		if follow && allNodes {
			return usagef("clusteradm events --all-nodes", "events: --follow cannot be combined with --all-nodes")
		}
		cl, err := a.client()
		if err != nil {
			return err
		}
		if follow {
			err = cl.Events(c.Context(), a.printEvent)
			if c.Context().Err() != nil {
				// C is the normal way to exit
				return nil
			}
			if err == nil {
				return api.Errorf(api.CodeUnreachable, "repeat the command", "events: clusterd closed the event stream")
			}
			return err
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		if allNodes {
			return a.printEventHistory(ctx, cl)
		}
		err = cl.RecentEvents(ctx, a.printEvent)
		if err == nil && ctx.Err() != nil {
			return api.Errorf(api.CodeTimeout, "", "events: the list was not complete after %s", a.timeout)
		}
		return err
	}
	c.Flags().BoolVarP(&follow, "follow", "f", false, "keep running and print new events")
	c.Flags().BoolVar(&allNodes, "all-nodes", false, "merge the recent events of all nodes")
	return c
}

// printEventHistory prints the events of all nodes, and warns about each node that is missing.
func (a *app) printEventHistory(ctx context.Context, cl *api.Client) error {
	history, err := api.Call(ctx, cl, api.RouteGetEventHistory, api.EventHistoryQuery{})
	if err != nil {
		return err
	}
	for _, e := range history.Events {
		if err := a.printEvent(e); err != nil {
			return err
		}
	}
	for _, node := range slices.Sorted(maps.Keys(history.Missing)) {
		// The printed documents are single events, so none of them can carry this warning.
		fmt.Fprintf(a.Err, "warning: the events of node %s are missing: %s\n", clean(node), clean(history.Missing[node]))
	}
	return nil
}

func (a *app) printEvent(e api.Event) error {
	switch a.format {
	case "json":
		b, err := json.Marshal(e)
		if err != nil {
			return fmt.Errorf("encode an event: %w", err)
		}
		return a.writeJSON(a.Out, b)
	case "yaml":
		if _, err := fmt.Fprintln(a.Out, "---"); err != nil {
			return err
		}
		return a.writeDoc(a.Out, e)
	}
	origin := when(e.Time)
	if e.Node != "" {
		origin += "  " + clean(e.Node)
	}
	_, err := fmt.Fprintf(a.Out, "%s  %-16s  %s\n", origin, clean(e.Kind), clean(e.Text))
	return err
}
