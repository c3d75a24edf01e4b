package verbs

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func (a *app) statusCmd() *cobra.Command {
	var (
		watch, check bool
		interval     time.Duration
	)
	c := a.verb("status", "Show the health of the cluster, its problems and how to fix them", nil)
	c.Long = `Show the state of the whole cluster. Each problem is listed with its cause and
the action that fixes it. The code in brackets identifies the problem in the
troubleshooting page of the manual. The status of a healthy cluster is shortened
to one screen, unless you pass -o wide.

With --check, the exit status is 0 if the cluster is healthy, 1 if something
needs attention, and 5 if there is no quorum.`
	c.RunE = func(c *cobra.Command, _ []string) error {
		if a.format == "name" {
			return usagef("", "status: -o name is not supported by this command")
		}
		if interval < 100*time.Millisecond {
			return usagef("", "status: invalid --interval %s: must be at least 100ms", interval)
		}
		if watch {
			return a.watchStatus(c.Context(), interval)
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		st, err := get(ctx, a, api.RouteGetStatus)
		if err != nil {
			return err
		}
		if err := a.printStatus(ctx, a.Out, st); err != nil {
			return err
		}
		if check {
			return healthExit(st.Health)
		}
		return nil
	}
	c.Flags().BoolVarP(&watch, "watch", "w", false, "refresh until interrupted")
	c.Flags().DurationVar(&interval, "interval", time.Second, "time between refreshes with --watch")
	c.Flags().BoolVar(&check, "check", false, "report the cluster's health in the exit status")
	return c
}

func healthExit(h api.Health) error {
	switch h {
	case api.HealthOK:
		return nil
	case api.HealthNoQuorum:
		return exitStatus(api.CodeNoQuorum.Exit())
	}
	return exitStatus(1)
}

// watchStatus refreshes the status until ctx is done. On a terminal, each screen replaces the
// previous one. With -o json, it writes one compact document per line.
func (a *app) watchStatus(ctx context.Context, every time.Duration) error {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for first := true; ; first = false {
		rctx, cancel := context.WithTimeout(ctx, a.timeout)
		st, err := get(rctx, a, api.RouteGetStatus)
		cancel()
		if ctx.Err() != nil {
			// C is the normal way to exit
			return nil
		}
		switch {
		case err != nil && first:
			return err
		case a.format == "json" && err == nil:
			st.APIVersion = api.Version
			if err := json.NewEncoder(a.Out).Encode(st); err != nil {
				return err
			}
		default:
			if err := a.screen(ctx, st, err); err != nil {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

func (a *app) screen(ctx context.Context, st api.Status, failed error) error {
	var b bytes.Buffer
	tty := isTerminal(a.Out)
	if tty {
		b.WriteString("\x1b[H\x1b[2J")
	} else if a.format == "yaml" {
		b.WriteString("---\n")
	}
	if failed != nil {
		// The daemon may only be restarting. Show the error, so that an old state is not mistaken
		// for the current one.
		fmt.Fprintf(&b, "%s: %s\n", a.Now().UTC().Format("15:04:05Z"), clean(api.AsError(failed).Message))
	} else if err := a.printStatus(ctx, &b, st); err != nil {
		return err
	}
	if !tty {
		b.WriteString("\n")
	}
	_, err := a.Out.Write(b.Bytes())
	return err
}

func (a *app) printStatus(ctx context.Context, w io.Writer, st api.Status) error {
	if a.format == "json" || a.format == "yaml" {
		st.APIVersion = api.Version
		return a.writeDoc(w, st)
	}
	a.statusText(w, st, a.consoleHint(ctx, st))
	return nil
}

// statusText prints the status in the style of zpool status: each problem with its cause and
// remedy, followed by the components. The argument console is the result of consoleHint.
func (a *app) statusText(w io.Writer, st api.Status, console string) {
	oneScreen := st.Health == api.HealthOK && len(st.Problems) == 0 && a.format != "wide"
	var head, tail bytes.Buffer
	a.statusHead(&head, st, console, oneScreen)
	a.statusTail(&tail, st)
	fmt.Fprint(w, &head)
	sections := a.statusSections(st)
	if oneScreen {
		// However much advice there is, a small cluster keeps the table of its nodes.
		const leastLines = 9
		writeSectionsWithin(w, sections, max(leastLines, screenLines-lineCount(&head)-lineCount(&tail)))
	} else {
		writeSections(w, sections, len(sections))
	}
	fmt.Fprint(w, &tail)
}

// statusHead prints the state of the cluster, its problems and the advice. With narrow, it breaks long lines.
func (a *app) statusHead(w io.Writer, st api.Status, console string, narrow bool) {
	c := a.colors(a.Out)
	line := func(label, text string) {
		if narrow {
			text = breakClauses(text, screenColumns-len("cluster: "))
		}
		for i, l := range strings.Split(text, "\n") {
			if i > 0 {
				label = ""
			} else if label != "" {
				label += ":"
			}
			fmt.Fprintf(w, "%8s %s\n", label, l)
		}
	}
	line("cluster", clean(dash(st.Cluster)))
	line("state", c.paint(toneOf(string(st.Health)), clean(string(st.Health))))
	switch {
	case st.Health != api.HealthUninit:
		line("quorum", a.quorumLine(st))
	case len(st.Problems) == 0:
		line("status", "this host is not a member of a cluster")
		line("action", "create a cluster:  clusteradm init NAME\n"+
			"or join one:       clusteradm join HOST:PORT   (for a token, run clusteradm token create on a member)")
	}
	if console != "" {
		line("console", console)
	}
	if st.Stale {
		line("note", staleNote("node "+clean(st.Node), st.Index))
	}
	narrow = false // a problem keeps its code on its line, and a command must stay whole
	if f := st.Format; f.Possible > f.InForce && !st.Stale {
		line("upgrade", fmt.Sprintf("all nodes support cluster format %d, but format %d is still active; "+
			"to switch, run: clusteradm upgrade run", f.Possible, f.InForce))
	}
	if old := oldWorkers(st.Nodes); len(old) > 0 {
		line("upgrade", "these workers still run the old version or configuration: "+clean(strings.Join(old, "; "))+
			"\n  clusteradm upgrade restart-workers")
	}
	for _, p := range mergeProblems(st.Problems) {
		fmt.Fprintln(w)
		line("status", c.paint(toneOf(string(p.Severity)), clean(p.What))+codeSuffix(p))
		if p.Cause != "" {
			line("cause", clean(p.Cause))
		}
		if p.Action != "" || p.Command != "" {
			line("action", actionText(p))
		}
	}
	for _, p := range st.Advice {
		fmt.Fprintln(w)
		line("advice", clean(p.What)+codeSuffix(p))
		line("action", actionText(p))
	}
	if len(st.Acknowledged) > 0 {
		fmt.Fprintln(w)
		line("acked", strings.Join(acknowledgedLines(st.Acknowledged), "\n"))
	}
}

// actionText returns the remedy of a problem, with its command on a line of its own.
func actionText(p api.Problem) string {
	label := either(advice.IsLastResort(p.Command), "\nas a last resort:", "")
	return strings.Trim(clean(p.Action)+label+"\n  "+clean(p.Command), "\n ")
}

// statusTail prints the notes about nodes, the open fences and the number of any problems.
func (a *app) statusTail(w io.Writer, st api.Status) {
	note := func(what string, nodes []string, remedy string) {
		if len(nodes) == 0 {
			return
		}
		names := clean(either(a.format == "wide", strings.Join(nodes, ", "), listNames(nodes)))
		text := fmt.Sprintf("  nodes that %s: %s (%s)", what, names, remedy)
		if len(text) > screenColumns {
			text = fmt.Sprintf("  nodes that %s (%s):\n    %s", what, remedy, names)
		}
		fmt.Fprintf(w, "\n%s\n", text)
	}
	if a.format == "wide" { // this is the default, and not a fault
		note("log in to targets without CHAP", nodesWithoutCHAP(st.Nodes), "to enable it: clusteradm node chap on --all")
	}
	note("run services without cgroups", nodesWithoutCgroups(st.Nodes), "set Delegate=yes in clusterd.service")
	if len(st.Fences) > 0 {
		fmt.Fprintln(w)
		t := &table{colors: a.colors(a.Out)}
		t.head("OPEN FENCE", false, false)
		t.head("SINCE", true, false)
		t.head("WAITING FOR", false, false)
		for _, f := range st.Fences {
			t.row(f.Node, a.ago(f.Since), dash(f.Waiting))
		}
		t.write(w, "  ")
	}
	if len(st.AllProblems()) == 0 {
		return
	}
	problems := mergeProblems(st.Problems)
	count := problemCount(problems)
	if n := len(st.AllProblems()) - len(st.Problems); n > 0 {
		count = fmt.Sprintf("%s, apart from %d acknowledged %s", count, n, plural(n, "problem"))
	}
	fmt.Fprintf(w, "\nerrors: %s\n", count)
}

// nodesWithoutCHAP returns the nodes whose initiators do not need their own CHAP secret. Only the
// initiator name and fencing keep out a client that uses such a name, or an old kernel of the node.
func nodesWithoutCHAP(nodes []api.Node) (out []string) {
	for _, n := range nodes {
		if n.Initiator != "" && !n.CHAP && n.State != api.NodeLeft {
			out = append(out, n.Name)
		}
	}
	return out
}

// nodesWithoutCgroups returns the nodes that cannot stop a service after its supervisor was killed,
// because their worker has no cgroups. Such a node is fenced instead.
func nodesWithoutCgroups(nodes []api.Node) (out []string) {
	for _, n := range nodes {
		if w, runs := n.Workers["services"]; runs && w.PID != 0 && !w.Cgroups {
			out = append(out, n.Name)
		}
	}
	return out
}

func (a *app) quorumLine(st api.Status) string {
	q := st.Quorum
	if q.Needed == 0 {
		return "none, because this node does not take part in Raft yet"
	}
	s := fmt.Sprintf("%d of %d votes, %d needed", len(q.Online), len(q.Voters), q.Needed)
	if !q.Quorate {
		s += ": no quorum, so the cluster cannot make changes"
		if st.Stale && len(q.Voters) > 1 {
			s += "; without a leader, a node counts only its own vote"
		}
		return s
	}
	switch {
	case len(q.Online) < q.Needed:
		s += "; voters that are not online, lag or have a full disk are not counted"
	case q.Survives == 0:
		s += "; losing one more voter stops the cluster"
	case q.Survives > 0:
		s += fmt.Sprintf("; survives the loss of %d more", q.Survives)
	}
	if q.Arbiter != nil {
		s += "; arbiter " + clean(q.Arbiter.Address) + " " + q.Arbiter.State
	}
	return s + fmt.Sprintf("; leader %s, epoch %d", dash(clean(q.Leader)), st.Epoch)
}

func (a *app) statusNodes(nodes []api.Node) *table {
	v := a.nodeView()
	if a.format != "wide" {
		v.cols = slices.DeleteFunc(v.cols, func(c col[api.Node]) bool { return c.wide || c.head == "SINCE" })
	}
	return tableOf(a, nodes, v)
}

// statusLUNs returns the LUNs in the status, which may instead be listed under the targets.
func statusLUNs(st api.Status) []api.LUN {
	if len(st.LUNs) > 0 {
		return st.LUNs
	}
	var l []api.LUN
	for _, t := range st.Targets {
		l = append(l, t.LUNs...)
	}
	return l
}

func problemCount(ps []api.Problem) string {
	if len(ps) == 0 {
		return "none"
	}
	n := map[api.Health]int{}
	for _, p := range ps {
		n[p.Severity]++
	}
	var parts []string
	for _, h := range []api.Health{api.HealthNoQuorum, api.HealthFaulted, api.HealthDegraded, api.HealthUninit} {
		if n[h] > 0 {
			parts = append(parts, strconv.Itoa(n[h])+" "+string(h))
		}
	}
	s := fmt.Sprintf("%d known %s", len(ps), plural(len(ps), "problem"))
	if len(parts) > 0 {
		s += " (" + strings.Join(parts, ", ") + ")"
	}
	return s
}
