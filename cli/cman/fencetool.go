package cman

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

const fenceToolUsage = `Usage:

fence_tool <ls|join|leave|dump> [options]

Actions:
  ls               List nodes status
  join             Join the default fence domain (every cluster member is already in it)
  leave            Not supported; use clusteradm leave
  dump             Dump the fencing history

Options:
  -n               Show all node information in ls
  -t, -q, -m, -w <seconds>
                   Accepted and ignored
  -V               Print program version information, then exit
  -h               Print this help, then exit
`

// fenceTool implements fence_tool(8).
func (a *App) fenceTool(args []string) int {
	opts, err := a.parseOptions("nt:q:m:w:Vh", args)
	if err != nil {
		return a.usage(err)
	}
	op, all := "", false
	for _, o := range opts {
		switch o.Short {
		case 'n':
			all = true
		case 'V':
			fmt.Fprintf(a.Out, "fence_tool %s (Blockhouse)\n", version.String())
			return 0
		case 'h':
			fmt.Fprint(a.Out, fenceToolUsage)
			return 0
		case 0:
			if !slices.Contains([]string{"ls", "join", "leave", "dump"}, o.Arg) {
				return a.die("unknown option %s", o.Arg)
			}
			op = o.Arg
		}
	}
	switch op {
	case "":
		return a.die("no operation specified")
	case "ls":
		return a.fenceList(all)
	case "dump":
		return a.fenceDump()
	}
	c, st := a.localCluster()
	if st != 0 {
		return st
	}
	if op == "join" {
		if isMember(c, nil) {
			return 0
		}
		return a.refuse("clusteradm status", "join not complete: %s is %s", clean(c.Node), c.self().State)
	}
	return a.refuse("clusteradm leave", "cannot leave: a node can leave the fence domain only by leaving the cluster")
}

// fenceList prints the same output as do_list in fence_tool. In fenced, the master is the member
// with the lowest ID. Here it is the leader, because the leader does the fencing.
func (a *App) fenceList(all bool) int {
	c, st := a.localCluster()
	if st != 0 {
		return st
	}
	var ids []string
	victims := map[string]bool{}
	for _, f := range c.Fences {
		victims[f.Node] = true
	}
	for _, n := range c.Nodes {
		if c.member(n) && !victims[n.Name] {
			ids = append(ids, fmt.Sprint(n.Index))
		}
	}
	now, wait := 0, "none"
	switch {
	case !c.Quorum.Quorate:
		wait = "quorum"
	case len(c.Fences) > 0:
		wait = "fencing"
	}
	if len(c.Fences) > 0 {
		now = c.index(c.Fences[0].Node)
	}
	fmt.Fprintf(a.Out, "fence domain\nmember count  %d\nvictim count  %d\nvictim now    %d\nmaster nodeid %d\n"+
		"wait state    %s\nmembers       %s\n",
		len(ids), len(c.Fences), now, c.index(c.Quorum.Leader), wait, spaced(ids))
	if !all {
		fmt.Fprintln(a.Out)
		return 0
	}
	l, err := get(a, api.RouteListFenceHistory)
	if err != nil {
		fmt.Fprintf(a.Err, "fenced query error: %v\n", err)
		fmt.Fprintln(a.Out)
		return 1
	}
	how := map[string]string{}
	for _, e := range l.Items {
		if e.Event == "fenced" {
			how[e.Node] = howFenced(e.Method)
		}
	}
	fmt.Fprintln(a.Out, "all nodes")
	for _, n := range c.Nodes {
		h, ok := how[n.Name]
		if !ok {
			h = "none"
		}
		// The history does not record the leader at the time. fenced also prints 0 for an unknown
		// master.
		fmt.Fprintf(a.Out, "nodeid %d member %d victim %d last fence master %d how %s\n", n.Index, b2i(c.member(n)),
			b2i(victims[n.Name]), 0, h)
	}
	fmt.Fprintln(a.Out)
	return 0
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

// howFenced returns fenced's name for a fencing method.
func howFenced(m string) string {
	switch {
	case m == "manual":
		return "override"
	case m == "rejoin" || m == "clean":
		return "member"
	case m == "target":
		return "external"
	case strings.HasPrefix(m, "agent"):
		return "agent"
	}
	return "unknown"
}

// fenceDump prints the fencing history in the format of fenced's debug log: Unix time, then text.
func (a *App) fenceDump() int {
	l, err := get(a, api.RouteListFenceHistory)
	if err != nil {
		e := api.AsError(err)
		return a.refuse(e.Next, "dump: can't communicate with fenced: %s", e.Message)
	}
	for _, e := range l.Items {
		line := fmt.Sprintf("%d %s %s epoch %d incarnation %d", e.Time.Unix(), e.Event, e.Node, e.Epoch, e.Incarnation)
		for _, x := range [][2]string{{"method", e.Method}, {"operator", e.Operator}, {"reason", e.Reason},
			{"evidence", e.Evidence}} {
			if x[1] != "" {
				line += " " + x[0] + " " + x[1]
			}
		}
		fmt.Fprintln(a.Out, clean(line))
	}
	return 0
}

const fenceNodeUsage = `Usage:

fence_node [options] node_name

Options:
  -U               Unfence the node (default: the local node)
  -v               Show the details of the operation
  -h               Print this help, then exit
  -V               Print program version information, then exit
`

// fenceNodeLimit is how long fence_node waits for the cluster to fence a node.
const fenceNodeLimit = 2 * time.Minute

// fenceNode implements fence_node(8). It evicts and fences a member and reports the outcome. For a
// node that has already been evicted, it reports the state of the fence.
func (a *App) fenceNode(args []string) int {
	opts, err := a.parseOptions("UvhV", args)
	if err != nil {
		return a.usage(err)
	}
	victim, word, verbose := "", "fence", false
	for _, o := range opts {
		switch o.Short {
		case 'U':
			word = "unfence"
		case 'v':
			verbose = true
		case 'h':
			fmt.Fprint(a.Out, fenceNodeUsage)
			return 0
		case 'V':
			fmt.Fprintf(a.Out, "fence_node %s (Blockhouse)\n", version.String())
			return 0
		case 0:
			if victim != "" {
				return a.die("unknown option %s", o.Arg)
			}
			victim = o.Arg
		}
	}
	if victim == "" && word == "fence" {
		return a.die("no node name specified")
	}
	c, st := a.localCluster()
	if st != 0 {
		return st
	}
	if victim == "" {
		victim = c.Node
	}
	i := slices.IndexFunc(c.Nodes, func(n api.Node) bool { return n.Name == victim })
	if i < 0 {
		fmt.Fprintf(a.Err, "%s %s failed\n", word, clean(victim))
		return a.refuse("clusteradm node list", "node %q not found", clean(victim))
	}
	if word == "unfence" {
		return a.unfence(victim, verbose)
	}
	n := c.Nodes[i]
	if n.State == api.NodeFenced {
		if verbose {
			fmt.Fprintf(a.Err, "%s %s: the node has been %s since %s\n", word, clean(victim), n.State,
				n.Since.In(a.Zone).Format("2006-01-02 15:04:05"))
		}
		fmt.Fprintf(a.Err, "%s %s success\n", word, clean(victim))
		return 0
	}
	if c.member(n) {
		return a.fenceNow(n, verbose)
	}
	fmt.Fprintf(a.Err, "%s %s failed\n", word, clean(victim))
	if n.State == api.NodeLost {
		return a.refuse(advice.Run("fence_manual %s", victim), "fencing of %s is not complete and is waiting for %s",
			clean(victim), clean(waiting(c, victim)))
	}
	return a.refuse(advice.Run("node show %s", victim), "%s is %s; a node is fenced only after its lease has expired",
		clean(victim), n.State)
}

// fenceNow requests that a member be fenced and waits for confirmation. It fails if no automatic
// method can fence the node. The fence then stays pending until an operator confirms it.
func (a *App) fenceNow(n api.Node, verbose bool) int {
	fail := func(next, why string) int {
		fmt.Fprintf(a.Err, "fence %s failed\n", clean(n.Name))
		return a.refuse(next, "%s", why)
	}
	if _, err := call(a, api.RouteRunFence,
		api.FenceRun{Node: n.Name, Confirm: n.Name, Reason: "fence_node"}); err != nil {
		e := api.AsError(err)
		return fail(e.Next, e.Message)
	}
	why := "the cluster does not respond"
	// stuck counts the consecutive polls in which only manual confirmation was left. One poll is
	// not enough, because the leader may not have chosen a method yet.
	stuck := 0
	var fenced *api.FenceEvent
	ctx, cancel := context.WithTimeout(a.ctx, fenceNodeLimit)
	defer cancel()
	_, err := poll.Until(ctx, poll.Loop{Interval: a.Poll}, func(context.Context) (cluster, error) {
		l, err := get(a, api.RouteListFenceHistory)
		for _, e := range l.Items {
			if e.Node == n.Name && e.Incarnation == n.Incarnation && e.Event == "fenced" {
				fenced = &e
				break
			}
		}
		if err != nil || fenced != nil {
			return cluster{}, err
		}
		return a.cluster()
	}, func(c cluster) (bool, error) {
		why = "fencing is not complete and is waiting for " + waiting(c, n.Name)
		// api.Fence has no field for this state. Every release names the command only when manual
		// confirmation is the last method left.
		if strings.Contains(why, advice.Run("fence_manual %s", n.Name)) {
			stuck++
		} else {
			stuck = 0
		}
		return fenced != nil || stuck == 15, nil
	})
	if err != nil && poll.AsExpired(err) == nil {
		return fail(api.AsError(err).Next, clean(api.AsError(err).Message))
	}
	if fenced == nil {
		return fail(advice.Run("fence_manual %s", n.Name), clean(why))
	}
	if verbose {
		fmt.Fprintf(a.Err, "fence %s: %s: %s\n", clean(n.Name), clean(fenced.Method), clean(fenced.Evidence))
	}
	fmt.Fprintf(a.Err, "fence %s success\n", clean(n.Name))
	return 0
}

func waiting(c cluster, node string) string {
	for _, f := range c.Fences {
		if f.Node == node && f.Waiting != "" {
			return f.Waiting
		}
	}
	return "manual confirmation"
}

const groupToolUsage = `Usage:

group_tool [options] [compat|ls|dump]

Options:
  -h               Print this help, then exit
  -V               Print program version information, then exit

compat             Show compatibility mode that groupd is running

ls                 Show group state
   -g <num>        Output format: 0 for fence_tool's (default), 1 for groupd's
   -n              Show all node information (with -g0)
   -v              Same as -n

dump [fence]       Show the fencing history (fence_tool dump)
`

// groupTool implements group_tool(8).
func (a *App) groupTool(args []string) int {
	opts, err := a.parseOptions("g:hVvn", args)
	if err != nil {
		return a.usage(err)
	}
	op, all, old, what := "ls", false, false, ""
	for i, o := range opts {
		switch o.Short {
		case 'g':
			old = o.Arg == "1"
		case 'n', 'v':
			all = true
		case 'h':
			fmt.Fprint(a.Out, groupToolUsage)
			return 0
		case 'V':
			fmt.Fprintf(a.Out, "group_tool %s (Blockhouse)\n", version.String())
			return 0
		case 0:
			if slices.Contains([]string{"dump", "ls", "list", "compat"}, o.Arg) {
				if op = o.Arg; op == "list" {
					op = "ls"
				}
				for _, r := range opts[i+1:] {
					if r.Short == 0 {
						what = r.Arg
						break
					}
				}
			}
		}
		if op != "ls" {
			break
		}
	}
	switch op {
	case "compat":
		if _, st := a.localCluster(); st != 0 {
			return st
		}
		fmt.Fprintln(a.Out, "groupd compatibility mode 0")
		return 0
	case "dump":
		if what != "" && !strings.HasPrefix(what, "fence") {
			return a.refuse("clusteradm events", "cannot dump %q: only the fence log is available", clean(what))
		}
		return a.fenceDump()
	}
	if old {
		return a.groupOld()
	}
	return a.groupList(all)
}

// groupList prints the output of fence_tool ls. The original group_tool runs that command, and also
// dlm_tool ls if there is a lock manager.
func (a *App) groupList(all bool) int { return a.fenceList(all) }

// groupOld prints the groupd_list table of version 2 of the cluster suite.
func (a *App) groupOld() int {
	c, st := a.localCluster()
	if st != 0 {
		return st
	}
	var ids []string
	for _, n := range c.Nodes {
		if c.member(n) {
			ids = append(ids, fmt.Sprint(n.Index))
		}
	}
	state := "none"
	if len(c.Fences) > 0 {
		state = "FAIL_STOP_WAIT"
	}
	const name = "default"
	fmt.Fprintf(a.Out, "%-16s %-5s %-*s %-8s %-12s\n", "type", "level", len(name)+1, "name", "id", "state")
	fmt.Fprintf(a.Out, "%-16s %-5d %-*s %08x %-12s\n[%s]\n", "fence", 0, len(name)+1, name, 0x10001, state,
		strings.Join(ids, " "))
	return 0
}
