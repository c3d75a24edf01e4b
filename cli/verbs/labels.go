package verbs

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// labelVerb returns the command "label" of a noun. change receives the name of the object, the labels
// to set and the keys to remove.
func (a *app) labelVerb(short string,
	change func(ctx context.Context, name string, set api.Labels, remove []string) error) *cobra.Command {
	var (
		remove []string
		c      *cobra.Command
	)
	c = a.verb("label NAME [KEY=VALUE...]", short, func(ctx context.Context, args []string) error {
		set, err := parseLabels(c, args[1:])
		if err != nil {
			return err
		}
		if len(set)+len(remove) == 0 {
			return usagef(advice.Run("%s --help", commandName(c)), "%s: specify KEY=VALUE or --remove KEY", commandName(c))
		}
		return change(ctx, args[0], set, remove)
	})
	c.Args = func(c *cobra.Command, args []string) error { return argsOf("label NAME")(c, args[:min(len(args), 1)]) }
	c.Flags().StringArrayVar(&remove, "remove", nil, "remove the label `KEY`; may be repeated")
	return c
}

func (a *app) volumeLabelCmd() *cobra.Command {
	c := a.labelVerb("Set or remove labels of a volume",
		func(ctx context.Context, name string, set api.Labels, remove []string) error {
			v, err := call(ctx, a, api.RouteLabelVolume, withName(name, api.VolumeLabels{Set: set, Remove: remove}))
			if err != nil {
				return err
			}
			return printOne(a, v, volumeView(v))
		})
	c.Long = `Set or remove labels of a volume, and keep its other labels. Labels have no
effect on the volume. "clusteradm volume list" shows them and can filter by
them.`
	c.Example = "  clusteradm volume label v1 app=db tier=gold\n  clusteradm volume label v1 --remove tier"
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
