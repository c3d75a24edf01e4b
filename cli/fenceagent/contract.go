// Package fenceagent implements Blockhouse's fence agents for use by other cluster managers,
// following the ClusterLabs FenceAgentAPI. fence_clusterd makes this cluster fence a node at its
// targets, and fence_manual waits for manual confirmation by an operator. Package fence/agent
// implements the calling side of the same API, and runs these agents like any other.
package fenceagent

import (
	"context"
	"encoding/xml"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/verbs"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

// Exit statuses of the FenceAgentAPI. failed also means that the status is unknown.
const (
	done   = 0
	failed = 1
	off    = 2 // status action: the device responds and the node is off
)

// spec defines an agent's metadata and actions.
type spec struct {
	name, short, long string
	fallback          string // the default action
	actions           []action
}

type action struct {
	name string
	run  func(*call) int // nil for actions that need no cluster, such as metadata
}

// call is one run of an agent.
type call struct {
	ctx      context.Context
	name     string
	node     string
	params   map[string]string
	out, err io.Writer
	cl       *api.Client
}

// Options parses the input of an agent, which consists of NAME=VALUE lines. If a name is repeated,
// the last value wins. Lines that start with # and lines in any other form are ignored.
func Options(r io.Reader) (map[string]string, error) {
	b, err := textfile.ReadAll(r, "the options", textfile.MaxConfig)
	if err != nil {
		return nil, err
	}
	text, err := textfile.Decode(b)
	if err != nil {
		return nil, fmt.Errorf("read the options: %w", err)
	}

	out := map[string]string{}
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if k, v, ok := strings.Cut(line, "="); ok && k != "" && line[0] != '#' {
			out[strings.ReplaceAll(k, "-", "_")] = v
		}
	}
	return out, nil
}

// flags maps the command-line flags for interactive use to option names.
var flags = map[string]string{"-o": "action", "--action": "action", "-n": "plug", "--plug": "plug",
	"--socket": "socket", "--power-timeout": "power_timeout"}

// arguments parses a command line. If there are no arguments, the caller reads the options from
// stdin instead.
func arguments(args []string) (map[string]string, error) {
	out := map[string]string{}
	for i := 0; i < len(args); i++ {
		name, v, has := strings.Cut(args[i], "=")
		opt := flags[name]
		if opt == "" {
			return nil, fmt.Errorf("unknown option %s: use -o ACTION -n NODE, or NAME=VALUE lines on standard input", args[i])
		}
		if !has {
			if i++; i == len(args) {
				return nil, fmt.Errorf("option %s needs a value", name)
			}
			v = args[i]
		}
		out[opt] = v
	}
	return out, nil
}

// main runs one action.
func (s *spec) main(ctx context.Context, params map[string]string, stdout, stderr io.Writer) int {
	c := &call{ctx: ctx, name: s.name, params: params, out: stdout, err: stderr}
	name := first(params, "action", "option")
	if name == "" {
		name = s.fallback
	}
	// plug is this device's name for the node, and nodename is the caller's name for it.
	c.node = first(params, "plug", "port", "nodename")
	i := slices.IndexFunc(s.actions, func(a action) bool { return strings.EqualFold(a.name, name) })
	if i < 0 {
		return c.fail("unknown action %s", strconv.Quote(name))
	}
	if s.actions[i].run == nil {
		if s.actions[i].name == "metadata" {
			s.metadata(stdout)
		}
		return done
	}
	if c.node == "" && !slices.Contains([]string{"monitor", "list", "list-status"}, name) {
		return c.fail("no node specified: use plug=NODE or nodename=NODE")
	}
	socket := params["socket"]
	if socket == "" {
		socket = os.Getenv(verbs.EnvSocket)
	}
	if socket == "" {
		socket = verbs.DefaultSocket
	}
	c.cl = api.Dial(socket)
	defer c.cl.Close()
	return s.actions[i].run(c)
}

func first(params map[string]string, names ...string) string {
	for _, n := range names {
		if params[n] != "" {
			return params[n]
		}
	}
	return ""
}

// fail prints the reason for a failure to stderr, which callers record, and returns the exit
// status.
func (c *call) fail(format string, a ...any) int {
	fmt.Fprintf(c.err, c.name+": "+format+"\n", a...)
	return failed
}

// parameter is an option in the metadata.
type parameter struct {
	name, kind, fallback, getopt, short string
	required                            bool
	obsoletes                           string
	deprecated                          bool
}

func (s *spec) metadata(w io.Writer) {
	text := func(t string) string {
		var b strings.Builder
		_ = xml.EscapeText(&b, []byte(t)) // writing to a strings.Builder cannot fail
		return b.String()
	}
	fmt.Fprintf(w, "<?xml version=\"1.0\" ?>\n<resource-agent name=%q shortdesc=\"%s\" >\n<longdesc>%s</longdesc>\n"+
		"<vendor-url>https://github.com/blockhouse-san/blockhouse</vendor-url>\n<parameters>\n",
		s.name, text(s.short), text(s.long))
	for _, p := range []parameter{
		{name: "action", kind: "string", fallback: s.fallback, getopt: "-o, --action=[action]",
			short: "Fencing action", required: true},
		{name: "plug", kind: "string", getopt: "-n, --plug=[node]",
			short: "Name of the node in the Blockhouse cluster", obsoletes: "port"},
		{name: "port", kind: "string", getopt: "-n, --plug=[node]",
			short: "Name of the node in the Blockhouse cluster", deprecated: true},
		{name: "power_timeout", kind: "second", fallback: "50", getopt: "--power-timeout=[seconds]",
			short: "Seconds to wait for confirmation that the node is fenced"},
		{name: "socket", kind: "string", fallback: verbs.DefaultSocket, getopt: "--socket=[path]",
			short: "Unix socket of clusterd on this host"},
	} {
		if p.name == "power_timeout" && s.name != clusterd.name {
			continue
		}
		more, def := "", ""
		if p.obsoletes != "" {
			more = fmt.Sprintf(" obsoletes=%q", p.obsoletes)
		}
		if p.deprecated {
			more += ` deprecated="1"`
		}
		if p.fallback != "" {
			def = fmt.Sprintf(" default=%q", p.fallback)
		}
		required := 0
		if p.required {
			required = 1
		}
		fmt.Fprintf(w, "\t<parameter name=%q unique=\"0\" required=\"%d\"%s>\n\t\t<getopt mixed=%q />\n"+
			"\t\t<content type=%q%s  />\n\t\t<shortdesc lang=\"en\">%s</shortdesc>\n\t</parameter>\n",
			p.name, required, more, p.getopt, p.kind, def, text(p.short))
	}
	fmt.Fprint(w, "</parameters>\n<actions>\n")
	for _, a := range s.actions {
		more := ""
		if a.name == "on" {
			more = ` automatic="0"` // on is not an unfencing action
		}
		fmt.Fprintf(w, "\t<action name=%q%s />\n", a.name, more)
	}
	fmt.Fprint(w, "</actions>\n</resource-agent>\n")
}

// requestTimeout bounds each request to clusterd.
const requestTimeout = 30 * time.Second

// poll is the polling interval of a waiting agent.
const poll = 200 * time.Millisecond

// status returns the cluster status. It fails without quorum, because the status is then not
// authoritative.
func (c *call) status() (api.Status, error) {
	ctx, cancel := context.WithTimeout(c.ctx, requestTimeout)
	defer cancel()
	s, err := api.Call(ctx, c.cl, api.RouteGetStatus, api.None{})
	if err == nil && (s.Stale || !s.Quorum.Quorate) {
		err = api.Errorf(api.CodeNoQuorum, "clusteradm quorum show", "the cluster has no quorum")
	}
	return s, err
}

// lookup returns the status of the node that the action applies to.
func (c *call) lookup() (api.Node, error) {
	s, err := c.status()
	if err != nil {
		return api.Node{}, err
	}
	for _, n := range s.Nodes {
		if n.Name == c.node {
			return n, nil
		}
	}
	return api.Node{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", c.node)
}

// wait sleeps for one polling interval. It returns false if the context is done first.
func (c *call) wait() bool {
	t := time.NewTimer(poll)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-c.ctx.Done():
		return false
	}
}

func (c *call) monitor() int {
	if _, err := c.status(); err != nil {
		return c.fail("%v", err)
	}
	return done
}

// power returns the exit status of the status action for a node. Only a fenced node is off. A lost
// node is neither on nor off.
func power(n api.Node) int {
	switch n.State {
	case api.NodeFenced:
		return off
	case api.NodeLost, api.NodeLeft, api.NodeJoining, api.NodeUnknown:
		return failed
	}
	return done
}

func (c *call) state() int {
	n, err := c.lookup()
	if err != nil {
		return c.fail("%v", err)
	}
	st := power(n)
	if st == failed {
		return c.fail("%s is %s: cannot confirm that it is off", n.Name, n.State)
	}
	fmt.Fprintf(c.out, "Status: %s\n", map[int]string{done: "ON", off: "OFF"}[st])
	return st
}

// usage handles -h and -V, and reports whether either was given.
func (s *spec) usage(args []string, w io.Writer) bool {
	switch {
	case slices.Contains(args, "-V") || slices.Contains(args, "--version"):
		fmt.Fprintf(w, "%s %s (Blockhouse)\n", s.name, version.String())
	case slices.Contains(args, "-h") || slices.Contains(args, "--help"):
		var l []string
		for _, a := range s.actions {
			l = append(l, a.name)
		}
		fmt.Fprintf(w, "%s\n\nUsage: %s -o ACTION -n NODE, or NAME=VALUE lines on standard input\nActions: %s\n",
			s.long, s.name, strings.Join(l, ", "))
	default:
		return false
	}
	return true
}
