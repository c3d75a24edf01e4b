package verbs

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { subcommand("cluster", (*app).defaultsCmd) }

// replicasHelp describes --replicas of a command that creates a volume.
const replicasHelp = "number of replicas, each on a different node: 1 to 3 (default: see cluster defaults, or else 1)"

// filesystemReplicasHelp describes --replicas of a command that creates a filesystem.
const filesystemReplicasHelp = "number of replicas: 1 to 3 (default: see cluster defaults, or else 2, or 1 with one storage node)"

func (a *app) defaultsCmd() *cobra.Command {
	c := a.verb("defaults", "Show or set the default number of replicas for new volumes", nil)
	c.Long = `Show or set the number of replicas that a volume gets if you create it without
--replicas, here or in the web console. The setting applies to volume create,
volume import, lun create, fs create and share create.

Existing volumes do not change. A clone or a restored volume gets the number of its
original, a volume with --store has one replica, and Kubernetes uses the number in
its StorageClass.`
	c.Example = "  clusteradm cluster defaults\n  clusteradm cluster defaults --replicas 2"
	replicas := c.Flags().Int("replicas", 0, "give new volumes this many replicas: 1 to 3")
	onlyOnce(c, "replicas")
	unsetNames := unsetFlag(c, map[string]string{"replicas": "replicas"})
	c.RunE = func(c *cobra.Command, _ []string) error {
		unset, err := unsetNames()
		switch {
		case err != nil:
			return err
		case a.format == "name":
			return usagef("", "cluster defaults: -o name is not supported by this command")
		case c.Flags().Changed("replicas") && *replicas < 1:
			return flagUsage(c, fmt.Sprintf("invalid --replicas %d: must be 1 to 3", *replicas))
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		var d api.Defaults
		if unset["replicas"] || *replicas > 0 {
			d, err = call(ctx, a, api.RouteSetDefaults, api.DefaultsSet{Replicas: replicas})
		} else {
			d, err = get(ctx, a, api.RouteGetDefaults)
		}
		if err != nil {
			return err
		}
		return a.printDefaults(d)
	}
	return c
}

func (a *app) printDefaults(d api.Defaults) error {
	if a.format == "json" || a.format == "yaml" {
		return a.writeDoc(a.Out, d)
	}
	a.warn(d.Warning)
	if d.Changed != nil {
		fmt.Fprintln(a.Err, "the defaults", either(*d.Changed, "were changed", "are unchanged, because they already have this value"))
	}
	f := fields{colors: a.colors(a.Out)}
	f.add("replicas", either(d.Replicas > 0, strconv.Itoa(d.Replicas), "not set (1 for volumes, 2 for filesystems and shares)"), false)
	f.write(a.Out)
	return nil
}
