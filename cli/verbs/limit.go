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
	c := a.verb("limit NAME", "Limit the IOPS and throughput of a volume", func(ctx context.Context, args []string) error {
		req.Bytes = int64(rate)
		if none == (req != api.VolumeLimits{}) {
			return usagef("clusteradm volume limit --help",
				"volume limit: specify either --none, or a value above 0 for --iops, --rate or both")
		}
		v, err := call(ctx, a, api.RouteLimitVolume, withName(args[0], req))
		if err != nil {
			return err
		}
		return printOne(a, v, volumeView(v))
	})
	c.Long = `Limit the IOPS, the throughput or both for a volume. The limits apply to the
total reads and writes of all hosts. I/O above a limit is delayed and does not
fail. The command replaces all previous limits, so a limit that you omit is
removed.

With --burst, an idle volume saves its unused allowance for up to that duration,
and can then exceed the limits until the allowance is used.

A tenant can only choose limits within those that an operator has set for the
volume.`
	c.Example = "  clusteradm volume limit v1 --iops 2000 --rate 50M --burst 10s\n  clusteradm volume limit v1 --none"
	f := c.Flags()
	f.Int64Var(&req.IOPS, "iops", 0, "maximum number of reads and writes per second")
	f.Var(&rate, "rate", "maximum bytes per second: "+size.Help)
	f.DurationVar(&req.Burst, "burst", 0, "how much idle time a volume can save for a burst, such as 10s")
	f.BoolVar(&none, "none", false, "remove all limits")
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
