package verbs

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) targetAddressCmd() *cobra.Command {
	var force bool
	c := a.verb("address IQN ADDRESS[/PREFIX]|none", "Set or remove the floating address of a target",
		func(ctx context.Context, args []string) error {
			addresses := []string{}
			if args[1] != "none" {
				addresses = strings.Split(args[1], ",")
			}
			t, err := call(ctx, a, api.RouteSetTarget,
				api.OfTarget[api.TargetSet]{IQN: args[0], Body: api.TargetSet{Addresses: &addresses, Force: force}})
			if err != nil {
				return err
			}
			a.warnAboutTarget(t)
			return printOne(a, t, targetView())
		})
	c.Long = `Give a target a highly available address for hosts that use a single path. The
volumes of the target then share one primary, which holds the address. The
address moves with the volumes, and the hosts log in to it again.

Choose an unused address on a network of the storage nodes, and do not configure
it on any machine. Several targets may share an address. To give a target
several addresses, separate them with commas.

The command replaces the target's previous addresses, and "none" removes them.
It refuses to remove an address at which hosts are logged in.`
	c.Flags().BoolVar(&force, "force", false, "remove an address even if hosts are logged in there; they lose their disks")
	c.Example = "  clusteradm target address vms 192.0.2.50/24\n  clusteradm target address vms none"
	c.ValidArgsFunction = a.targets()
	return c
}

// warnAboutTarget prints the warning of a change to a target, in every output format.
func (a *app) warnAboutTarget(t api.Target) {
	if t.Warning != "" {
		fmt.Fprintf(a.Err, "warning: %s\n", clean(t.Warning))
	}
}
