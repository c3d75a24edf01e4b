package verbs

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func (a *app) quorumCmd() *cobra.Command {
	v := view[api.Quorum]{
		kind: "Quorum",
		cols: []col[api.Quorum]{
			{head: "QUORATE", state: true, cell: func(q api.Quorum) string { return yesNo(q.Quorate) }},
			{head: "LEADER", cell: func(q api.Quorum) string { return dash(q.Leader) }},
			{head: "VOTERS", cell: func(q api.Quorum) string { return fmt.Sprintf("%d (%s)", len(q.Voters), join(q.Voters)) }},
			{head: "ONLINE", cell: func(q api.Quorum) string { return fmt.Sprintf("%d (%s)", len(q.Online), join(q.Online)) }},
			{head: "NEEDED", cell: func(q api.Quorum) string { return strconv.Itoa(q.Needed) }},
			{head: "SURVIVES", cell: func(q api.Quorum) string {
				return fmt.Sprintf("%d more lost %s", q.Survives, plural(q.Survives, "voter"))
			}},
			{head: "TERM", cell: func(q api.Quorum) string { return strconv.FormatUint(q.Term, 10) }},
			{head: "COMMIT", cell: func(q api.Quorum) string { return strconv.FormatUint(q.Commit, 10) }},
			{head: "PROFILE", cell: func(q api.Quorum) string { return dash(q.Profile) }},
			{head: "ARBITER", cell: arbiterText},
			{head: "TIEBREAK", wide: true, cell: func(q api.Quorum) string { return dash(clean(q.Race)) }},
			{head: "INCARNATION", wide: true, cell: func(q api.Quorum) string { return strconv.FormatUint(q.Incarnation, 10) }},
		},
	}
	show := a.verb("show", "Show the voters and the quorum state", func(ctx context.Context, _ []string) error {
		if a.format == "name" {
			return usagef("", "quorum show: -o name is not supported by this command")
		}
		q, err := get(ctx, a, api.RouteGetQuorum)
		if err != nil {
			return err
		}
		return printOne(a, q, v)
	})
	return a.group(&cobra.Command{Use: "quorum", Short: "Show and configure quorum"}, show, a.twoNodeCmd(), a.expectedCmd())
}

func arbiterText(q api.Quorum) string {
	if q.Arbiter == nil {
		return "-"
	}
	s := clean(q.Arbiter.Address) + ": " + q.Arbiter.State
	if q.Arbiter.State == api.ArbiterSilent {
		s += ": " + clean(q.Arbiter.Text)
	}
	return s
}

func (a *app) twoNodeCmd() *cobra.Command {
	var q api.ArbiterSet
	var file string
	c := a.verb("two-node", "Configure the arbiter that breaks ties in a two-node cluster",
		func(ctx context.Context, _ []string) error {
			if (q.Address == "") == !q.Off {
				return usagef("clusteradm quorum two-node --help", "quorum two-node: specify either --arbiter or --off")
			}
			if q.Off && file != "" {
				return usagef("", "quorum two-node: --token-file requires --arbiter")
			}
			if file == "" && !q.Off && !strings.Contains(q.Address, "://") {
				return usagef(advice.Run("quorum two-node --arbiter %s --token-file FILE", q.Address),
					"quorum two-node: --token-file is required: "+
						"copy /var/lib/blockhouse/arbiter/token from the arbiter's machine")
			}
			if file != "" {
				b, err := a.readSecret(ctx, "quorum two-node", file)
				if err != nil {
					return err
				}
				q.Secret = b
			}
			d, err := call(ctx, a, api.RouteSetArbiter, q)
			if err != nil {
				return err
			}
			return a.printDone(d, d.Message)
		})
	c.Long = `Configure an arbiter for a cluster with two voters. If the two nodes lose
contact, the arbiter decides which node keeps running. If you have a third
machine, a third voter (clusterd --witness) is the better choice.

The arbiter is either a third machine that runs "clusterd --arbiter", or a
dedicated LUN on another storage system. An arbiter machine stores its token in
/var/lib/blockhouse/arbiter/token. If the machine is on two networks, give both
of its addresses, separated by a comma.

An arbiter on one of the two nodes, or on a LUN of this cluster, is refused
because it would fail together with a node.`
	c.Example = `  clusteradm quorum two-node --arbiter switch1 --token-file token
  clusteradm quorum two-node --arbiter iscsi://192.0.2.9/iqn.2001-05.com.example:array/0
  clusteradm quorum two-node --off`
	f := c.Flags()
	f.StringVar(&q.Address, "arbiter", "",
		"address of the arbiter: HOST[:PORT] of clusterd --arbiter, or iscsi://HOST[:PORT]/IQN/LUN")
	f.StringVar(&file, "token-file", "",
		"read the arbiter's token, or USER%PASSWORD for the LUN's target, from this file (- is standard input)")
	f.BoolVar(&q.Off, "off", false, "remove the arbiter; neither of two voters can then continue alone")
	return c
}

func (a *app) expectedCmd() *cobra.Command {
	c := a.verb("expected-votes N", "Set the number of voters: 1, 3 or 5", func(ctx context.Context, args []string) error {
		n, err := parseNumber(args[0], math.MinInt, math.MaxInt)
		if err != nil {
			return usagef("clusteradm quorum expected-votes 3",
				"quorum expected-votes: invalid number %q: must be 1, 3 or 5", args[0])
		}
		d, err := call(ctx, a, api.RouteSetExpectedVotes, api.ExpectedVotes{Votes: n})
		if err != nil {
			return err
		}
		return a.printDone(d, d.Message)
	})
	c.Long = `Set the number of voting nodes to 1, 3 or 5, like "cman_tool expected -e". By
default, the cluster uses an odd number of up to five voters.

The command refuses a number that is too small to be a majority of the nodes
that are eligible to vote.`
	c.Example = "  clusteradm quorum expected-votes 3"
	return c
}

func plural(n int, s string) string {
	if n == 1 {
		return s
	}
	return s + "s"
}
