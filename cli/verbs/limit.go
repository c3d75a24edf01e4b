package verbs

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func (a *app) volumeLimitCmd() *cobra.Command {
	var req api.VolumeLimits
	var rate sizeFlag
	var none bool
	c := a.verb("limit NAME", "limit what hosts do with a volume", func(ctx context.Context, args []string) error {
		if req.Bytes = int64(rate); none == (req != api.VolumeLimits{}) {
			return usagef("clusteradm volume limit --help", "volume limit: give --iops, --rate or both, above 0, or --none alone")
		}
		v, err := post[api.Volume](ctx, a, volumePath(args[0])+"/limit", req)
		if err != nil {
			return err
		}
		return printOne(a, v, volumeView(v))
	})
	c.Long = `Limit the reads and writes that all hosts together do with a volume, by number, by
bytes or both. What is too much waits; nothing fails. What is not given has no limit.
With --burst a volume that was idle may make up for so much time at once.`
	c.Example = "  clusteradm volume limit v1 --iops 2000 --rate 50M --burst 10s\n  clusteradm volume limit v1 --none"
	f := c.Flags()
	f.Int64Var(&req.IOPS, "iops", 0, "reads and writes a second")
	f.Var(&rate, "rate", "bytes a second: "+size.Help)
	f.DurationVar(&req.Burst, "burst", 0, "time that can be made up for, as 10s")
	f.BoolVar(&none, "none", false, "no limit any more")
	return c
}

// limits formats a volume's I/O limits for a table cell.
func limits(v api.Volume) string {
	var out []string
	if l := v.Limits; l.IOPS > 0 {
		out = append(out, fmt.Sprintf("%d IOPS", l.IOPS))
	}
	if l := v.Limits; l.Bytes > 0 {
		out = append(out, size.Format(l.Bytes)+"/s")
	}
	if l := v.Limits; l.Burst > 0 {
		out = append(out, fmt.Sprintf("burst %v", l.Burst))
	}
	return dash(strings.Join(out, ", "))
}
