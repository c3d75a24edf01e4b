package verbs

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

// The cache modes of a volume.
const (
	writeBack    = "write-back"
	writeThrough = "write-through"
)

func (a *app) volumeCacheCmd() *cobra.Command {
	var mode string
	c := a.verb("cache NAME", "Set the write cache mode of a volume", func(ctx context.Context, args []string) error {
		if mode = strings.ToLower(strings.TrimSpace(mode)); mode != writeBack && mode != writeThrough {
			return usagef("clusteradm volume cache --help", "volume cache: --mode must be %s or %s", writeBack, writeThrough)
		}
		v, err := call(ctx, a, api.RouteSetVolumeCache, withName(args[0], api.VolumeCache{WriteThrough: mode == writeThrough}))
		if err != nil {
			return err
		}
		return printOne(a, v, volumeView(v))
	})
	c.Long = `Set the write cache mode of a volume. A write-back volume acknowledges a write
before it is durable, and hosts flush when they need durability. A write-through
volume makes every write durable before it acknowledges the write, on whichever
node serves the volume.

You cannot return to write-back while a host is logged in.`
	c.Example = "  clusteradm volume cache v1 --mode write-through"
	c.Flags().StringVar(&mode, "mode", "", "cache mode: "+writeBack+" or "+writeThrough+" (required)")
	return c
}

// cacheMode formats a volume's write cache mode for a table cell.
func cacheMode(v api.Volume) string {
	mode := writeBack
	if v.WriteThrough {
		mode = writeThrough
	}
	if v.PageCache != "" {
		mode += ", page cache: " + v.PageCache
	}
	return mode
}
