package verbs

import (
	"context"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

type completer = func(*cobra.Command, []string, string) ([]cobra.Completion, cobra.ShellCompDirective)

// complete returns a completer that offers the names in a list for the first argument. It offers
// nothing if the daemon does not respond within a second, because tab completion must not hang.
func complete[Q, T any](a *app, route api.Endpoint[Q, api.List[T]], name func(T) string) completer {
	return completeFrom(a, listAll(route), name)
}

// completeFrom is complete for a request that has parameters.
func completeFrom[T any](a *app, request api.Request[api.List[T]], name func(T) string) completer {
	return func(c *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		ctx, cancel := context.WithTimeout(c.Context(), time.Second)
		defer cancel()
		l, err := send(ctx, a, request)
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		var s []cobra.Completion
		for _, it := range l.Items {
			// A name with control characters would reach the terminal unfiltered.
			if n := name(it); printable.Line(n) == n {
				s = append(s, n)
			}
		}
		return s, cobra.ShellCompDirectiveNoFileComp
	}
}

// completeNodes offers node names for a flag, regardless of the arguments.
func (a *app) completeNodes(c *cobra.Command, flag string) {
	names := complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	_ = c.RegisterFlagCompletionFunc(flag,
		func(c *cobra.Command, _ []string, s string) ([]cobra.Completion, cobra.ShellCompDirective) {
			return names(c, nil, s)
		})
}

// alias sets the aliases of c and returns c.
func alias(c *cobra.Command, names ...string) *cobra.Command {
	c.Aliases = names
	return c
}

func (a *app) completionCmd() *cobra.Command {
	shells := []string{"bash", "zsh", "fish"}
	c := a.verb("completion SHELL", "Print the completion script for bash, zsh or fish", nil)
	c.Long = `Print the completion script for SHELL, which is bash, zsh or fish. To install
the script for bash:

  clusteradm completion bash > /etc/bash_completion.d/clusteradm`
	c.ValidArgs = shells
	c.ValidArgsFunction = nil
	c.RunE = func(c *cobra.Command, args []string) error {
		gen := map[string]func(io.Writer) error{
			"bash": func(w io.Writer) error { return c.Root().GenBashCompletionV2(w, true) },
			"zsh":  c.Root().GenZshCompletion,
			"fish": func(w io.Writer) error { return c.Root().GenFishCompletion(w, true) },
		}[args[0]]
		if gen == nil {
			return usagef("clusteradm completion bash", "completion: unknown shell %q: must be bash, zsh or fish", args[0])
		}
		return gen(a.Out)
	}
	return c
}
