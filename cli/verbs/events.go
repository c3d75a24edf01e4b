package verbs

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) eventsCmd() *cobra.Command {
	var follow bool
	c := a.verb("events", "Show recent cluster events", nil)
	c.Long = `Show the recent events that this node has kept. With -f, the command also prints
new events until it is interrupted. -o json prints one document per line.`
	c.RunE = func(c *cobra.Command, _ []string) error {
		if a.format == "name" {
			return usagef("", "events: -o name is not supported by this command")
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
		err = cl.RecentEvents(ctx, a.printEvent)
		if err == nil && ctx.Err() != nil {
			return api.Errorf(api.CodeTimeout, "", "events: the list was not complete after %s", a.timeout)
		}
		return err
	}
	c.Flags().BoolVarP(&follow, "follow", "f", false, "keep running and print new events")
	return c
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
	_, err := fmt.Fprintf(a.Out, "%s  %-16s  %s\n", when(e.Time), clean(e.Kind), clean(e.Text))
	return err
}
