package verbs

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { noun((*app).problemCmd) }

func problemView() view[api.Problem] {
	ack := func(field func(*api.Acknowledgment) string) func(api.Problem) string {
		return func(p api.Problem) string {
			if p.Acknowledgment == nil {
				return "-"
			}
			return dash(field(p.Acknowledgment))
		}
	}
	return view[api.Problem]{
		kind: "Problem",
		name: func(p api.Problem) string { return strings.TrimSpace(string(p.Code) + " " + p.Name) },
		cols: []col[api.Problem]{
			{head: "CODE", cell: func(p api.Problem) string { return string(p.Code) }},
			{head: "NAME", cell: func(p api.Problem) string { return dash(p.Name) }},
			{head: "SEVERITY", state: true, cell: func(p api.Problem) string {
				return either(p.Severity == api.HealthOK, "advice", string(p.Severity))
			}},
			{head: "ACKNOWLEDGED", cell: ack(func(k *api.Acknowledgment) string { return either(k.Suspended, "suspended", "yes") })},
			{head: "BY", wide: true, cell: ack(func(k *api.Acknowledgment) string { return k.By })},
			{head: "SINCE", wide: true, cell: ack(func(k *api.Acknowledgment) string { return when(k.Time) })},
			{head: "EXPIRES", cell: ack(func(k *api.Acknowledgment) string { return when(k.Expires) })},
			{head: "COMMENT", cell: ack(func(k *api.Acknowledgment) string { return k.Comment })},
			{head: "PROBLEM", cell: func(p api.Problem) string { return p.What }},
		},
	}
}

func (a *app) problemCmd() *cobra.Command {
	list := a.listVerb("list", "List the current problems and their acknowledgments", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListProblems)
		if err != nil {
			return err
		}
		return printList(a, l, problemView())
	})
	return a.group(&cobra.Command{Use: "problem", Short: "Manage the acknowledgments of known problems"},
		list, a.problemAckCmd(), a.problemUnackCmd())
}

// problemArgs returns the code and the object's name from the arguments CODE [NAME].
func problemArgs(args []string) (code api.ProblemCode, name string) {
	if len(args) > 1 {
		name = args[1]
	}
	return api.ProblemCode(strings.Trim(args[0], "[]")), name // status prints the code in brackets
}

func (a *app) problemAckCmd() *cobra.Command {
	var q api.ProblemAck
	c := a.verb("ack CODE [NAME]", "Acknowledge a known problem", func(ctx context.Context, args []string) error {
		q.Code, q.Name = problemArgs(args)
		d, err := call(ctx, a, api.RouteAcknowledgeProblem, q)
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	})
	c.Long = `Acknowledge a current problem by its code and the name of its object. A problem
of the whole cluster has no name. An acknowledged problem causes no notification,
and affects neither the cluster's health nor the exit status of status --check.

The acknowledgment ends when the problem clears or the time of --for has passed.
It does not cover a worse state of the object, or a new object with the same
name. A loss of quorum and a split brain cannot be acknowledged.`
	c.Example = `  clusteradm problem ack volume.single-replica scratch --comment "holds only caches"
  clusteradm problem ack node.stopped n3 --for 2d`
	c.Flags().StringVar(&q.Comment, "comment", "", "record why the problem is accepted")
	c.Flags().Var((*periodFlag)(&q.For), "for", "end the acknowledgment after this time, such as 4h or 7d")
	c.Flags().BoolVar(&q.All, "all", false, "acknowledge the problem for every object that has it now")
	onlyOnce(c, "comment", "for")
	c.ValidArgsFunction = a.completeProblems(false)
	return c
}

func (a *app) problemUnackCmd() *cobra.Command {
	var q api.ProblemSelector
	c := a.verb("unack CODE [NAME]", "Remove the acknowledgment of a problem", func(ctx context.Context, args []string) error {
		q.Code, q.Name = problemArgs(args)
		d, err := call(ctx, a, api.RouteUnacknowledgeProblem, q)
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	})
	c.Example = "  clusteradm problem unack volume.single-replica scratch"
	c.Flags().BoolVar(&q.All, "all", false, "remove the acknowledgments of this code for every object")
	c.ValidArgsFunction = a.completeProblems(true)
	return c
}

// completeProblems offers the codes, and then the names, of the problems that are or are not
// acknowledged.
func (a *app) completeProblems(acknowledged bool) completer {
	return func(c *cobra.Command, args []string, typed string) ([]cobra.Completion, cobra.ShellCompDirective) {
		words, directive := complete(a, api.RouteListProblems, func(p api.Problem) string {
			switch {
			case (p.Acknowledgment != nil) != acknowledged:
			case len(args) == 0:
				return string(p.Code)
			case len(args) == 1 && args[0] == string(p.Code):
				return p.Name
			}
			return ""
		})(c, nil, typed)
		slices.Sort(words)
		return slices.DeleteFunc(slices.Compact(words), func(w string) bool { return w == "" }), directive
	}
}

// acknowledgedLines returns one line of status for each code and comment of the acknowledged
// problems.
func acknowledgedLines(problems []api.Problem) []string {
	type group struct {
		code api.ProblemCode
		note string
	}
	var order []group
	names := map[group][]string{}
	for _, p := range problems {
		g := group{code: p.Code}
		if k := p.Acknowledgment; k != nil {
			if !k.Expires.IsZero() {
				g.note = " until " + when(k.Expires)
			}
			if k.Comment != "" {
				g.note += fmt.Sprintf(" (%s)", k.Comment)
			}
		}
		if names[g] == nil {
			order = append(order, g)
		}
		names[g] = append(names[g], p.Name)
	}
	var lines []string
	for _, g := range order {
		objects := strings.TrimSpace(string(g.code) + " " + listNames(slices.Compact(names[g])))
		lines = append(lines, clean(objects+g.note))
	}
	return lines
}
