package verbs

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) volumeListCmd() *cobra.Command {
	var (
		deleted   bool
		tenant    string
		selectors []string
		c         *cobra.Command
	)
	c = a.listVerb("list", "List the volumes", func(ctx context.Context, _ []string) (err error) {
		if err := refuseEmptyFlags(c, "tenant"); err != nil {
			return err
		}
		var selector api.Selector
		if len(selectors) > 0 {
			if selector, err = api.ParseSelector(strings.Join(selectors, ",")); err != nil {
				return err
			}
		}
		excluded := func(owner string, labels api.Labels) bool {
			return tenant != "" && owner != tenant || !selector.Matches(labels)
		}
		if deleted {
			l, err := get(ctx, a, api.RouteListDeletedVolumes)
			if err != nil {
				return err
			}
			l.Items = slices.DeleteFunc(l.Items, func(v api.DeletedVolume) bool { return excluded(v.Tenant, v.Labels) })
			if l, err = selectItems(a, l); err != nil {
				return err
			}
			return printList(a, l, deletedView())
		}
		l, err := sendList(ctx, a, api.RouteListVolumes.With(api.VolumeQuery{Selector: selector, Tenant: tenant}))
		if err != nil {
			return err
		}
		// A leader that runs an earlier release ignores the filters.
		l.Items = slices.DeleteFunc(l.Items, func(v api.Volume) bool { return excluded(v.Tenant, v.Labels) })
		return printList(a, l, volumeView(l.Items...))
	})
	c.Example = "  clusteradm volume list --filter 'health!=ok primary=n1'\n  clusteradm volume list --sort=-size --limit 10"
	f := c.Flags()
	f.BoolVar(&deleted, "deleted", false, "list the deleted volumes that can still be undeleted")
	f.StringVar(&tenant, "tenant", "", "list only the volumes of this tenant")
	f.StringArrayVarP(&selectors, "selector", "l", nil,
		"list only volumes whose labels match all `TERMS`, separated by commas: KEY=VALUE, KEY!=VALUE, KEY or !KEY")
	return c
}
