package cman

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// The service states of rgmanager. Their numbers are the exit statuses of clustat -s.
const (
	stopped     = 110 // starts as soon as a node can run it
	starting    = 111
	started     = 112
	stopping    = 113
	failed      = 114 // failed to stop; needs an operator
	recoverable = 117 // its node is lost
	recovering  = 118
	disabled    = 119
)

var stateNames = map[int]string{stopped: "stopped", starting: "starting", started: "started", stopping: "stopping",
	failed: "failed", recoverable: "recoverable", recovering: "recovering", disabled: "disabled"}

var states = map[string]int{
	api.ServiceStarted: started, api.ServiceStarting: starting, api.ServiceStopping: stopping, api.ServiceFailed: recovering,
	api.ServiceStuck: failed, api.ServiceStopped: stopped, api.ServiceDisabled: disabled, api.ServiceLost: recoverable,
}

// group is a service as rgmanager presents it.
type group struct {
	api.Service
	name  string // service:db, or vm:web1
	state int
}

// groups returns the services, sorted by name. It returns none if the cluster's format predates
// services.
func (a *App) groups() ([]group, error) {
	l, err := get(a, api.RouteListServices)
	if err != nil {
		if api.AsError(err).Code == api.CodeNotFound { // the leader's version predates services
			return nil, nil
		}
		return nil, err
	}
	var out []group
	for _, s := range l.Items {
		out = append(out, groupOf(s))
	}
	slices.SortFunc(out, func(x, y group) int { return strings.Compare(x.name, y.name) })
	return out, nil
}

func groupOf(s api.Service) group {
	g := group{Service: s, name: "service:" + clean(s.Name), state: states[s.State]}
	if len(s.Resources) == 1 && s.Resources[0].Type == "ocf:heartbeat:VirtualDomain" {
		g.name = "vm:" + clean(s.Name)
	}
	if g.state == 0 {
		g.state = recovering // an unknown state from a newer release
	}
	return g
}

// owner returns the node that runs the service. last returns the node that ran it before.
func (g *group) owner() string {
	if g.Node == "" || g.idle() {
		return "none"
	}
	return clean(g.Node)
}

func (g *group) last() string {
	switch {
	case g.Node != "" && g.idle():
		return clean(g.Node)
	case g.Last != "":
		return clean(g.Last)
	}
	return "none"
}

// idle reports whether clustat shows the last owner, in parentheses, instead of a current owner.
func (g *group) idle() bool {
	return slices.Contains([]int{stopped, disabled, recoverable, failed}, g.state)
}

// runs reports whether clustat -s exits with 0 for the service.
func (g *group) runs() bool { return slices.Contains([]int{starting, started, stopping}, g.state) }

// qualifiedName returns a name in rgmanager's TYPE:NAME form. The type defaults to "service".
func qualifiedName(name string) string {
	if strings.Contains(name, ":") {
		return name
	}
	return "service:" + name
}

// find returns the service with the given rgmanager name, or nil.
func find(all []group, name string) *group {
	_, plain, _ := strings.Cut(qualifiedName(name), ":")
	for i := range all {
		if all[i].name == qualifiedName(name) || all[i].Name == plain {
			return &all[i]
		}
	}
	return nil
}

// stateWidth is the width of the last column.
const stateWidth = 14

func (a *App) groupLine(name, owner, state string) {
	cols := 80
	if a.Columns > 0 {
		cols = a.Columns
	}
	w := min(max((cols-stateWidth-6)/2, 1), 64) // MAXHOSTNAMELEN
	fmt.Fprintf(a.Out, " %-*.*s %-*.*s %-*.*s\n", w, w, name, w, w, owner, stateWidth, stateWidth, state)
}

// groupsText prints clustat's service table and returns the exit status. If only is not empty, it
// prints just that service.
func (a *App) groupsText(all []group, only string, long bool) int {
	if only != "" {
		g := find(all, only)
		if g == nil {
			return notFound
		}
		all = []group{*g}
	}
	if long {
		fmt.Fprint(a.Out, "Service Information\n------- -----------\n\n")
	} else {
		a.groupLine("Service Name", "Owner (Last)", "State")
		a.groupLine("------- ----", "----- ------", "-----")
	}
	for i := range all {
		g := &all[i]
		if long {
			a.groupLong(g)
			continue
		}
		owner, state := g.owner(), stateNames[g.state]
		if g.idle() {
			owner = "(" + g.last() + ")"
		}
		if g.Frozen {
			state = fmt.Sprintf("%-*.*s[Z]", stateWidth-3, stateWidth-3, state)
		}
		a.groupLine(g.name, owner, state)
	}
	if only != "" && !all[0].runs() {
		return all[0].state
	}
	return 0
}

func (g *group) flags() (n int, text string) {
	if g.Frozen {
		return 1, "frozen"
	}
	return 0, ""
}

const ctime = "Mon Jan _2 15:04:05 2006"

// lastTransition returns the time of the service's last transition, as Unix time and in ctime(3)
// format.
func (a *App) lastTransition(g *group) (unix int64, text string) {
	if !g.Since.IsZero() {
		unix = g.Since.Unix()
	}
	return unix, time.Unix(unix, 0).In(a.Zone).Format(ctime)
}

func (a *App) groupLong(g *group) {
	n, flags := g.flags()
	if flags == "" {
		flags = "none"
	}
	_, when := a.lastTransition(g)
	fmt.Fprintf(a.Out, "Service Name      : %s\n  Current State   : %s (%d)\n  Flags           : %s (%d)\n"+
		"  Owner           : %s\n  Last Owner      : %s\n  Last Transition : %s\n\n",
		g.name, stateNames[g.state], g.state, flags, n, g.owner(), g.last(), when)
}

// groupsXML is like groupsText, but prints the XML of clustat -x.
func (a *App) groupsXML(all []group, only string, esc func(string) string) int {
	st := 0
	if only != "" {
		g := find(all, only)
		all = nil
		if g != nil {
			all = []group{*g}
			if !g.runs() {
				st = g.state
			}
		}
	}
	fmt.Fprint(a.Out, "  <groups>\n")
	for i := range all {
		g := &all[i]
		n, flags := g.flags()
		unix, when := a.lastTransition(g)
		fmt.Fprintf(a.Out, "    <group name=\"%s\" state=\"%d\" state_str=\"%s\" flags=\"%d\" flags_str=\"%s\" "+
			"owner=\"%s\" last_owner=\"%s\" restarts=\"%d\" last_transition=\"%d\" last_transition_str=\"%s\"/>\n",
			esc(g.name), g.state, stateNames[g.state], n, flags, esc(g.owner()), esc(g.last()), len(g.Failures), unix, when)
	}
	fmt.Fprint(a.Out, "  </groups>\n")
	return st
}
