package verbs

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

// objectPrinter returns the function of a command that prints the object that its argument names.
func objectPrinter[T any](a *app, request func(string) api.Request[T], v view[T]) func(context.Context, []string) error {
	return func(ctx context.Context, args []string) error {
		object, err := send(ctx, a, request(args[0]))
		if err != nil {
			return err
		}
		return printOne(a, object, v)
	}
}

// deleteVerb returns a command that deletes the object that its argument names.
func (a *app) deleteVerb(use, short string, request func(string) api.Request[api.Done]) *cobra.Command {
	return a.verb(use, short, func(ctx context.Context, args []string) error {
		d, err := send(ctx, a, request(args[0]))
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	})
}
