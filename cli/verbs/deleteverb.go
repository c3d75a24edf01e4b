package verbs

import (
	"context"
	"net/url"

	"github.com/spf13/cobra"
)

// deleteVerb returns a command that deletes the object at prefix/ARGUMENT followed by suffix.
func (a *app) deleteVerb(use, short, prefix, suffix string) *cobra.Command {
	return a.verb(use, short, func(ctx context.Context, args []string) error {
		d, err := a.delete(ctx, prefix+"/"+url.PathEscape(args[0])+suffix)
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	})
}
