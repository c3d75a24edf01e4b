package verbs

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) volumeLabelCmd() *cobra.Command {
	var (
		req api.VolumeLabels
		c   *cobra.Command
	)
	c = a.verb("label NAME [KEY=VALUE...]", "Set or remove labels of a volume",
		func(ctx context.Context, args []string) (err error) {
			if req.Set, err = parseLabels(c, args[1:]); err != nil {
				return err
			}
			if len(req.Set)+len(req.Remove) == 0 {
				return usagef("clusteradm volume label --help", "volume label: specify KEY=VALUE or --remove KEY")
			}
			v, err := post[api.Volume](ctx, a, volumePath(args[0], "labels"), req)
			if err != nil {
				return err
			}
			return printOne(a, v, volumeView(v))
		})
	c.Args = func(c *cobra.Command, args []string) error { return argsOf("label NAME")(c, args[:min(len(args), 1)]) }
	c.Long = `Set or remove labels of a volume, and keep its other labels. Labels have no
effect on the volume. "clusteradm volume list" shows them and can filter by
them.`
	c.Example = "  clusteradm volume label v1 app=db tier=gold\n  clusteradm volume label v1 --remove tier"
	c.Flags().StringArrayVar(&req.Remove, "remove", nil, "remove the label `KEY`; may be repeated")
	return c
}

// parseLabels parses arguments of the form KEY=VALUE. The server checks the keys and values.
func parseLabels(c *cobra.Command, args []string) (api.Labels, error) {
	labels := api.Labels{}
	for _, arg := range args {
		key, value, ok := strings.Cut(arg, "=")
		if !ok {
			return nil, usagef(c.CommandPath()+" --help", "%s: invalid label %q: must be KEY=VALUE", commandName(c), arg)
		}
		if _, twice := labels[key]; twice {
			return nil, usagef(c.CommandPath()+" --help", "%s: label %q is given twice", commandName(c), key)
		}
		labels[key] = value
	}
	return labels, nil
}

func labelsCell(v api.Volume) string { return formatLabels(v.Labels) }

func formatLabels(labels api.Labels) string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		pairs = append(pairs, key+"="+labels[key])
	}
	return dash(strings.Join(pairs, ","))
}
