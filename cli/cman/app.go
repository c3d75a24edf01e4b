// Package cman implements the commands of cman, fenced, groupd and rgmanager under their original
// names: cman_tool, fence_tool, fence_node, group_tool, clustat, clusvcadm, ccs_tool,
// ccs_config_validate and ccs_config_dump. The commands query clusterd through package api. They
// match the output of the originals column for column, and their exit statuses, so that
// twenty-year-old scripts and runbooks keep working.
//
// Some settings that the originals changed are managed differently in Blockhouse (votes, expected
// votes, the fence domain). A request to change them is refused with a hint that names the
// equivalent command. Nothing is silently ignored.
package cman

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/term"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/getopt"
	"github.com/blockhouse-san/blockhouse/cli/verbs"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

// App holds the external dependencies of the commands.
type App struct {
	Out, Err io.Writer
	Env      func(string) string
	Now      func() time.Time
	Zone     *time.Location
	Columns  int           // terminal width; 0 if there is no terminal
	Poll     time.Duration // polling interval of commands that wait
	Conf     string        // local cluster.conf; empty means DefaultClusterConf

	name string
	ctx  context.Context
	cl   *api.Client
}

// CompatCommand is a command name under which the binary can be invoked through a link.
type CompatCommand struct {
	Name, Short string
	run         func(a *App, args []string) int
}

var commands []CompatCommand

func init() {
	commands = []CompatCommand{
		{"cman_tool", "Show and manage cluster membership (from cman)", (*App).cmanTool},
		{"fence_tool", "Show the fence domain and the fencing history (from fenced)", (*App).fenceTool},
		{"fence_node", "Fence or unfence a node (from fenced)", (*App).fenceNode},
		{"group_tool", "Show the state of the cluster's groups (from groupd)", (*App).groupTool},
		{"corosync-cmapctl", "Show the cluster and node names that fence_scsi queries (from corosync)", (*App).cmapctl},
		{"clustat", "Show the status of members and services (from rgmanager)", (*App).clustat},
		{"clusvcadm", "Enable, disable and relocate services (from rgmanager)", (*App).clusvcadm},
		{"rg_test", "Show the start order of the services in a cluster.conf (from rgmanager)", (*App).rgTest},
		{"ccs_config_validate", "Validate a cluster.conf", (*App).ccsConfigValidate},
		{"ccs_config_dump", "Print the cluster configuration as a cluster.conf", (*App).ccsConfigDump},
		{"ccs_tool", "List nodes and fence devices", (*App).ccsTool},
	}
}

// CompatCommands returns the commands that Main implements.
func CompatCommands() []CompatCommand { return slices.Clone(commands) }

// Main runs the command that argv0 names and returns its exit status.
func Main(argv0 string, args []string, _ io.Reader, stdout, stderr io.Writer) int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	a := &App{Out: stdout, Err: stderr, Env: os.Getenv, Now: time.Now, Zone: time.Local, Columns: columns(stdout),
		Poll: 200 * time.Millisecond}
	return a.Run(ctx, argv0, args)
}

// Run is like Main, but uses the streams and dependencies in a.
func (a *App) Run(ctx context.Context, argv0 string, args []string) int {
	a.ctx, a.name = ctx, filepath.Base(argv0)
	defer func() {
		if a.cl != nil {
			a.cl.Close()
		}
	}()
	for _, f := range commands {
		if f.Name == a.name {
			return f.run(a, args)
		}
	}
	fmt.Fprintf(a.Err, "%s: unknown command name\n", a.name)
	return 2
}

func columns(w io.Writer) int {
	f, ok := w.(*os.File)
	if !ok {
		return 0
	}
	width, _, err := term.GetSize(int(f.Fd()))
	if err != nil {
		return 0
	}
	return width
}

// die prints an error in the format of the original commands and returns their exit status.
func (a *App) die(format string, v ...any) int {
	fmt.Fprintf(a.Err, a.name+": "+format+"\n", v...)
	return 1
}

// refuse is like die, but also prints the command to run instead.
func (a *App) refuse(next, format string, v ...any) int {
	a.die(format, v...)
	if next != "" {
		fmt.Fprintf(a.Err, "next: %s\n", next)
	}
	return 1
}

// requestTimeout limits each request, so that a command reports an error instead of hanging.
const requestTimeout = 30 * time.Second

func (a *App) client() *api.Client {
	if a.cl == nil {
		s := a.Env(verbs.EnvSocket)
		if s == "" {
			s = verbs.DefaultSocket
		}
		a.cl = api.Dial(s)
	}
	return a.cl
}

func call[Q, R any](a *App, route api.Endpoint[Q, R], q Q) (R, error) {
	ctx, cancel := context.WithTimeout(a.ctx, requestTimeout)
	defer cancel()
	return api.Call(ctx, a.client(), route, q)
}

func get[R any](a *App, route api.Endpoint[api.None, R]) (R, error) {
	return call(a, route, api.None{})
}

// cluster is the cluster status, with Node set to the local node.
type cluster struct{ api.Status }

func (a *App) cluster() (cluster, error) {
	ctx, cancel := context.WithTimeout(a.ctx, requestTimeout)
	defer cancel()
	s, err := api.HostStatus(ctx, a.client())
	if err != nil {
		return cluster{}, err
	}
	slices.SortFunc(s.Nodes, func(x, y api.Node) int { return x.Index - y.Index })
	return cluster{s}, nil
}

// self returns the local node.
func (c cluster) self() api.Node {
	for _, n := range c.Nodes {
		if n.Name == c.Node {
			return n
		}
	}
	return api.Node{Name: c.Node}
}

func (c cluster) index(node string) int {
	for _, n := range c.Nodes {
		if n.Name == node {
			return n.Index
		}
	}
	return 0
}

// member reports whether a node counts as a member. Without quorum the node states are unknown, so
// only the local node counts, as in a cman minority partition.
func (c cluster) member(n api.Node) bool {
	switch n.State {
	case api.NodeOnline, api.NodeSuspect, api.NodeLeaving:
		return true
	case api.NodeUnknown:
		return n.Name == c.Node
	}
	return false
}

func (c cluster) votes(n api.Node) int {
	if n.Vote == "leader" || n.Vote == "voter" {
		return 1
	}
	return 0
}

// requestFailed reports a failed request to clusterd with cman's messages, and returns the exit
// status.
func (a *App) requestFailed(err error) int {
	e := api.AsError(err)
	switch e.Code {
	case api.CodeDenied:
		return a.refuse(e.Next, "Cannot open connection to cman, permission denied.")
	case api.CodeUnreachable:
		return a.refuse(e.Next, "Cannot open connection to cman, is it running ?")
	}
	return a.refuse(e.Next, "%s", e.Message)
}

// hosts returns the distinct addresses of a node, without ports.
func hosts(n api.Node) []string {
	var out []string
	for _, s := range append([]string{n.Raft, n.API}, n.Portals...) {
		h := s
		if i := strings.LastIndexByte(s, ':'); i >= 0 {
			h = strings.Trim(s[:i], "[]")
		}
		if h = clean(h); h != "" && !slices.Contains(out, h) {
			out = append(out, h)
		}
	}
	return out
}

// parseOptions parses args like getopt(3) with the option string spec. Operands have the letter 0.
func (a *App) parseOptions(spec string, args []string) ([]getopt.Item, error) {
	return getopt.Parser{Program: a.name, Options: getopt.Letters(spec), Long: getopt.LongNever}.Parse(args)
}

// usage reports an invalid command line.
func (a *App) usage(err error) int {
	fmt.Fprintln(a.Err, err)
	fmt.Fprintln(a.Err, "Please use '-h' for usage.")
	return 1
}

// printHelpOrVersion handles -h and -V, which all ccs commands support, and reports whether either
// was given.
func (a *App) printHelpOrVersion(opts []getopt.Item, usage, program string) bool {
	for _, o := range opts {
		switch o.Short {
		case 'h':
			fmt.Fprint(a.Out, usage)
			return true
		case 'V':
			fmt.Fprintf(a.Out, "%s %s (Blockhouse)\n", program, version.String())
			return true
		}
	}
	return false
}

// clean keeps control characters in untrusted names from reaching the terminal.
func clean(s string) string { return printable.Line(s) }
