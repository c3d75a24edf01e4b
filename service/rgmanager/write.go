package rgmanager

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// foreign is the element for a resource type that rgmanager does not have. Its `type` attribute is
// the Blockhouse type, and its other attributes are the parameters. A parameter whose name would
// collide with an attribute of rgmanager is written as "param-NAME".
const (
	foreign = "ocf"
	prefix  = "param-"
	// secretParams is the attribute that lists the parameters that are declared secret.
	secretParams = "secret-params"
)

var plainAttr = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_.-]*$`)

// Write returns the services as the <rm> element of a cluster.conf, which Read converts back to the
// same services. The resources of each service must be a flat list in start order. Write returns
// nil if there are no services.
func Write(all []service.Spec) *clusterconf.Element {
	if len(all) == 0 {
		return nil
	}
	out, domains := &clusterconf.Element{Name: "rm"}, &clusterconf.Element{Name: "failoverdomains"}
	for i := range all {
		if d := &all[i].Domain; len(d.Nodes) > 0 {
			domains.Children = append(domains.Children, domainElement(all[i].Name, d))
		}
	}
	if len(domains.Children) > 0 {
		out.Children = append(out.Children, domains)
	}
	for i := range all {
		out.Children = append(out.Children, serviceElement(&all[i]))
	}
	return out
}

// element builds an element from pairs of attribute names and values. It omits empty values.
func element(name string, attrs ...string) *clusterconf.Element {
	e := &clusterconf.Element{Name: name}
	for i := 0; i < len(attrs); i += 2 {
		if attrs[i+1] != "" {
			e.Attrs = append(e.Attrs, clusterconf.Attr{Name: attrs[i], Value: attrs[i+1]})
		}
	}
	return e
}

func yes(on bool) string {
	if on {
		return "1"
	}
	return ""
}

func number(n int) string {
	if n == 0 {
		return ""
	}
	return strconv.Itoa(n)
}

func domainElement(name string, d *service.Domain) *clusterconf.Element {
	e := element("failoverdomain", "name", name, "ordered", yes(d.Ordered), "restricted", yes(d.Restricted),
		"nofailback", yes(!d.Failback))
	for _, n := range slices.SortedFunc(maps.Keys(d.Nodes), func(a, b string) int {
		// a node without a priority sorts last
		return cmp.Or(cmp.Compare(uint(d.Nodes[a]-1), uint(d.Nodes[b]-1)), cmp.Compare(a, b))
	}) {
		e.Children = append(e.Children, element("failoverdomainnode", "name", n, "priority", number(d.Nodes[n])))
	}
	return e
}

func serviceElement(s *service.Spec) *clusterconf.Element {
	domain, depend := "", ""
	if len(s.Domain.Nodes) > 0 {
		domain = s.Name
	}
	if s.Depend != "" {
		depend = "service:" + s.Depend
	}
	e := element("service", "name", s.Name, "domain", domain, "recovery", string(s.Recovery),
		"max_restarts", number(s.MaxRestarts), "restart_expire_time", durationText(s.Window),
		"exclusive", yes(s.Exclusive), "depend", depend, "priority", number(s.Priority),
		"after", strings.Join(s.After, " "), "with", s.With, "apart_from", strings.Join(s.Apart, " "), "check_interval",
		durationText(s.Interval),
		"no_probe", yes(s.NoProbe))
	var list []*clusterconf.Element
	for i := range s.Resources {
		r := resourceElement(&s.Resources[i])
		if r.Children = actionElements(s.Resources[i].Timeouts); r.Children != nil {
			r.Attrs = append(r.Attrs, clusterconf.Attr{Name: enforce, Value: "1"})
		}
		list = append(list, r)
	}
	e.Children = nested(e.Name, list)
	return e
}

func actionElements(t service.Timeouts) (out []*clusterconf.Element) {
	for i, limit := range []time.Duration{t.Start, t.Stop, t.Check} {
		if limit != 0 {
			out = append(out, element("action", "name", []string{"start", "stop", "status"}[i], "timeout", durationText(limit)))
		}
	}
	return out
}

// resourceElement returns the element for a resource. It uses a native rgmanager element if that
// converts back to the same resource.
func resourceElement(r *service.Resource) *clusterconf.Element {
	only := func(names ...string) bool {
		for k := range r.Params {
			if !slices.Contains(names, k) {
				return false
			}
		}
		return len(r.Secret) == 0
	}
	p := r.Params
	switch {
	case r.Type == "ip" && only("address"):
		return element("ip", "address", p["address"], "name", r.Name)
	case r.Type == "fs" && p["device"] != "" && p["fstype"] != "gfs" && only("device", "directory", "fstype", "options"):
		return element("fs", "name", r.Name, "device", p["device"], "mountpoint", p["directory"],
			"fstype", p["fstype"], "options", p["options"])
	case r.Type == "script" && !strings.HasPrefix(p["path"], "/etc/init.d/") && only("path"):
		return element("script", "name", r.Name, "file", p["path"])
	}
	e := element(foreign, "name", r.Name, "type", r.Type, secretParams, strings.Join(r.Secret, " "))
	for _, k := range slices.Sorted(maps.Keys(p)) {
		name := k
		if slices.Contains([]string{"name", "type", "ref", secretParams}, k) || strings.HasPrefix(k, prefix) ||
			!plainAttr.MatchString(k) {
			name = prefix + k
		}
		if plainAttr.MatchString(name) { // no program could receive a parameter with any other name
			e.Attrs = append(e.Attrs, clusterconf.Attr{Name: name, Value: p[k]})
		}
	}
	return e
}

// own converts a foreign element, as produced by Write, back to a resource.
func own(r *clusterconf.Resource) service.Resource {
	out := service.Resource{Type: r.Get("type"), Name: r.Name, Params: map[string]string{}, Secret: names(r.Get(secretParams))}
	for _, a := range r.Attrs {
		if a.Name != "name" && a.Name != "type" && a.Name != secretParams {
			out.Params[strings.TrimPrefix(a.Name, prefix)] = a.Value
		}
	}
	return out
}

// nested arranges elements below a parent of type above so that they start in list order. They are
// siblings as long as rgmanager would keep that order, and the rest are nested below the last
// sibling.
func nested(above string, list []*clusterconf.Element) []*clusterconf.Element {
	for n := len(list); n > 0; n-- {
		r := &clusterconf.Resource{Type: above}
		for i, e := range list[:n] {
			r.Children = append(r.Children, &clusterconf.Resource{Type: e.Name, Line: i})
		}
		if !slices.IsSortedFunc(r.Below(false), func(a, b *clusterconf.Resource) int { return a.Line - b.Line }) {
			continue
		}
		out := slices.Clone(list[:n])
		out[n-1].Children = append(out[n-1].Children, nested(out[n-1].Name, list[n:])...)
		return out
	}
	return nil
}
