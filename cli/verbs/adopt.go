package verbs

import (
	"context"
	"net/url"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func (a *app) volumeAdoptCmd() *cobra.Command {
	var req api.VolumeAdopt
	lost := view[api.LostVolume]{
		kind: "LostVolume",
		name: func(v api.LostVolume) string { return v.UUID },
		cols: []col[api.LostVolume]{
			{head: "NAME", cell: func(v api.LostVolume) string { return dash(v.Name) }},
			{head: "SIZE", right: true, cell: func(v api.LostVolume) string { return size.Format(v.Size) }},
			{head: "COPIES", cell: func(v api.LostVolume) string { return join(v.Replicas) }},
			{head: "UUID", cell: func(v api.LostVolume) string { return v.UUID }},
			{head: "CAUSE", cell: func(v api.LostVolume) string { return dash(v.Cause) }},
		},
	}
	const short = "make a volume again of files whose record was lost"
	c := a.verb("adopt [NAME]", short, func(ctx context.Context, args []string) error {
		if len(args) == 0 {
			l, err := get[api.List[api.LostVolume]](ctx, a, api.PathLost)
			if err != nil {
				return err
			}
			return printList(a, l, lost)
		}
		req.RequestID = uuid.NewString()
		v, err := post[api.Volume](ctx, a, api.PathLost+"/"+url.PathEscape(args[0])+"/adopt", req)
		if err != nil {
			return err
		}
		a.warn(v.Warning)
		return printOne(a, v, volumeView(v))
	})
	c.Long = `Make a volume again of the files that nodes still have of it, with its data and its WWID,
after every copy of the cluster's log was lost and no "cluster save" is there. Without
NAME the volumes are listed of which there are such files. NAME may also be the uuid.

It is served when its newest copy is found: start every node that had one first.`
	c.Flags().StringVar(&req.As, "as", "", "its name from now on")
	return c
}
