package verbs

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/user"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/manual"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

// The messages that fence_ack_manual prints after manual.Warning and manual.Prompt. Operators and
// scripts rely on them.
const (
	ackAborted = "Aborted."
	ackDone    = "Done"
)

// ack is an operator's manual confirmation that a node was reset.
type ack struct {
	node   string // name
	addr   string // -s of old releases, which selects the node by address
	reset  string // --yes-i-reset-it
	reason string
	// script is set for the compatibility command. Like the original script, it reads the
	// confirmation from stdin even if stdin is not a terminal.
	script bool
	prefix string // error prefix, such as "fence_manual: "
}

func (a *app) fenceManualCmd() *cobra.Command {
	c := a.ackCmd("fence_manual")
	c.Aliases = []string{"fence_ack_manual"}
	return c
}

// ackCmd builds the commands fence ack, fence_manual and fence_ack_manual.
func (a *app) ackCmd(name string) *cobra.Command {
	var k ack
	c := a.verb(name+" [NODE]", "Confirm manually that you have reset a lost node", nil)
	c.Long = `Confirm that you have reset a lost node or turned off its power. The cluster
waits for this confirmation if no fence device could confirm that the node is
down.

Run this command only after you have verified that the node is down. Confirming
a node that is still running will corrupt shared filesystems.

On a terminal, the command shows a warning and requires you to type
"absolutely". A script must name the node twice: fence_manual NODE
--yes-i-reset-it NODE. Your user name and --reason are recorded permanently in
"clusteradm fence history".`
	c.RunE = func(c *cobra.Command, args []string) error {
		k.prefix = commandName(c) + ": "
		if err := k.setNode(args); err != nil {
			return err
		}
		return a.runAck(c.Context(), k)
	}
	f := c.Flags()
	f.StringVarP(&k.node, "node", "n", "", "node to confirm, as in fence_ack_manual -n NODE")
	f.StringVar(&k.reset, "yes-i-reset-it", "", "confirm without a prompt; the value must be the node's name")
	f.StringVar(&k.reason, "reason", "", "describe how you reset the node, for the fence history")
	c.ValidArgsFunction = complete(a, api.RouteListFences, func(f api.Fence) string { return f.Node })
	return c
}

func (k *ack) setNode(args []string) error {
	switch {
	case len(args) == 1 && k.node == "" && k.addr == "":
		k.node = args[0]
	case len(args) == 1:
		return usagef("clusteradm fence list", "%sthe node is given twice", k.prefix)
	case k.node == "" && k.addr == "":
		return usagef("clusteradm fence list", "%smissing NODE", k.prefix)
	}
	return nil
}

// runAck finds the open fence, prompts for confirmation, and commits the confirmation. The prompt
// has no deadline, because the operator may need to walk to the machine.
func (a *app) runAck(ctx context.Context, k ack) error {
	f, err := a.openFence(ctx, &k)
	if err != nil {
		return err
	}
	confirm, err := a.askAck(ctx, k, f)
	if err != nil {
		return err
	}
	cctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	d, err := call(cctx, a, api.RouteConfirmFence,
		api.FenceAck{Node: k.node, Epoch: f.Epoch, Operator: operator(a.Env), Reason: k.reason, Confirm: confirm})
	if err != nil {
		return err
	}
	if a.format == "json" || a.format == "yaml" {
		d.APIVersion = api.Version
		return a.writeDoc(a.Out, d)
	}
	fmt.Fprintln(a.Out, ackDone)
	return nil
}

// openFence returns the open fence of the node that k names, and fills in k.node.
func (a *app) openFence(ctx context.Context, k *ack) (api.Fence, error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	l, err := get(ctx, a, api.RouteListFences)
	if err != nil {
		return api.Fence{}, err
	}
	var nodes []api.Node
	if k.addr != "" {
		nl, err := get(ctx, a, api.RouteListNodes)
		if err != nil {
			return api.Fence{}, err
		}
		nodes = nl.Items
		if k.node = nodeByAddress(nodes, k.addr); k.node == "" {
			return api.Fence{}, api.Errorf(api.CodeRefused, "clusteradm node list -o wide",
				"%sno node has the address %s", k.prefix, k.addr)
		}
	}
	for _, f := range l.Items {
		if f.Node == k.node {
			return f, nil
		}
	}
	if f, ok := a.fencedNode(ctx, k.node); ok {
		return f, nil
	}
	if l.Stale {
		return api.Fence{}, api.Errorf(api.CodeNoQuorum, "clusteradm status",
			"%sthere is no quorum, so no node can be fenced and a manual confirmation has no effect yet", k.prefix)
	}
	return api.Fence{}, a.noFence(ctx, k, l.Items)
}

// fencedNode returns a Fence for a node that is already fenced. Such a node has lost access to the
// storage but may not be known to be dead, in which case a manual confirmation still has an effect.
// clusterd decides that.
func (a *app) fencedNode(ctx context.Context, node string) (api.Fence, bool) {
	nl, err := get(ctx, a, api.RouteListNodes)
	if err != nil {
		return api.Fence{}, false
	}
	for _, n := range nl.Items {
		if n.Name == node && n.State == api.NodeFenced {
			return api.Fence{Node: node, Incarnation: n.Incarnation, Since: n.Since, Reason: n.Reason}, true
		}
	}
	return api.Fence{}, false
}

// noFence returns an error that explains why there is nothing to confirm and what to run instead.
func (a *app) noFence(ctx context.Context, k *ack, open []api.Fence) error {
	why, next := "", "clusteradm status"
	if nl, err := get(ctx, a, api.RouteListNodes); err == nil {
		why, next = "; the node does not exist", "clusteradm node list"
		for _, n := range nl.Items {
			if n.Name == k.node {
				why, next = fmt.Sprintf("; the node is %s", n.State), "clusteradm fence history"
			}
		}
	}
	if len(open) > 0 {
		var s []string
		for _, f := range open {
			s = append(s, f.Node)
		}
		why += "; open fences: " + strings.Join(s, ", ")
		next = "clusteradm fence list"
	}
	return api.Errorf(api.CodeRefused, next, "%sno open fence for %s%s: there is nothing to confirm", k.prefix, k.node, why)
}

// askAck obtains the operator's confirmation and returns the value for FenceAck.Confirm.
func (a *app) askAck(ctx context.Context, k ack, f api.Fence) (string, error) {
	if k.reset != "" {
		if k.reset != k.node {
			return "", api.Errorf(api.CodeRefused,
				advice.Run("fence_manual %s --yes-i-reset-it %s", k.node, k.node),
				"%s--yes-i-reset-it %s does not match the node %s", k.prefix, k.reset, k.node)
		}
		return k.node, nil
	}
	if !k.script && !isTerminal(a.In) {
		return "", api.Errorf(api.CodeRefused, advice.Run("fence_manual %s --yes-i-reset-it %s", k.node, k.node),
			"%scannot confirm that %s was reset, because standard input is not a terminal", k.prefix, k.node)
	}
	if !k.script {
		fmt.Fprintf(a.Err, "node %s has been out of the cluster since %s: %s\n\n", clean(f.Node), when(f.Since),
			clean(dash(f.Reason)))
	}
	out := a.Out
	if a.format == "json" || a.format == "yaml" {
		out = a.Err // stdout must contain only the document
	}
	fmt.Fprint(out, manual.Warning(k.node))
	// Like the shell's read -p, print the prompt on stderr, and only for a terminal.
	tty := isTerminal(a.In)
	if tty {
		fmt.Fprint(a.Err, manual.Prompt)
	}
	word, err := readLine(ctx, a.In)
	if tty && err != nil && word == "" {
		fmt.Fprintln(a.Err)
	}
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	if !manual.Accepted(word) {
		fmt.Fprintln(out, ackAborted)
		return "", exitStatus(1)
	}
	return manual.Word, nil
}

// nodeByAddress finds the node that listens on the given address.
func nodeByAddress(nodes []api.Node, addr string) string {
	want := net.ParseIP(addr)
	for _, n := range nodes {
		for _, s := range []string{n.API, n.Raft, n.Gossip} {
			host, _, err := net.SplitHostPort(s)
			if err == nil && (host == addr || want != nil && want.Equal(net.ParseIP(host))) {
				return n.Name
			}
		}
	}
	return ""
}

// operator returns user@host for the person who runs the command. Under sudo, the user is the one
// who invoked sudo.
func operator(env func(string) string) string {
	name := ""
	if os.Geteuid() == 0 {
		name = env("SUDO_USER")
	}
	if name == "" {
		if u, err := user.Current(); err == nil {
			name = u.Username
		} else {
			name = fmt.Sprintf("uid%d", os.Getuid())
		}
	}
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	return name + "@" + host
}

// FenceAckMain implements the compatibility commands fence_ack_manual and fence_manual. It accepts
// the flags of the original script. It reads the confirmation from stdin even without a terminal,
// because old scripts pipe it in.
func FenceAckMain(ctx context.Context, argv0 string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return runFenceAckMain(ctx, argv0, args, IO{In: stdin, Out: stdout, Err: stderr})
}

func runFenceAckMain(ctx context.Context, argv0 string, args []string, o IO) int {
	a := newApp(argv0, o)
	defer a.close()
	k := ack{script: true}
	var override bool
	c := a.verb(argv0+" [NODE]", "Confirm manually that you have reset a lost node", nil)
	c.SilenceErrors, c.SilenceUsage = true, true
	c.Use = argv0 + " [-O] [-n NODE | -s IP | NODE]"
	c.Args = argsOf("x [NODE]")
	c.Version = version.String()
	c.SetIn(a.In)
	c.SetOut(a.Out)
	c.SetErr(a.Err)
	c.SetArgs(args)
	c.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return usagef(argv0+" -h", "%v", err) })
	c.CompletionOptions.DisableDefaultCmd = true
	f := c.Flags()
	f.StringVarP(&k.node, "node", "n", "", "node to confirm")
	f.StringVarP(&k.addr, "address", "s", "", "select the node by its IP address (RHEL 3)")
	f.BoolVarP(&override, "override", "O", false, "ignored; accepted for compatibility")
	f.StringVar(&k.reset, "yes-i-reset-it", "", "confirm without a prompt; the value must be the node's name")
	f.StringVar(&k.reason, "reason", "", "describe how you reset the node, for the fence history")
	f.BoolP("version", "V", false, "print the version")
	def := a.Env(EnvSocket)
	if def == "" {
		def = DefaultSocket
	}
	f.StringVar(&a.socket, "socket", def, "connect to clusterd through this Unix socket")
	f.DurationVar(&a.timeout, "timeout", defaultTimeout, "time limit for each request")
	a.useSharedParsers(f)
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := k.setNode(args); err != nil {
			return err
		}
		return a.runAck(c.Context(), k)
	}
	st := a.finish(ctx, c.ExecuteContext(ctx), args)
	if st == api.CodeUsage.Exit() {
		return 1 // like the original script
	}
	return st
}
