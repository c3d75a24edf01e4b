package cman

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/service/rgmanager"
)

const rgTestUsage = `usage: rg_test [agent_path] <args..>

	noop <configfile> [args..]
		start <type> <resource>
		status <type> <resource>
		stop <type> <resource>

	test <configfile>

	delta <configfile1> <configfile2>

	rules

`

// exitRGTestFailed is the original's exit status on failure, which is -1.
const exitRGTestFailed = 255

// rgTest implements rg_test(8), which shows what rgmanager does with the services of a cluster.conf
// and in which order. It runs no agents, because a service may start only where the cluster places
// it.
func (a *App) rgTest(args []string) int {
	if len(args) > 0 {
		if st, err := os.Stat(args[0]); err == nil && st.IsDir() {
			fmt.Fprintf(a.Err, "Using %s as resource agent path\n", clean(args[0]))
			args = args[1:]
		}
	}
	do := ""
	if len(args) > 0 {
		do = args[0]
	}
	switch {
	case do == "rules":
		return a.rgRules()
	case do == "delta" && len(args) == 3:
		return a.rgDelta(args[1], args[2])
	case do == "delta":
		fmt.Fprint(a.Out, "Operation requires two arguments\n\tdelta <configfile1> <configfile2>\n\n")
		return exitRGTestFailed
	case (do == "test" || do == "noop") && len(args) > 1:
		return a.rgTree(do, args[1], args[2:])
	}
	fmt.Fprint(a.Out, rgTestUsage)
	return 1
}

// rgRead reads the services of a file.
func (a *App) rgRead(file string) (*clusterconf.Config, []*clusterconf.Resource, bool) {
	b, err := readFile(file)
	var c *clusterconf.Config
	if err == nil {
		c, _, err = clusterconf.Parse(file, b, clusterconf.Options{Lenient: true})
	}
	if err == nil {
		err = c.Validate()
	}
	if err == nil && c.RM == nil {
		err = errors.New(file + ": no <rm> section found")
	}
	if err != nil {
		fmt.Fprintf(a.Out, "Error parsing %s\n", clean(file))
		fmt.Fprintln(a.Err, err)
		return nil, nil, false
	}
	var out []*clusterconf.Resource
	for _, s := range c.RM.Services {
		out = append(out, c.Tree(s))
	}
	return c, out, true
}

func (a *App) rgTree(do, file string, args []string) int {
	fmt.Fprintln(a.Err, "Running in test mode.")
	c, all, ok := a.rgRead(file)
	switch {
	case !ok:
		return 0 // as in the original
	case len(args) == 0:
		a.rgLists(all)
		a.rgDomains(c)
		return 0
	case len(args) < 3:
		return 0
	}
	op, kind, name := args[0], args[1], args[2]
	if do == "test" && op != "status" {
		return a.refuse("clusteradm service start NAME, or rg_test noop FILE "+op+" "+kind+" "+name+" to show only the order",
			"test mode cannot start or stop resources: only the cluster starts and stops services")
	}
	r := findResource(all, kind, name)
	if r == nil {
		fmt.Fprintf(a.Out, "No resource %s of type %s found\n", clean(name), clean(kind))
		return 0
	}
	words := map[string][2]string{"start": {"Starting %s...\n", "Start of %s complete\n"},
		"stop": {"Stopping %s...\n", "Stop of %s complete\n"}, "status": {"Checking status of %s...\n",
			"Status of %s is good\n"}}
	w, known := words[op]
	if !known {
		return 0
	}
	if do == "test" {
		return a.refuse("clusteradm service show NAME",
			"test mode cannot check the status, because rg_test does not run resource agents")
	}
	fmt.Fprintf(a.Out, w[0], clean(name))
	order := r.Starts()
	if op == "stop" {
		order = r.Stops()
	}
	a.rgOps(op, order)
	fmt.Fprintf(a.Out, w[1], clean(name))
	return 0
}

func (a *App) rgOps(op string, order []*clusterconf.Resource) {
	for _, r := range order {
		fmt.Fprintf(a.Out, "[%s] %s\n", op, clean(r.ID()))
	}
}

func findResource(all []*clusterconf.Resource, kind, name string) *clusterconf.Resource {
	for _, r := range all {
		if r.Type == kind && r.Name == name {
			return r
		}
		if x := findResource(r.Children, kind, name); x != nil {
			return x
		}
	}
	return nil
}

func (a *App) rgLists(all []*clusterconf.Resource) {
	fmt.Fprintln(a.Out, "=== Resources List ===")
	seen := map[string]bool{}
	var list func(rs []*clusterconf.Resource)
	list = func(rs []*clusterconf.Resource) {
		for _, r := range rs {
			list(r.Children)
			if seen[r.ID()] {
				continue
			}
			seen[r.ID()] = true
			fmt.Fprintf(a.Out, "Resource type: %s\nAttributes:\n", clean(r.Type))
			for _, x := range r.Attrs {
				mark := ""
				if x.Value == r.Name && (x.Name == "name" || x.Name == "address") {
					mark = " [ primary ]"
				}
				fmt.Fprintf(a.Out, "  %s = %s%s\n", clean(x.Name), clean(x.Value), mark)
			}
			fmt.Fprintln(a.Out)
		}
	}
	list(all)
	fmt.Fprintln(a.Out, "=== Resource Tree ===")
	a.rgPrint(all, "")
}

func (a *App) rgPrint(all []*clusterconf.Resource, indent string) {
	for _, r := range all {
		fmt.Fprintf(a.Out, "%s%s {\n", indent, clean(r.Type))
		for _, x := range r.Attrs {
			fmt.Fprintf(a.Out, "%s  %s = \"%s\";\n", indent, clean(x.Name), clean(x.Value))
		}
		a.rgPrint(r.Children, indent+"  ")
		fmt.Fprintf(a.Out, "%s}\n", indent)
	}
}

func (a *App) rgDomains(c *clusterconf.Config) {
	if len(c.RM.Domains) == 0 {
		return
	}
	fmt.Fprintln(a.Out, "=== Failover Domains ===")
	for _, d := range c.RM.Domains {
		flags := ""
		for _, f := range []struct {
			on   bool
			name string
		}{{d.Ordered, "Ordered "}, {d.Restricted, "Restricted "}, {d.NoFailback, "No Failback"}} {
			if f.on {
				flags += f.name
			}
		}
		if flags == "" {
			flags = "none"
		}
		fmt.Fprintf(a.Out, "Failover domain: %s\nFlags: %s\n", clean(d.Name), flags)
		for _, n := range d.Nodes {
			node, _ := c.Node(n.Name)
			fmt.Fprintf(a.Out, "  Node %s (id %d, priority %d)\n", clean(n.Name), node.ID, n.Priority)
		}
	}
}

// rgDelta prints the operations that rgmanager would perform after a change from file was to file
// is.
func (a *App) rgDelta(was, is string) int {
	fmt.Fprintln(a.Err, "Running in resource tree delta test mode.")
	_, before, ok := a.rgRead(was)
	if !ok {
		return 1
	}
	_, after, ok := a.rgRead(is)
	if !ok {
		return 1
	}
	fmt.Fprintln(a.Out, "=== Old Resource Tree ===")
	a.rgPrint(before, "")
	fmt.Fprintln(a.Out, "=== New Resource Tree ===")
	a.rgPrint(after, "")
	fmt.Fprintln(a.Out, "=== Operations (down-phase) ===")
	for _, r := range before {
		if findResource(after, r.Type, r.Name) == nil {
			fmt.Fprint(a.Out, "[kill] ")
		}
		a.rgDiffer(r, after, "stop")
	}
	fmt.Fprintln(a.Out, "=== Operations (up-phase) ===")
	for _, r := range after {
		if findResource(before, r.Type, r.Name) == nil {
			fmt.Fprint(a.Out, "[init] ")
			a.rgOps("stop", r.Stops()) // stop any leftovers
			continue
		}
		a.rgDiffer(r, before, "start")
	}
	return 0
}

// rgDiffer prints stop or start operations for the topmost resources of r's tree that differ in
// others, and for everything below those resources.
func (a *App) rgDiffer(r *clusterconf.Resource, others []*clusterconf.Resource, op string) {
	i := slices.IndexFunc(others, func(o *clusterconf.Resource) bool {
		return o.ID() == r.ID() && slices.Equal(o.Attrs, r.Attrs)
	})
	if i >= 0 {
		for _, c := range r.Below(op == "stop") {
			a.rgDiffer(c, others[i].Children, op)
		}
		return
	}
	fmt.Fprintf(a.Out, "Node %s - %s\n", clean(r.ID()), map[string]string{"stop": "CONDSTOP", "start": "CONDSTART"}[op])
	if op == "stop" {
		a.rgOps(op, r.Stops())
	} else {
		a.rgOps(op, r.Starts())
	}
}

// rgRules prints the start and stop order of the resource types, and the Blockhouse equivalent of
// each type.
func (a *App) rgRules() int {
	fmt.Fprintln(a.Err, "Running in rules mode.")
	kinds := clusterconf.ResourceTypes()
	fmt.Fprintf(a.Err, "Loaded %d resource rules\n", len(kinds))
	for _, k := range kinds {
		fmt.Fprintf(a.Out, "Resource Rules for \"%s\"\nBecomes: %s\nExplicitly defined child resource types:\n", k,
			rgmanager.Becomes(k))
		types, start, stop := clusterconf.Levels(k)
		for i, t := range types {
			fmt.Fprintf(a.Out, "  %s [ startlevel = %d stoplevel = %d ] \n", t, start[i], stop[i])
		}
		if len(types) == 0 {
			fmt.Fprintln(a.Out, "  - None -")
		}
		fmt.Fprintln(a.Out)
	}
	return 0
}
