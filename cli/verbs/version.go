package verbs

import (
	"context"
	"fmt"
	"runtime"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

// versions is the document of version.
type versions struct {
	Client   string `json:"client"`
	Go       string `json:"go"`
	Clusterd string `json:"clusterd,omitempty"` // empty if clusterd was not queried or is unreachable
	Node     string `json:"node,omitempty"`
}

func (a *app) versionCmd() *cobra.Command {
	var client bool
	c := a.verb("version", "Print the versions of clusteradm and clusterd", func(ctx context.Context, _ []string) error {
		return a.printVersions(ctx, client)
	})
	c.Flags().BoolVar(&client, "client", false, "print only the version of clusteradm, without connecting to clusterd")
	return c
}

// addVersionFlag adds --version, which is the same as "version --client", to the root command.
func (a *app) addVersionFlag(root *cobra.Command) {
	wanted := root.Flags().Bool("version", false, "print the version of clusteradm")
	run := root.RunE
	root.RunE = func(c *cobra.Command, args []string) error {
		if *wanted && len(args) == 0 {
			return a.printVersions(c.Context(), true)
		}
		return run(c, args)
	}
}

// printVersions prints the version of clusteradm and, unless client is set, that of clusterd.
func (a *app) printVersions(ctx context.Context, client bool) error {
	v := versions{Client: version.String(), Go: runtime.Version()}
	why := ""
	if !client {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		st, err := a.hostStatus(ctx)
		if err != nil {
			why = api.AsError(err).Message // the client's version is useful by itself
		}
		v.Clusterd, v.Node = st.Version, st.Node
	}
	switch a.format {
	case "json", "yaml":
		return a.writeObject(a.Out, "Version", v)
	case "name":
		fmt.Fprintln(a.Out, v.Client)
		return nil
	}
	fmt.Fprintf(a.Out, "clusteradm %s (%s)\n", v.Client, v.Go)
	if v.Clusterd != "" {
		fmt.Fprintf(a.Out, "clusterd   %s (node %s)\n", clean(v.Clusterd), clean(dash(v.Node)))
	} else if why != "" {
		fmt.Fprintf(a.Err, "clusterd: %s\n", why)
	}
	return nil
}
