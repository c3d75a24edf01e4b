package verbs

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/manual"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func (a *app) clusterCmd() *cobra.Command {
	return a.group(&cobra.Command{Use: "cluster", Short: "Manage cluster backups, keys and disaster recovery"},
		a.saveCmd(), a.rotateKeysCmd(), a.certificateCmd(), a.forceCmd())
}

func (a *app) forceCmd() *cobra.Command {
	var r restoreArgs
	c := a.verb("force-quorum", "Force quorum after a majority of the voters is permanently lost", nil)
	c.Long = `Force quorum after so many voters are permanently lost that the remaining voters
can never form a majority. The state of this node becomes the state of the whole
cluster, and changes that only the lost nodes had are discarded. Run the command
on one of the remaining nodes. If another remaining node has a newer state, the
command names that node.

Every member that does not respond must be powered off, and must stay off until
it can reach this node. Resetting it is not enough. Your confirmation marks
these members as fenced. If several of them start where they cannot reach this
node, they form a second cluster that uses the same disks (split brain). The
remaining nodes rejoin automatically, and so does a lost node that is started
where it can reach this node.

When the two partitions of a split brain detect each other, both stop serving.
"clusteradm status" on either side shows how they differ. To choose the
partition to keep, run this command on one of its nodes.

On a terminal, the command shows a warning and requires you to type
"absolutely". A script must name the lost nodes, as in --yes-i-reset-them n2,n3.
Use the value "none" if all nodes respond but the cluster cannot continue. Your
user name and --reason are recorded permanently in "clusteradm fence history".`
	c.Example = "  clusteradm cluster force-quorum\n  clusteradm cluster force-quorum --yes-i-reset-them n2,n3 " +
		"--reason 'fire in the other server room'"
	c.RunE = func(c *cobra.Command, _ []string) error {
		return a.forceQuorum(c.Context(), "cluster force-quorum", r)
	}
	c.Flags().StringVar(&r.reset, "yes-i-reset-them", "", resetUsage)
	c.Flags().StringVar(&r.reason, "reason", "", "record this reason in the fence history")
	addRollbackFlags(c, &r.options, api.ReservationsKeep)
	return c
}

const resetUsage = "confirm without a prompt that these lost nodes (comma-separated) are off and stay off until they can reach this node"

// forceQuorum runs the command with the given name. ctx has no deadline, because the operator may need to walk to the
// machines.
func (a *app) forceQuorum(ctx context.Context, name string, r restoreArgs) error {
	if a.addr != "" {
		return usagef("", "%s: --addr is not supported; run the command on the node itself", name)
	}
	pctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	p, err := get(pctx, a, api.RoutePlanForcedQuorum)
	if err != nil {
		return err
	}
	warning := a.warnOfRisks(forceRisks(p, r.options))
	again := advice.Run("%s", name) + rollbackFlags(r.options)
	if r.reason != "" {
		again += " --reason " + advice.Quote(r.reason)
	}
	confirm, err := a.askForce(ctx, again, r.reset, p.Names(), p)
	if err != nil {
		return err
	}
	fctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	d, err := call(fctx, a, api.RouteForceQuorum,
		api.Force{Lost: p.Lost, Confirm: confirm, Operator: operator(a.Env), Reason: r.reason,
			RollbackOptions: r.options})
	if err != nil {
		return err
	}
	d.Warning = warning
	return a.printDone(d, d.Message)
}

// askForce obtains the operator's confirmation that the nodes in lost are powered off, and returns
// the value for Force.Confirm. reset is the value of --yes-i-reset-them, and command is the
// command without that flag.
func (a *app) askForce(ctx context.Context, command, reset, lost string, p api.ForcePlan) (string, error) {
	again := command + " --yes-i-reset-them " + advice.Quote(lost)
	name := strings.TrimPrefix(command, "clusteradm ")
	if reset != "" {
		if reset != lost {
			return "", api.Errorf(api.CodeRefused, again,
				"%s: --yes-i-reset-them %s does not match the members that do not respond: %s", name, reset, lost)
		}
		return lost, nil
	}
	if !isTerminal(a.In) {
		return "", api.Errorf(api.CodeRefused, again,
			"%s: standard input is not a terminal, so you must confirm with a flag that these nodes are off until "+
				"they can reach this node: %s", name, lost)
	}
	fmt.Fprintf(a.Err, "The state of %s becomes the state of the whole cluster.\nlost nodes: "+
		"     %s\nsurviving nodes: %s\n", clean(p.Node), clean(lost), dash(clean(strings.Join(p.Survivors, ", "))))
	if len(p.Lost) > 0 {
		fmt.Fprintln(a.Err, "The lost nodes must be powered off, and must stay off until they can reach this node.")
	}
	fmt.Fprint(a.Err, "\n"+manual.Warning(clean(lost))+manual.Prompt)
	word, err := readLine(ctx, a.In)
	if err != nil && word == "" {
		fmt.Fprintln(a.Err)
	}
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	if !manual.Accepted(word) {
		fmt.Fprintln(a.Err, ackAborted)
		return "", exitStatus(1)
	}
	return manual.Word, nil
}
