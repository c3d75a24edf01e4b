package clusterconf

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Config is a parsed cluster.conf. Attributes that this package does not interpret are kept in the
// Attrs fields, so that Export loses nothing.
type Config struct {
	Name    string
	Version int
	Cman    Cman
	Totem   Totem
	Quorumd *Quorumd // nil if absent
	Fence   FenceDaemon
	Nodes   []Node
	Devices []FenceDevice
	RM      *RM // nil if absent
	// Others holds the remaining elements, such as dlm, gfs_controld, group, logging, fence_xvmd
	// and clvmd.
	Others []*Element

	file string
	root *Element
}

// Cman is <cman>.
type Cman struct {
	Line          int
	TwoNode       bool
	ExpectedVotes int // 0: the sum of the nodes' votes
	Multicast     string
	Attrs         Attrs // all attributes
}

// Totem is <totem>.
type Totem struct {
	Line  int
	Token time.Duration // 0: not set
	Attrs Attrs         // all attributes
}

// Quorumd is <quorumd>.
type Quorumd struct {
	Line       int
	Interval   time.Duration
	TKO        int
	Votes      int // 0: not set
	MinScore   int // 0: more than half of the total score
	Device     string
	Label      string
	MasterWins bool
	Heuristics []Heuristic
	Attrs      Attrs
}

// Heuristic is <heuristic>, a command that tests whether this node is healthy.
type Heuristic struct {
	Line     int
	Program  string
	Score    int
	Interval time.Duration
	TKO      int
}

// FenceDaemon is <fence_daemon>.
type FenceDaemon struct {
	Line                                int
	PostJoinDelay, PostFailDelay        time.Duration
	OverrideTime                        time.Duration
	OverridePath                        string
	CleanStart, SkipUndefined           bool
	postJoinSet, postFailSet, overrideT bool
}

// Node is <clusternode>.
type Node struct {
	Line     int
	Name     string
	ID       int
	Votes    int // defaults to 1
	Weight   string
	AltNames []string
	Methods  []Method
	Unfence  []Use
}

// Method is <method>. One successful method is enough to fence a node, and a method succeeds only
// if all of its devices do.
type Method struct {
	Line int
	Name string
	Uses []Use
}

// Use is <device>: a fence device and this node's arguments to it.
type Use struct {
	Line   int
	Device string
	Args   Attrs // without name
}

// FenceDevice is <fencedevice>.
type FenceDevice struct {
	Line  int
	Name  string
	Agent string
	Args  Attrs // without name and agent
}

// RM is <rm>: rgmanager's services.
type RM struct {
	Line      int
	Domains   []Domain
	Resources []*Element // shared resources, referenced by ref=
	Services  []Service
	Events    []int // line numbers of event scripts
	Attrs     Attrs
}

// Domain is <failoverdomain>.
type Domain struct {
	Line                            int
	Name                            string
	Ordered, Restricted, NoFailback bool
	Nodes                           []DomainNode
}

// DomainNode is a node in a failover domain. A lower priority value is preferred.
type DomainNode struct {
	Name     string
	Priority int // 0: not set
}

// Service is <service> or <vm>, with its tree of resources.
type Service struct {
	Line   int
	Name   string
	Domain string
	Tree   *Element
}

// Warning describes a problem that lenient parsing tolerated.
type Warning struct {
	Line int
	Text string
}

// Options configures Parse.
type Options struct {
	// Lenient turns unknown elements and attributes into warnings and omits them from the result.
	// It also assigns the next free ID to nodes without a nodeid.
	Lenient bool
}

// Parse parses a cluster.conf. file is the name used in messages. The error joins one *Error per
// problem, in line order.
func Parse(file string, b []byte, o Options) (*Config, []Warning, error) {
	root, err := parseTree(file, b)
	if err != nil {
		return nil, nil, err
	}
	if root.Name != "cluster" {
		return nil, nil, &Error{file, root.Line,
			fmt.Sprintf("the root element is <%s>: the root element of a cluster.conf must be <cluster>", root.Name)}
	}
	p := &parser{file: file}
	var warn []Warning
	unknown := p.bad
	if o.Lenient {
		unknown = func(line int, why string) { warn = append(warn, Warning{line, why + "; ignored"}) }
		warn = numberNodes(root)
	}
	schema.check(root, unknown, p.bad)
	c := p.config(root)
	if err := p.err(); err != nil {
		return nil, warn, err
	}
	return c, warn, nil
}

// numberNodes assigns the next free ID to each node without a nodeid, in file order.
func numberNodes(root *Element) []Warning {
	var nodes []*Element
	for _, l := range root.all("clusternodes") {
		nodes = append(nodes, l.all("clusternode")...)
	}
	taken := map[string]bool{}
	for _, n := range nodes {
		taken[strings.TrimSpace(n.attr("nodeid"))] = true
	}

	var out []Warning
	next := 1
	for _, n := range nodes {
		if n.attr("nodeid") != "" {
			continue
		}
		for taken[strconv.Itoa(next)] {
			next++
		}
		n.Attrs = append(without(n.Attrs, "nodeid"), Attr{"nodeid", strconv.Itoa(next)})
		out = append(out, Warning{n.Line, fmt.Sprintf("<clusternode> %s has no nodeid; using %d", n.attr("name"), next)})
		next++
	}
	return out
}

type parser struct {
	file string
	errs []*Error
}

func (p *parser) bad(line int, why string) {
	p.errs = append(p.errs, &Error{p.file, line, why})
}

func (p *parser) err() error {
	if len(p.errs) == 0 {
		return nil
	}
	slices.SortStableFunc(p.errs, func(a, b *Error) int { return a.Line - b.Line })
	var out []error
	for i, e := range p.errs {
		if i == maxErrs {
			out = append(out, fmt.Errorf("and %d more errors", len(p.errs)-i))
			break
		}
		out = append(out, e)
	}
	return errors.Join(out...)
}

// number parses an attribute as an integer of at least low. It returns def if the attribute is
// missing or invalid.
func (p *parser) number(e *Element, name string, low, def int) int {
	s, ok := e.Attrs.Get(name)
	if !ok {
		return def
	}
	n, err := strconv.Atoi(strings.TrimSpace(s))
	if err != nil || n < low || n > 1<<30 {
		p.bad(e.Line, fmt.Sprintf("<%s> %s=%q: must be an integer of at least %d", e.Name, name, s, low))
		return def
	}
	return n
}

func (p *parser) flag(e *Element, name string) bool {
	switch s := e.attr(name); strings.ToLower(s) {
	case "", "0", "no", "off", "false":
		return false
	case "1", "yes", "on", "true":
		return true
	default:
		p.bad(e.Line, fmt.Sprintf("<%s> %s=%q: must be 0 or 1", e.Name, name, s))
		return false
	}
}

func (p *parser) config(root *Element) *Config {
	c := &Config{Name: root.attr("name"), Version: p.number(root, "config_version", 1, 0), file: p.file, root: root}
	for _, e := range root.Children {
		switch e.Name {
		case "cman":
			c.Cman = Cman{Line: e.Line, TwoNode: p.flag(e, "two_node"),
				ExpectedVotes: p.number(e, "expected_votes", 1, 0), Attrs: e.Attrs}
			p.number(e, "port", 1, 0)
			p.number(e, "cluster_id", 0, 0)
			p.number(e, "quorum_dev_poll", 0, 0)
			for _, m := range e.all("multicast") {
				c.Cman.Multicast = m.attr("addr")
			}
		case "totem":
			c.Totem = Totem{Line: e.Line, Token: time.Duration(p.number(e, "token", 1, 0)) * time.Millisecond, Attrs: e.Attrs}
		case "quorumd":
			c.Quorumd = p.quorumd(e)
		case "fence_daemon":
			f := FenceDaemon{Line: e.Line, CleanStart: p.flag(e, "clean_start"),
				SkipUndefined: p.flag(e, "skip_undefined"), OverridePath: e.attr("override_path")}
			// For fenced, -1 means "wait indefinitely".
			f.PostJoinDelay, f.postJoinSet = time.Duration(p.number(e, "post_join_delay", -1, 0))*time.Second,
				has(e, "post_join_delay")
			f.PostFailDelay, f.postFailSet = time.Duration(p.number(e, "post_fail_delay", 0, 0))*time.Second,
				has(e, "post_fail_delay")
			f.OverrideTime, f.overrideT = time.Duration(p.number(e, "override_time", 0, 0))*time.Second,
				has(e, "override_time")
			c.Fence = f
		case "clusternodes":
			for _, n := range e.Children {
				c.Nodes = append(c.Nodes, p.node(n))
			}
		case "fencedevices":
			for _, d := range e.Children {
				c.Devices = append(c.Devices,
					FenceDevice{d.Line, d.attr("name"), d.attr("agent"), without(d.Attrs, "name", "agent")})
			}
		case "rm":
			c.RM = p.rm(e)
		default:
			c.Others = append(c.Others, e)
		}
	}
	return c
}

func has(e *Element, name string) bool { _, ok := e.Attrs.Get(name); return ok }

func without(a Attrs, names ...string) Attrs {
	return slices.DeleteFunc(slices.Clone(a), func(x Attr) bool { return slices.Contains(names, x.Name) })
}

func (p *parser) quorumd(e *Element) *Quorumd {
	q := &Quorumd{Line: e.Line, Interval: time.Duration(p.number(e, "interval", 1, 1)) * time.Second,
		TKO: p.number(e, "tko", 1, 10), Votes: p.number(e, "votes", 0, 0),
		MinScore: p.number(e, "min_score", 0, 0), Device: e.attr("device"), Label: e.attr("label"),
		MasterWins: p.flag(e, "master_wins"), Attrs: e.Attrs}
	for _, h := range e.Children {
		q.Heuristics = append(q.Heuristics,
			Heuristic{Line: h.Line, Program: h.attr("program"), Score: p.number(h, "score", 1, 1),
				Interval: time.Duration(p.number(h, "interval", 1, 2)) * time.Second, TKO: p.number(h, "tko", 1, 1)})
	}
	return q
}

func (p *parser) node(e *Element) Node {
	n := Node{Line: e.Line, Name: e.attr("name"), ID: p.number(e, "nodeid", 1, 0), Votes: p.number(e, "votes", 0, 1),
		Weight: e.attr("weight")}
	for _, c := range e.Children {
		switch c.Name {
		case "altname":
			n.AltNames = append(n.AltNames, c.attr("name"))
		case "fence":
			for _, m := range c.Children {
				x := Method{Line: m.Line, Name: m.attr("name")}
				for _, d := range m.Children {
					x.Uses = append(x.Uses, Use{d.Line, d.attr("name"), without(d.Attrs, "name")})
				}
				n.Methods = append(n.Methods, x)
			}
		case "unfence":
			for _, d := range c.Children {
				n.Unfence = append(n.Unfence, Use{d.Line, d.attr("name"), without(d.Attrs, "name")})
			}
		}
	}
	return n
}

func (p *parser) rm(e *Element) *RM {
	r := &RM{Line: e.Line, Attrs: e.Attrs}
	for _, c := range e.Children {
		switch c.Name {
		case "failoverdomains":
			for _, d := range c.Children {
				x := Domain{Line: d.Line, Name: d.attr("name"), Ordered: p.flag(d, "ordered"),
					Restricted: p.flag(d, "restricted"), NoFailback: p.flag(d, "nofailback")}
				for _, n := range d.Children {
					x.Nodes = append(x.Nodes, DomainNode{n.attr("name"), p.number(n, "priority", 0, 0)})
				}
				r.Domains = append(r.Domains, x)
			}
		case "events":
			for _, e := range c.Children {
				r.Events = append(r.Events, e.Line)
			}
		case "resources":
			r.Resources = append(r.Resources, c.Children...)
		case "service", "vm":
			s := Service{Line: c.Line, Name: c.attr("name"), Domain: c.attr("domain"), Tree: c}
			if s.Name == "" {
				s.Name = c.attr("ref")
			}
			r.Services = append(r.Services, s)
		}
	}
	return r
}

// Export returns the configuration as a cluster.conf that Parse can read back.
func (c *Config) Export() []byte { return Write(c.root) }

// Write encodes an element tree, such as one built by the caller, as a cluster.conf.
func Write(root *Element) []byte {
	var b strings.Builder
	b.WriteString("<?xml version=\"1.0\"?>\n")
	root.encode(&b, 0)
	return []byte(b.String())
}

// File returns the file name that was passed to Parse.
func (c *Config) File() string { return c.file }

// Line returns the line on which <cluster> begins.
func (c *Config) Line() int { return c.root.Line }

// Node returns the node with the given name.
func (c *Config) Node(name string) (Node, bool) {
	for _, n := range c.Nodes {
		if n.Name == name {
			return n, true
		}
	}
	return Node{}, false
}

// Device returns the fence device with the given name.
func (c *Config) Device(name string) (FenceDevice, bool) {
	for _, d := range c.Devices {
		if d.Name == name {
			return d, true
		}
	}
	return FenceDevice{}, false
}

var (
	clusterName = regexp.MustCompile(`^[A-Za-z0-9_-]{1,32}$`)
	agentName   = regexp.MustCompile(`^(fence_[A-Za-z0-9_.-]+|/.*/fence_[A-Za-z0-9_.-]+)$`)
)

// Validate checks that the settings are consistent with each other. The error joins one *Error per
// problem.
func (c *Config) Validate() error {
	p := &parser{file: c.file}
	if !clusterName.MatchString(c.Name) {
		p.bad(c.root.Line, fmt.Sprintf("invalid cluster name %q: must be 1 to 32 of the characters A-Z a-z 0-9 _ -", c.Name))
	}
	if len(c.Nodes) == 0 {
		p.bad(c.root.Line, "the file defines no <clusternode>")
	}
	ids, names, devices := map[int]string{}, map[string]bool{}, map[string]bool{}
	for _, d := range c.Devices {
		if devices[d.Name] {
			p.bad(d.Line, fmt.Sprintf("fence device %s is defined twice", d.Name))
		}
		devices[d.Name] = true
		if !agentName.MatchString(d.Agent) {
			p.bad(d.Line, fmt.Sprintf("fence device %s: invalid agent %q: the name must start with fence_", d.Name, d.Agent))
		}
	}
	uses := func(what string, l []Use) {
		for _, u := range l {
			if !devices[u.Device] {
				p.bad(u.Line, fmt.Sprintf("%s: fence device %q is not defined", what, u.Device))
			}
		}
	}
	votes := 0
	for _, n := range c.Nodes {
		if names[n.Name] {
			p.bad(n.Line, fmt.Sprintf("node %s is defined twice", n.Name))
		}
		names[n.Name] = true
		if other, twice := ids[n.ID]; twice {
			p.bad(n.Line, fmt.Sprintf("nodes %s and %s have the same nodeid %d", other, n.Name, n.ID))
		}
		ids[n.ID] = n.Name
		votes += n.Votes
		seen := map[string]bool{}
		for _, m := range n.Methods {
			if seen[m.Name] {
				p.bad(m.Line, fmt.Sprintf("node %s defines fence method %s twice", n.Name, m.Name))
			}
			seen[m.Name] = true
			if len(m.Uses) == 0 {
				p.bad(m.Line, fmt.Sprintf("method %s of node %s has no device", m.Name, n.Name))
			}
			uses("method "+m.Name+" of node "+n.Name, m.Uses)
		}
		uses("unfence of node "+n.Name, n.Unfence)
	}
	if c.Cman.TwoNode && (len(c.Nodes) != 2 || c.Cman.ExpectedVotes != 1) {
		p.bad(c.Cman.Line, fmt.Sprintf("two_node=1 requires two nodes and expected_votes=1, "+
			"but the node count is %d and expected_votes is %d", len(c.Nodes), c.Cman.ExpectedVotes))
	}
	if q := c.Quorumd; q != nil {
		c.checkQuorumd(p, q)
	}
	if c.RM != nil {
		c.checkRM(p, names)
	}
	return p.err()
}

func (c *Config) checkQuorumd(p *parser, q *Quorumd) {
	if q.Device == "" && q.Label == "" {
		p.bad(q.Line, "<quorumd> requires a device or label attribute")
	}
	if len(q.Heuristics) > 10 {
		p.bad(q.Line, fmt.Sprintf("too many heuristics: %d, but the limit is 10", len(q.Heuristics)))
	}
	sum := 0
	for _, h := range q.Heuristics {
		sum += h.Score
	}
	if len(q.Heuristics) > 0 && q.MinScore > sum {
		p.bad(q.Line, fmt.Sprintf("min_score %d exceeds the total score of all heuristics (%d), "+
			"so no node could ever reach it", q.MinScore, sum))
	}
	if q.MasterWins && len(q.Heuristics) > 0 {
		p.bad(q.Line, "master_wins cannot be combined with heuristics")
	}
	if len(c.Nodes) > 16 {
		p.bad(q.Line, fmt.Sprintf("a quorum disk supports at most 16 nodes, but the cluster has %d", len(c.Nodes)))
	}
}

func (c *Config) checkRM(p *parser, nodes map[string]bool) {
	domains, services, shared := map[string]bool{}, map[string]bool{}, map[string]bool{}
	for _, d := range c.RM.Domains {
		if domains[d.Name] {
			p.bad(d.Line, fmt.Sprintf("failover domain %s is defined twice", d.Name))
		}
		domains[d.Name] = true
		in := map[string]bool{}
		for _, n := range d.Nodes {
			if !nodes[n.Name] {
				p.bad(d.Line, fmt.Sprintf("failover domain %s: node %q is not defined", d.Name, n.Name))
			}
			if in[n.Name] {
				p.bad(d.Line, fmt.Sprintf("failover domain %s lists node %s twice", d.Name, n.Name))
			}
			in[n.Name] = true
		}
	}
	for _, r := range c.RM.Resources {
		shared[r.Name+":"+primaryAttr(r)] = true
	}
	for _, s := range c.RM.Services {
		id := s.Tree.Name + ":" + s.Name
		if s.Name == "" {
			p.bad(s.Line, fmt.Sprintf("<%s> requires a name or ref attribute", s.Tree.Name))
		}
		if services[id] {
			p.bad(s.Line, fmt.Sprintf("%s is defined twice", id))
		}
		services[id] = true
		refs(p, s.Tree, shared)
	}
	for _, s := range c.RM.Services {
		if d := s.Tree.attr("depend"); d != "" && !services[d] {
			p.bad(s.Line, fmt.Sprintf("service %s depends on %s, which does not exist (write service:NAME)", s.Name, d))
		}
		if r := strings.ToLower(s.Tree.attr("recovery")); r != "" &&
			!slices.Contains([]string{"restart", "relocate", "disable", "restart-disable"}, r) {
			p.bad(s.Line, fmt.Sprintf("service %s: invalid recovery %q: must be restart, relocate, "+
				"disable or restart-disable", s.Name, r))
		}
	}
}

// primaryAttr returns the value of the attribute by which ref= refers to a resource.
func primaryAttr(e *Element) string {
	if e.Name == "ip" {
		return e.attr("address")
	}
	return e.attr("name")
}

func refs(p *parser, e *Element, shared map[string]bool) {
	if r, ok := e.Attrs.Get("ref"); ok && !shared[e.Name+":"+r] {
		p.bad(e.Line, fmt.Sprintf("<%s ref=%q>: the referenced resource is not defined", e.Name, r))
	}
	for _, c := range e.Children {
		refs(p, c, shared)
	}
}
