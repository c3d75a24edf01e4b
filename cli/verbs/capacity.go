package verbs

import (
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func init() { noun((*app).capacityCmd) }

func (a *app) capacityCmd() *cobra.Command {
	var (
		replicas int
		tenant   string
		c        *cobra.Command
	)
	c = a.verb("capacity", "Show how much space is available for volumes", func(ctx context.Context, _ []string) error {
		if err := refuseEmptyFlags(c, "tenant"); err != nil {
			return err
		}
		if c.Flags().Changed("replicas") && replicas == 0 { // the request would omit the parameter
			return usagef("", `invalid replicas "0": must be a positive integer`)
		}
		got, err := call(ctx, a, api.RouteGetCapacity, api.CapacityQuery{Replicas: replicas, Tenant: tenant})
		if err != nil {
			return err
		}
		return a.printCapacity(got)
	})
	c.Long = `Show the space that the online nodes have for volumes with a given number of
replicas.

  free         how much more data the disks can store
  provisioned  the total size of the existing volumes
  largest      the maximum size of a new volume

Volumes are thin-provisioned, so "provisioned" and "largest" can exceed "free".`
	c.Example = "  clusteradm capacity --replicas 3\n  clusteradm capacity --replicas 3 --tenant k8s"
	c.Flags().IntVar(&replicas, "replicas", 0,
		"calculate for volumes with this many replicas: 1 to 3 (default: see cluster defaults, or else 1)")
	c.Flags().StringVar(&tenant, "tenant", "", "show this tenant's volumes and quota")
	return c
}

func (a *app) printCapacity(c api.Capacity) error {
	if a.format == "json" || a.format == "yaml" {
		return a.writeDoc(a.Out, c)
	}
	var f fields
	f.add("replicas", strconv.Itoa(c.Replicas), false)
	f.add("nodes online", strconv.Itoa(c.Nodes), false)
	f.add("free", size.Format(c.Free), false)
	f.add("provisioned", size.Format(c.Provisioned), false)
	f.add("largest", size.Format(c.Largest), false)
	if c.Tenant != "" {
		f.add("tenant", c.Tenant, false)
	}
	if c.QuotaLeft != nil {
		f.add("quota", size.Format(c.Quota), false)
		f.add("quota left", size.Format(*c.QuotaLeft), false)
	}
	f.write(a.Out)
	return nil
}
