package verbs

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func init() { noun((*app).historyCmd) }

var historyRanges = []string{string(api.HistoryHour), string(api.HistoryDay), string(api.HistoryMonth)}

func (a *app) historyCmd() *cobra.Command {
	var (
		c                    *cobra.Command
		volume, node, period string
		limit                int
		failovers            bool
	)
	const short = "Show past latency, IOPS, throughput, capacity and failovers"
	c = a.verb("history", short, func(ctx context.Context, _ []string) error {
		for flag, name := range map[string]string{"volume": volume, "node": node} {
			if name == "" && c.Flags().Changed(flag) {
				return usagef("", "history: --%s needs a name", flag)
			}
		}
		document := a.format == "json" || a.format == "yaml"
		switch {
		case volume != "" && node != "":
			return usagef("", "history: use either --volume or --node")
		case !slices.Contains(historyRanges, period):
			return usagef("", "history: invalid --range %q: must be 1h, 24h or 30d", period)
		case limit < 0:
			return usagef("", "history: --limit must not be negative")
		case document && (failovers || c.Flags().Changed("limit")):
			return usagef("", "history: -o %s prints the whole range with its failovers; omit --limit and --failovers", a.format)
		}
		h, err := call(ctx, a, api.RouteGetHistory, api.HistoryQuery{Volume: volume, Node: node, Range: api.HistoryRange(period)})
		switch {
		case err != nil:
			return err
		case document:
			return a.writeDoc(a.Out, h)
		case failovers:
			slices.Reverse(h.Failovers)
			return printNewest(a, h.Failovers, h.FailoverCount, limit, historyFailoverView())
		}
		var steps []int
		for i := range h.Series.Time {
			if len(steps) > 0 || h.Series.ReadIOPS[i] != nil || h.Series.Size[i] != nil {
				steps = append(steps, i)
			}
		}
		return printNewest(a, steps, len(steps), limit, historyStepView(&h.Series))
	})
	c.Long = `Show the recorded performance of the cluster, a volume or a node, oldest first.
Each row is one step: 10 seconds in the range 1h, 5 minutes in 24h, and 1 hour
in 30d. The numbers count the commands of initiators.

"?" means that the value was not measured, for example because the node was
down. A latency is "-" if the step had no such command. The command works on
any node, and without quorum.`
	c.Example = "  clusteradm history\n  clusteradm history --volume db --range 24h -o wide\n" +
		"  clusteradm history --failovers --range 30d"
	f := c.Flags()
	f.StringVar(&volume, "volume", "", "show this volume instead of the whole cluster")
	f.StringVar(&node, "node", "", "show this node instead of the whole cluster")
	f.StringVar(&period, "range", string(api.HistoryHour), "show the last 1h, 24h or 30d")
	f.IntVarP(&limit, "limit", "n", 30, "show at most this many of the newest rows; 0 shows all")
	f.BoolVar(&failovers, "failovers", false, "list the changes of primary and their pauses")
	onlyOnce(c, "volume", "node", "range")
	_ = c.RegisterFlagCompletionFunc("range", cobra.FixedCompletions(historyRanges, cobra.ShellCompDirectiveNoFileComp))
	_ = c.RegisterFlagCompletionFunc("volume", complete(a, api.RouteListVolumes, func(v api.Volume) string { return v.Name }))
	_ = c.RegisterFlagCompletionFunc("node", complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name }))
	return c
}

// printNewest prints the last limit rows, or all rows if limit is 0. It notes if that is fewer than
// total.
func printNewest[T any](a *app, rows []T, total, limit int, v view[T]) error {
	hint := ""
	if limit > 0 && len(rows) > limit {
		rows, hint = rows[len(rows)-limit:], "; use --limit 0 for more"
	}
	err := printList(a, api.List[T]{Items: rows}, v)
	if len(rows) < total {
		fmt.Fprintf(a.Err, "note: only the newest %d of %d rows are shown%s\n", len(rows), total, hint)
	}
	return err
}

// historyStepView returns the view of a step, which is an index into the arrays of s.
func historyStepView(s *api.HistorySeries) view[int] {
	start := func(i int) string { return when(time.Unix(s.Time[i], 0)) }
	throughput := func(v float64) string { return size.Format(int64(v)) }
	latency := func(values []*int64, iops []*float64) func(int) string {
		return func(i int) string {
			if values[i] == nil && iops[i] != nil {
				return "-"
			}
			return measuredCell(values, func(ns int64) string { return formatLatency(time.Duration(ns)) })(i)
		}
	}
	return view[int]{
		kind: "RecordedStep",
		name: start,
		cols: []col[int]{
			{head: "TIME", cell: start},
			{head: "READ-IOPS", right: true, cell: measuredCell(s.ReadIOPS, rate)},
			{head: "WRITE-IOPS", right: true, cell: measuredCell(s.WriteIOPS, rate)},
			{head: "READ/S", right: true, cell: measuredCell(s.ReadBytes, throughput)},
			{head: "WRITE/S", right: true, cell: measuredCell(s.WriteBytes, throughput)},
			{head: "READ-P50", wide: true, right: true, cell: latency(s.ReadP50, s.ReadIOPS)},
			{head: "READ-P99", right: true, cell: latency(s.ReadP99, s.ReadIOPS)},
			{head: "WRITE-P50", wide: true, right: true, cell: latency(s.WriteP50, s.WriteIOPS)},
			{head: "WRITE-P99", right: true, cell: latency(s.WriteP99, s.WriteIOPS)},
			{head: "USED", right: true, cell: measuredCell(s.Used, size.Format)},
			{head: "SIZE", wide: true, right: true, cell: measuredCell(s.Size, size.Format)},
		},
	}
}

// measuredCell returns a function that formats one element of values, or returns "?" if that
// element is unknown.
func measuredCell[T any](values []*T, format func(T) string) func(int) string {
	return func(i int) string {
		if values[i] == nil {
			return "?"
		}
		return format(*values[i])
	}
}

func historyFailoverView() view[api.HistoryFailover] {
	type failover = api.HistoryFailover
	return view[failover]{
		kind: "Failover",
		name: func(f failover) string { return f.Volume },
		cols: []col[failover]{
			{head: "TIME", cell: func(f failover) string { return when(f.Time) }},
			{head: "VOLUME", cell: func(f failover) string { return f.Volume }},
			{head: "FROM", cell: func(f failover) string { return f.From }},
			{head: "TO", cell: func(f failover) string { return f.To }},
			{head: "PAUSE", right: true, cell: func(f failover) string {
				if f.AtLeast {
					return ">" + span(f.Pause)
				}
				return span(f.Pause)
			}},
			{head: "CAUSE", cell: func(f failover) string {
				if f.Failure {
					return "failure"
				}
				return "handover"
			}},
			{head: "UUID", wide: true, cell: func(f failover) string { return f.UUID }},
		},
	}
}
