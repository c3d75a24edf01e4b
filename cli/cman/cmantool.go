package cman

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/getopt"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

// cmanVersion is the protocol version that the last cman release reported. Scripts compare it.
const cmanVersion = "6.2.0"

const cmanUsage = `Usage:

cman_tool <join|leave|kill|expected|votes|version|wait|status|nodes|services|debug> [options]

  status             Show the cluster as this node sees it
  nodes              Show the nodes
    -a                 Also show node address(es)
    -n <nodename>      Only show information for specific node
    -F <format>        Columns: id,name,type,addr,votes,exp,state
  services           Show the fence domain and the lockspaces
  version            Show the version
    -r [version]       Import this host's cluster.conf (clusteradm config import)
  wait               Wait until the node is a member of a cluster
    -q                 Wait until the cluster is quorate
    -t <seconds>       Maximum time to wait
  leave [remove] [force]
    -w                 Wait until this node has left
    -t <seconds>       Maximum time to wait
  expected -e <votes>  Set the number of voting nodes: 1, 3 or 5
  kill
    -n <nodename>      Fence a member; may be repeated
  join, votes, debug
                     Not supported; prints the clusteradm command to use instead

  -h                 Print this help, then exit
  -V                 Print program version information, then exit
`

// cmanArgs is a parsed cman_tool command line.
type cmanArgs struct {
	op            string
	nodes         []string
	format        string
	addresses     bool
	quorate, wait bool
	timeout       time.Duration
	votes         int
	expected      int
	reload        bool
	newest        int // minimum config version given with -r; 0 means any
	force         bool
}

var cmanOps = []string{"join", "leave", "expected", "votes", "kill", "version", "wait", "status", "nodes", "services", "debug"}

// cmanTool implements cman_tool(8).
func (a *App) cmanTool(args []string) int {
	opts, err := a.parseOptions("m:n:v:e:2p:c:i:N:t:o:k:F:C:VAPwfqazhXD::Sd::r::", args)
	if err != nil {
		return a.usage(err)
	}
	c := cmanArgs{votes: -1, expected: -1}
	help := false
	number := func(o getopt.Item) (int, bool) {
		n, err := strconv.Atoi(o.Arg)
		switch {
		case err != nil:
			a.die("argument to %c (%s) is not an integer", o.Short, o.Arg)
		case n < 0:
			a.die("argument to %c cannot be negative", o.Short)
		}
		return n, err == nil && n >= 0
	}
	for _, o := range opts {
		ok := true
		switch o.Short {
		case 'h':
			help = true
		case 'V':
			fmt.Fprintf(a.Out, "cman_tool %s (Blockhouse)\n", version.String())
			return 0
		case 'n':
			c.nodes = append(c.nodes, o.Arg)
		case 'F':
			c.format = o.Arg
		case 'a':
			c.addresses = true
		case 'q':
			c.quorate = true
		case 'w':
			c.wait = true
		case 't':
			var n int
			n, ok = number(o)
			c.timeout = time.Duration(n) * time.Second
		case 'v':
			c.votes, ok = number(o)
		case 'e':
			c.expected, ok = number(o)
		case 'p', 'N':
			_, ok = number(o)
		case 'r':
			c.reload = true
			if o.Arg != "" {
				c.newest, ok = number(o)
			}
		case 0:
			switch {
			case slices.Contains(cmanOps, o.Arg):
				if c.op != "" {
					return a.die("can't specify two operations")
				}
				c.op = o.Arg
			case o.Arg == "force":
				c.force = true
			case o.Arg == "remove":
			default:
				return a.die("unknown option %s", o.Arg)
			}
		}
		if !ok {
			return 1
		}
	}
	if help {
		fmt.Fprint(a.Out, cmanUsage)
		return 0
	}
	switch c.op {
	case "":
		return a.die("no operation specified")
	case "status":
		return a.cmanStatus()
	case "nodes":
		return a.cmanNodes(c)
	case "services":
		return a.groupList(false)
	case "version":
		return a.cmanVersion(c)
	case "wait":
		return a.cmanWait(c)
	case "leave":
		return a.cmanLeave(c)
	case "join":
		return a.cmanJoin(c)
	case "kill":
		return a.cmanKill(c)
	case "expected":
		return a.cmanExpected(c)
	}
	return a.cmanRefused(c)
}

// clusterID returns the 16-bit ID that cman derives from a cluster name.
func clusterID(name string) int {
	v := 0
	for _, b := range []byte(name) {
		v = v<<1 + int(b)
	}
	return v & 0xffff
}

// localCluster returns the status of this node's cluster. On failure it prints an error and returns
// a nonzero exit status.
func (a *App) localCluster() (cluster, int) {
	c, err := a.cluster()
	if err != nil {
		return c, a.requestFailed(err)
	}
	if c.Health == api.HealthUninit {
		return c, a.refuse("clusteradm join HOST:PORT", "Error getting cluster info: Node is not yet a cluster member")
	}
	return c, 0
}

// cmanStatus prints the same lines as show_status in cman_tool, in the same order.
func (a *App) cmanStatus() int {
	c, st := a.localCluster()
	if st != 0 {
		return st
	}
	self := c.self()
	state := "Cluster-Member"
	switch self.State {
	case api.NodeJoining:
		state = "Joining"
	case api.NodeLeaving:
		state = "Leaving"
	case api.NodeLost, api.NodeFenced, api.NodeLeft:
		state = "Not-in-Cluster"
	}
	members, total := 0, 0
	for _, n := range c.Nodes {
		if c.member(n) {
			members++
			total += c.votes(n)
		}
	}
	blocked := " "
	if !c.Quorum.Quorate {
		blocked = "Activity blocked"
	}
	up := 0
	for _, w := range self.Workers {
		if w.State != "down" {
			up++
		}
	}
	p := func(format string, v ...any) { fmt.Fprintf(a.Out, format+"\n", v...) }
	p("Version: %s", cmanVersion)
	p("Config Version: %d", c.Index)
	p("Cluster Name: %s", clean(c.Cluster))
	p("Cluster Id: %d", clusterID(c.Cluster))
	p("Cluster Member: Yes")
	p("Cluster Generation: %d", c.View)
	p("Membership state: %s", state)
	p("Nodes: %d", members)
	p("Expected votes: %d", len(c.Quorum.Voters))
	p("Total votes: %d", total)
	p("Node votes: %d", c.votes(self))
	// Two voters with an arbiter, either of which can continue alone, correspond to two_node="1".
	needed, flags := c.Quorum.Needed, ""
	if a := c.Quorum.Arbiter; a != nil && (a.State == api.ArbiterReady || a.State == api.ArbiterAlone) {
		needed, flags = 1, "2node "
	}
	p("Quorum: %d %s", needed, blocked)
	// cman counts its clients. The equivalent here is the control process and its workers.
	p("Active subsystems: %d", 1+up)
	p("Flags: %s", flags)
	p("Ports Bound: 0  ")
	p("Node name: %s", clean(c.Node))
	p("Node ID: %d", self.Index)
	p("Multicast addresses: ") // empty, because multicast is not used
	p("Node addresses: %s", spaced(hosts(self)))
	return 0
}

// spaced formats a list with a space after each item, as cman_tool's print_address does.
func spaced(l []string) string {
	var b strings.Builder
	for _, s := range l {
		b.WriteString(clean(s) + " ")
	}
	return b.String()
}

// cmanNodes prints the same table as show_nodes in cman_tool.
func (a *App) cmanNodes(o cmanArgs) int {
	c, st := a.localCluster()
	if st != 0 {
		return st
	}
	if o.format == "" {
		fmt.Fprintln(a.Out, "Node  Sts   Inc   Joined               Name")
	}
	for _, n := range c.Nodes {
		if len(o.nodes) > 0 && !slices.Contains(o.nodes, n.Name) {
			continue
		}
		sts, joined := 'X', strings.Repeat(" ", 19)
		if c.member(n) {
			sts = 'M'
			if !n.Since.IsZero() {
				joined = n.Since.In(a.Zone).Format("2006-01-02 15:04:05")
			}
		}
		if o.format == "" {
			fmt.Fprintf(a.Out, "%4d   %c  %5d   %s  %s\n", n.Index, sts, n.Incarnation, joined, clean(n.Name))
			if h := hosts(n); o.addresses && len(h) > 0 {
				fmt.Fprintf(a.Out, "       Addresses: %s\n", spaced(h))
			}
			continue
		}
		var b strings.Builder
		for _, f := range strings.Split(o.format, ",") {
			switch f {
			case "id":
				fmt.Fprintf(&b, "%d ", n.Index)
			case "name":
				b.WriteString(clean(n.Name) + " ")
			case "type":
				b.WriteString(string(sts) + " ")
			case "addr":
				b.WriteString(strings.Join(hosts(n), ",") + " ")
			case "votes":
				fmt.Fprintf(&b, "%d ", c.votes(n))
			case "exp":
				fmt.Fprintf(&b, "%d ", len(c.Quorum.Voters))
			case "state":
				b.WriteString(nodeState(n.State) + " ")
			}
		}
		fmt.Fprintln(a.Out, b.String())
	}
	return 0
}

func nodeState(s api.NodeState) string {
	switch s {
	case api.NodeOnline, api.NodeSuspect:
		return "Member"
	case api.NodeJoining:
		return "Joining"
	case api.NodeLeaving:
		return "Leaving"
	case api.NodeLost, api.NodeFenced, api.NodeLeft:
		return "Dead"
	}
	return "Unknown"
}

func (a *App) cmanVersion(o cmanArgs) int {
	if o.reload {
		return a.cmanReload(o)
	}
	c, st := a.localCluster()
	if st == 0 {
		fmt.Fprintf(a.Out, "%s config %d\n", cmanVersion, c.Index)
	}
	return st
}

// cmanTimedOut reports a timeout as cman_tool does on SIGALRM.
func (a *App) cmanTimedOut() int {
	fmt.Fprintln(a.Err, "Timed-out waiting for cluster")
	return 2
}

// waitUntil polls the cluster status until done returns true, and then returns 0. It returns 2 on
// timeout and 130 if the user interrupts it. A zero timeout waits indefinitely.
func (a *App) waitUntil(timeout time.Duration, done func(c cluster, err error) bool) int {
	ctx, cancel := a.ctx, context.CancelFunc(func() {})
	if timeout > 0 {
		ctx, cancel = context.WithTimeout(a.ctx, timeout)
	}
	defer cancel()
	outer := a.ctx
	a.ctx = ctx
	defer func() { a.ctx = outer }()
	// An error is a result here, because a node that has left the cluster does not respond.
	_, err := poll.Until(ctx, poll.Loop{Interval: a.Poll}, func(context.Context) (bool, error) {
		c, err := a.cluster()
		return ctx.Err() == nil && done(c, err), nil
	}, func(reached bool) (bool, error) { return reached, nil })
	switch {
	case err == nil:
		return 0
	case outer.Err() != nil:
		return 130
	}
	return a.cmanTimedOut()
}

func isMember(c cluster, err error) bool {
	return err == nil && c.Health != api.HealthUninit && c.member(c.self())
}

func (a *App) cmanWait(o cmanArgs) int {
	if _, err := a.cluster(); err != nil && api.AsError(err).Code != api.CodeTimeout {
		return a.requestFailed(err) // like the original, wait for membership but not for the daemon
	}
	return a.waitUntil(o.timeout, func(c cluster, err error) bool {
		return isMember(c, err) && (!o.quorate || c.Quorum.Quorate)
	})
}

func (a *App) cmanLeave(o cmanArgs) int {
	if _, st := a.localCluster(); st != 0 {
		return st
	}
	ctx, cancel := a.ctx, context.CancelFunc(func() {})
	if o.wait && o.timeout > 0 {
		ctx, cancel = context.WithTimeout(ctx, o.timeout)
	}
	defer cancel()
	// Every leave behaves like "leave remove", because the node's vote is removed with it.
	if _, err := api.Call(ctx, a.client(), api.RouteLeave, api.Leave{Force: o.force}); err != nil {
		if ctx.Err() != nil && a.ctx.Err() == nil {
			return a.cmanTimedOut()
		}
		e := api.AsError(err)
		return a.refuse(e.Next, "Error leaving cluster: %s", e.Message)
	}
	if !o.wait {
		return 0
	}
	return a.waitUntil(o.timeout, func(c cluster, err error) bool { return err != nil || !isMember(c, nil) })
}

// cmanJoin never joins a cluster, because joining requires a token. If this node is already a
// member, it waits as the original does, for the sake of init scripts.
func (a *App) cmanJoin(o cmanArgs) int {
	c, err := a.cluster()
	if err != nil {
		return a.requestFailed(err)
	}
	if c.Health == api.HealthUninit {
		return a.refuse("clusteradm join HOST:PORT (to get a token, run clusteradm token create on a member)",
			"cannot join without a token")
	}
	if o.wait || o.quorate {
		return a.waitUntil(o.timeout, func(c cluster, err error) bool {
			return isMember(c, err) && (!o.quorate || c.Quorum.Quorate)
		})
	}
	return a.refuse("clusteradm status", "Node is already active")
}

// cmanReload supports the cman procedure "edit cluster.conf, raise its version, run cman_tool
// version -r". It imports this node's file into the cluster configuration, because the nodes do not
// read such a file themselves.
func (a *App) cmanReload(o cmanArgs) int {
	file := a.Conf
	if file == "" {
		file = DefaultClusterConf
	}
	b, err := readFile(file)
	if err != nil {
		return a.refuse("clusteradm config export",
			"Not reloading: %v. The cluster does not need a cluster.conf; "+
				"every clusteradm change takes effect on all nodes before the command returns", err)
	}
	c, _, err := clusterconf.Parse(file, b, clusterconf.Options{})
	if err != nil {
		return a.refuse("ccs_config_validate -f "+file, "Not reloading, configuration is not valid\n%v", err)
	}
	if c.Version < o.newest {
		return a.die("Not reloading: %s has config_version %d, but at least %d was requested", clean(file), c.Version, o.newest)
	}
	d, err := call(a, api.RouteImportClusterConf, api.ClusterConfImport{File: file, Text: string(b)})
	if err != nil {
		return a.requestFailed(err)
	}
	if !d.Refused {
		return 0
	}
	for _, n := range d.Notes {
		if n.Weight == string(clusterconf.Refused) {
			fmt.Fprintf(a.Err, "%s:%d: %s: %s\n", clean(file), n.Line, clean(n.What), clean(n.Text))
		}
	}
	return a.refuse(advice.Run("config import %s --dry-run", file), "Not reloading, configuration is not valid")
}

// cmanKill evicts members, which are then fenced like any failed node.
func (a *App) cmanKill(o cmanArgs) int {
	if len(o.nodes) == 0 {
		return a.die("No node name specified")
	}
	if _, st := a.localCluster(); st != 0 {
		return st
	}
	st := 0
	for _, name := range o.nodes {
		if _, err := call(a, api.RouteRunFence,
			api.FenceRun{Node: name, Confirm: name, Reason: "cman_tool kill"}); err != nil {
			e := api.AsError(err)
			st = a.refuse(e.Next, "Can't kill node %s : %s", clean(name), e.Message)
		}
	}
	return st
}

// cmanExpected sets the number of voters. Like the original, it refuses a number that would cause
// an incorrect quorum.
func (a *App) cmanExpected(o cmanArgs) int {
	c, st := a.localCluster()
	if st != 0 {
		return st
	}
	if o.expected < 0 {
		return a.die("number of expected votes (-e) not specified")
	}
	if o.expected == len(c.Quorum.Voters) {
		return 0
	}
	if _, err := call(a, api.RouteSetExpectedVotes, api.ExpectedVotes{Votes: o.expected}); err != nil {
		e := api.AsError(err)
		return a.refuse(e.Next, "can't set expected votes: %s", e.Message)
	}
	return 0
}

func (a *App) cmanRefused(o cmanArgs) int {
	c, st := a.localCluster()
	if st != 0 {
		return st
	}
	switch o.op {
	case "votes":
		if o.votes == c.votes(c.self()) && len(o.nodes) == 0 {
			return 0
		}
		return a.refuse("clusteradm quorum show", "can't set votes: every voter has one vote")
	}
	return a.refuse("clusteradm events", "%s is not supported: the daemon's log level is set in its configuration file", o.op)
}
