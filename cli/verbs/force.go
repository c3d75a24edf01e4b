package verbs

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/manual"
)

func (a *app) clusterCmd() *cobra.Command {
	return a.group(&cobra.Command{Use: "cluster", Short: "the cluster as a whole"}, a.saveCmd(), a.rotateKeysCmd(), a.certificateCmd(), a.forceCmd())
}

func (a *app) forceCmd() *cobra.Command {
	const name = "cluster force-quorum"
	var reset, reason string
	var options api.RollbackOptions
	c := a.verb("force-quorum", "go on after the majority of the voters is lost for good", nil)
	c.Long = `Make the state of this node that of the whole cluster, because so many voters are lost
for good that the others can never be a majority again. Run it on one of the nodes that
are left; if another one knows more, it says which.

Every member that does not answer must be off, and stay off until it reaches this node:
from then on it counts as fenced, on your word. To reset it is not enough. Several that
start again where they do not reach this node go on as a second cluster with the same
disks. What only the lost ones knew is lost. The others that live come along by
themselves, and so does a lost one that is started where it reaches this node.

Two clusters that hear of each other both stop. Choose the one that stays with this very
command, on a node of it; clusteradm status on either side tells how the two differ.

It shows a warning and takes only the word "absolutely", on a terminal. A script must
name the lost nodes: --yes-i-reset-them n2,n3 (none, if all answer and cannot go on). Who said it, and why (--reason), is kept
for ever: clusteradm fence history.`
	c.Example = "  clusteradm cluster force-quorum\n  clusteradm cluster force-quorum --yes-i-reset-them n2,n3 --reason 'the other room burnt'"
	c.RunE = func(c *cobra.Command, _ []string) error {
		ctx := c.Context() // no deadline, because the operator may need to walk to the machines
		if a.addr != "" {
			return usagef("", "%s: it is asked on the node itself, not with --addr", name)
		}
		pctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		p, err := get[api.ForcePlan](pctx, a, api.PathForce)
		if err != nil {
			return err
		}
		warning := a.warnOf(forceRisks(p, options))
		again := name + rollbackFlags(options)
		if reason != "" {
			again += " --reason " + shellQuoted(reason)
		}
		confirm, err := a.askForce(ctx, again, reset, p.Names(), p)
		if err != nil {
			return err
		}
		fctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		d, err := post[api.Done](fctx, a, api.PathForce, api.Force{Lost: p.Lost, Confirm: confirm, Operator: operator(a.Env), Reason: reason,
			RollbackOptions: options})
		if err != nil {
			return err
		}
		d.Warning = warning
		return a.printDone(d, d.Message)
	}
	c.Flags().StringVar(&reset, "yes-i-reset-them", "", "the lost nodes, with commas: they are off, and stay off until they reach this node; confirms without a terminal")
	c.Flags().StringVar(&reason, "reason", "", "what happened, for the history")
	addRollbackFlags(c, &options, api.ReservationsKeep)
	return c
}

// askForce obtains the operator's confirmation that the nodes in lost are powered off, and returns
// the value for Force.Confirm. reset is the value of --yes-i-reset-them.
func (a *app) askForce(ctx context.Context, name, reset, lost string, p api.ForcePlan) (string, error) {
	again := fmt.Sprintf("clusteradm %s --yes-i-reset-them %s", name, lost)
	if reset != "" {
		if reset != lost {
			return "", api.Errorf(api.CodeRefused, again, "%s: --yes-i-reset-them %s: the members that do not answer are %s", name, reset, lost)
		}
		return lost, nil
	}
	if !isTerminal(a.In) {
		return "", api.Errorf(api.CodeRefused, again, "%s: there is no terminal on which to confirm that these nodes are off until they can reach this node: %s", name, lost)
	}
	fmt.Fprintf(a.Err, "the state of %s becomes that of the cluster\nlost:      %s\ncome along: %s\n", clean(p.Node), clean(lost), dash(clean(strings.Join(p.Survivors, ", "))))
	if len(p.Lost) > 0 {
		fmt.Fprintln(a.Err, "The lost ones must be off, and stay off until they reach this node.")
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
