// Package rgmanager converts between rgmanager's services (the <rm> element of a cluster.conf) and
// Blockhouse services. It determines their resources and failover domains, and adds a note for
// everything that behaves differently.
//
// node/feature/cmanconf imports the result into the cluster, and cli/cman and cli/verbs display it.
package rgmanager

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Service is a service from the file. The nodes of its domain still have the names that the file
// uses.
type Service struct {
	Line   int
	Called string // its name in the file, such as "vm guest1"
	// Spec has the resources as a flat list, in the order in which rgmanager starts them.
	Spec service.Spec
}

// Taken returns the note for an imported service, which explains that an operator has to start it.
func (s *Service) Taken() clusterconf.Note {
	return clusterconf.Note{Line: s.Line, Weight: clusterconf.Kept, What: s.Called,
		Text: "is imported but not started: after rgmanager has stopped it on all nodes, run " +
			advice.Run("service start %s", s.Spec.Name)}
}

// Read returns the services of a file, and unordered notes on the differences from rgmanager. A
// service that cannot be imported completely is refused, or is left out if lenient is true. Default
// paths and unit names are those of this machine's distribution.
func Read(c *clusterconf.Config, lenient bool) ([]Service, []clusterconf.Note) {
	return readFor(distro.Local(), c, lenient)
}

func readFor(family distro.Family, c *clusterconf.Config, lenient bool) ([]Service, []clusterconf.Note) {
	if c.RM == nil {
		return nil, nil
	}
	m := &maker{lenient: lenient, layout: family.Layout()}
	for _, a := range c.RM.Attrs {
		switch a.Name {
		case "status_poll_interval":
			m.say(c.RM.Line, clusterconf.Ignored, a.Name+"="+a.Value,
				"services are checked every 10 seconds; change that with clusteradm service edit --check-interval")
		case "log_level", "log_facility":
			m.say(c.RM.Line, clusterconf.Ignored, a.Name+"="+a.Value, "logging is set in clusterd's configuration file")
		case "disabled":
			m.say(c.RM.Line, clusterconf.Kept, a.Name+"="+a.Value,
				"imported services do not start until an operator starts them")
		default:
			m.say(c.RM.Line, clusterconf.Ignored, a.Name+"="+a.Value, "has no effect in Blockhouse")
		}
	}
	for _, line := range c.RM.Events {
		m.say(line, clusterconf.Ignored, "<event>",
			"event scripts are not supported: use clusteradm events to follow cluster events")
	}

	var out []Service
	taken := map[string]int{}
	m.domains = map[string]*clusterconf.Domain{}
	for i := range slices.Backward(c.RM.Domains) { // the first of two domains with the same name wins
		m.domains[strings.ToLower(c.RM.Domains[i].Name)] = &c.RM.Domains[i]
	}
	for i, tree := range c.Trees() {
		s := c.RM.Services[i]
		x, ok := m.service(s, tree)
		if line, twice := taken[x.Spec.Name]; ok && twice {
			m.cannot(s.Line, s.Tree.Name+" "+s.Name,
				fmt.Sprintf("has the same name as the service in line %d: rename one of them", line))
			continue
		}
		if ok {
			taken[x.Spec.Name] = s.Line
			out = append(out, x)
		}
	}
	out = m.sorted(out)
	m.apart(out)
	return out, m.notes
}

// apart adds a note for services that cannot share a node because they mount the same directory.
// rgmanager reference-counted shared mounts, but in Blockhouse each mount belongs to one service.
func (m *maker) apart(in []Service) {
	first := map[string]string{}
	for _, s := range in {
		for _, r := range s.Spec.Resources {
			dir := r.Params["directory"]
			if r.Type != "fs" || first[dir] == s.Spec.Name {
				continue
			}
			if by := first[dir]; by != "" {
				m.say(s.Line, clusterconf.Changed, "service "+s.Spec.Name, "mounts "+dir+", which service "+by+
					" also mounts, so the two never run on the same node; merge them into one service, "+
					"or mount the filesystem at boot and remove it from both")
				continue
			}
			first[dir] = s.Spec.Name
		}
	}
}

// sorted returns the services, each after those that it requires. It leaves out a service that
// would wait for itself, or for a service that is not imported.
func (m *maker) sorted(in []Service) (out []Service) {
	const (
		visiting = iota + 1
		taken
		circular
		incomplete
	)
	byName, state := map[string]*Service{}, map[string]int{}
	for i := range in {
		byName[in[i].Spec.Name] = &in[i]
	}
	var visit func(name string) int
	visit = func(name string) int {
		s := byName[name]
		switch {
		case s == nil:
			return incomplete
		case state[name] == visiting:
			return circular
		case state[name] != 0:
			return state[name]
		}
		state[name] = visiting
		for _, required := range s.Spec.Requires() {
			if result := visit(required); result != taken {
				text := "depends on " + required + ", which is not imported"
				if result == circular {
					text = "would never start, because it has a circular dependency on " + required
				}
				m.cannot(s.Line, "service "+name, text+": remove the depend attribute")
				state[name] = result
				return result
			}
		}
		state[name], out = taken, append(out, *s)
		return taken
	}
	for i := range in {
		visit(in[i].Spec.Name)
	}
	return out
}

type maker struct {
	domains map[string]*clusterconf.Domain // by name in lower case
	lenient bool
	layout  distro.Layout
	notes   []clusterconf.Note

	ok   bool // the current service can be imported
	tree *clusterconf.Resource
}

func (m *maker) say(line int, w clusterconf.Weight, what, text string) {
	m.notes = append(m.notes, clusterconf.Note{Line: line, Weight: w, What: what, Text: text})
}

// cannot marks the current service as not importable and adds a note with advice.
func (m *maker) cannot(line int, what, text string) {
	m.ok = false
	if m.lenient {
		m.say(line, clusterconf.Ignored, what, text+". The service is skipped")
		return
	}
	m.say(line, clusterconf.Refused, what, text+". Use --lenient to skip the service")
}

func (m *maker) service(s clusterconf.Service, tree *clusterconf.Resource) (Service, bool) {
	m.ok, m.tree = true, tree
	what := s.Tree.Name + " " + s.Name
	out := Service{Line: s.Line, Called: what, Spec: service.Spec{Name: fsm.PlainName(s.Name), Domain: m.domain(s, what)}}
	if out.Spec.Name == "" {
		m.cannot(s.Line, what, "needs a name with ASCII letters or digits: rename it")
	} else if out.Spec.Name != s.Name {
		m.say(s.Line, clusterconf.Changed, what,
			"is renamed to "+out.Spec.Name+": a name may contain only ASCII letters, digits, '-', '_' and '.'")
	}
	m.policy(&out.Spec, what)

	count := map[string]int{}
	for _, r := range m.tree.Starts() {
		timeouts := m.actions(r, &out.Spec)
		for _, x := range m.resource(r) {
			x.Name, x.Timeouts = cmp.Or(fsm.PlainName(x.Name), r.Type), timeouts
			if count[x.Name]++; count[x.Name] > 1 {
				x.Name += "-" + strconv.Itoa(count[x.Name])
			}
			out.Spec.Resources = append(out.Spec.Resources, x)
		}
	}
	if len(out.Spec.Resources) == 0 && m.ok {
		m.say(s.Line, clusterconf.Ignored, what, "has no resources, so there is nothing to run")
		m.ok = false
	}
	if !m.ok {
		return out, false
	}
	if disk := out.Spec.ForeignDisk(); disk != "" {
		m.say(s.Line, clusterconf.Changed, what,
			"fails over only after a fence device has powered off its lost node or an operator has reset that node, because "+
				disk+" is not served by this cluster")
	}
	return out, true
}

// domain returns the failover domain of a service.
func (m *maker) domain(s clusterconf.Service, what string) (out service.Domain) {
	if s.Domain == "" {
		return out
	}
	d := m.domains[strings.ToLower(s.Domain)]
	if d == nil {
		m.say(s.Line, clusterconf.Changed, what, "may run on every node, because its failover domain is not defined: "+s.Domain)
		return out
	}
	out = service.Domain{Ordered: d.Ordered, Restricted: d.Restricted, Failback: !d.NoFailback}
	for _, n := range d.Nodes {
		if out.Nodes == nil {
			out.Nodes = map[string]int{}
		}
		out.Nodes[n.Name] = n.Priority
		if n.Priority > 100 { // rgmanager treats this as no priority
			out.Nodes[n.Name] = 0
		}
	}
	if len(out.Nodes) == 0 {
		return service.Domain{}
	}
	return out
}

// policy converts the recovery policy and the placement constraints of a service.
func (m *maker) policy(out *service.Spec, what string) {
	r := m.tree
	out.Recovery = service.Recovery(strings.ToLower(r.Get("recovery")))
	if out.Recovery == service.Restart {
		out.Recovery = ""
	}
	number := func(name string) int {
		v := strings.TrimSpace(r.Get(name))
		n, err := strconv.Atoi(v)
		if v != "" && (err != nil || n < 0) {
			m.cannot(r.Line, what+": "+name+"="+v, "must be a non-negative integer")
		}
		return n
	}
	out.MaxRestarts, out.Window = number("max_restarts"),
		m.duration(r.Line, what, "restart_expire_time", r.Get("restart_expire_time"))
	out.Interval = m.duration(r.Line, what, "check_interval", r.Get("check_interval"))
	out.With, out.After, out.Apart = r.Get("with"), names(r.Get("after")), names(r.Get("apart_from"))
	for _, name := range []string{"hardrecovery", "nfslock", "nfs_client_cache"} {
		if r.Type == "service" && on(r.Get(name)) {
			m.leftOut(r, clusterconf.Attr{Name: name, Value: r.Get(name)})
		}
	}
	out.Priority = number("priority")
	out.Exclusive, out.NoProbe = on(r.Get("exclusive")), on(r.Get("no_probe"))
	if d := r.Get("depend"); d != "" {
		_, name, _ := strings.Cut(d, ":")
		out.Depend = fsm.PlainName(name)
		if r.Get("depend_mode") == "soft" {
			m.say(r.Line, clusterconf.Changed, what+": depend_mode=soft",
				"soft dependencies are not supported: the service is also stopped when "+out.Depend+" stops")
		}
	}
	if !on(r.Get("autostart")) && r.Get("autostart") != "" {
		m.say(r.Line, clusterconf.Changed, what+": autostart=0",
			"once started, the service also starts after a restart of the cluster; "+advice.Run("service stop %s", out.Name)+
				" keeps it stopped")
	}
	for _, a := range r.Policy {
		m.subtree(r, a)
	}
}

// subtree adds a note about an rgmanager policy attribute that applied to part of a service.
func (m *maker) subtree(r *clusterconf.Resource, a clusterconf.Attr) {
	switch {
	case a.Name == enforce: // handled by maker.timeout
	case a.Name == "__independent_subtree" && a.Value != "0":
		m.say(r.Line, clusterconf.Changed, r.ID()+": "+a.Name+"="+a.Value,
			"the whole service is restarted when this resource fails")
	case a.Name != "__independent_subtree":
		m.say(r.Line, clusterconf.Ignored, r.ID()+": "+a.Name+"="+a.Value,
			"every failed check triggers a recovery of the service")
	}
}

// names returns the words of a list, or nil.
func names(list string) []string { return slices.Collect(strings.FieldsSeq(list)) }

func on(v string) bool {
	return slices.Contains([]string{"1", "yes", "on", "true"}, strings.ToLower(v))
}
