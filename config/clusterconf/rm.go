package clusterconf

import (
	"slices"
	"strings"
)

// Resource is a resource of a service as rgmanager interprets it. Its ref= is resolved, and its
// attributes include the inherited ones.
type Resource struct {
	Line  int
	Type  string
	Name  string // the address for an ip resource, otherwise the name
	Attrs Attrs
	// Policy holds __independent_subtree and similar attributes, which are set where the resource
	// is used.
	Policy   Attrs
	Children []*Resource
	// Actions are the <action> elements of the resource, which set timeouts and intervals.
	Actions []*Element
}

// Get returns the value of an attribute, or "" if it is not set.
func (r *Resource) Get(name string) string { v, _ := r.Attrs.Get(name); return v }

// ID returns the type and the name, such as "fs:data".
func (r *Resource) ID() string { return r.Type + ":" + r.Name }

// inheritedAttrs lists the inherited attributes of each resource type, in lookup order. In each
// pair, the first name is the resource's attribute, and the second is the attribute of the nearest
// ancestor that provides the value.
var inheritedAttrs = map[string][][2]string{
	"nfsclient": {{"path", "path"}, {"path", "mountpoint"}, {"fsid", "fsid"}},
	"nfsexport": {{"device", "device"}, {"path", "mountpoint"}, {"fsid", "fsid"}},
	"nfsserver": {{"path", "mountpoint"}},
}

// Tree returns a service with all of its resources. Trees is faster for many services.
func (c *Config) Tree(s Service) *Resource { return c.definitions().resource(s.Tree, nil) }

// Trees returns the Tree of each service in RM.Services.
func (c *Config) Trees() (out []*Resource) {
	d := c.definitions()
	for _, s := range c.RM.Services {
		out = append(out, d.resource(s.Tree, nil))
	}
	return out
}

// definitions holds the defaults and the shared resources that a service's resources refer to.
type definitions struct {
	defaults map[string]Attrs       // by type
	shared   map[[2]string]*Element // from <resources>, by type and name
}

func (c *Config) definitions() definitions {
	out := definitions{map[string]Attrs{}, map[[2]string]*Element{}}
	for _, rm := range c.root.all("rm") {
		for _, d := range rm.all("resource-defaults") {
			for _, e := range d.Children {
				out.defaults[e.Name] = e.Attrs
			}
		}
	}
	if c.RM != nil {
		for _, e := range slices.Backward(c.RM.Resources) { // the first of two with the same name wins
			out.shared[[2]string{e.Name, primaryAttr(e)}] = e
		}
	}
	return out
}

func (d definitions) resource(e *Element, above []*Resource) *Resource {
	r := &Resource{Line: e.Line, Type: e.Name, Actions: e.all("action")}
	from := e
	if ref, ok := e.Attrs.Get("ref"); ok && d.shared[[2]string{e.Name, ref}] != nil {
		from = d.shared[[2]string{e.Name, ref}]
		r.Actions = append(from.all("action"), r.Actions...)
	}
	r.Name = primaryAttr(from)
	if r.Name == "" {
		r.Name = e.attr("ref")
	}
	for _, a := range e.Attrs {
		if strings.HasPrefix(a.Name, "__") {
			r.Policy = append(r.Policy, a)
		}
	}
	for _, a := range slices.Concat(from.Attrs, d.defaults[e.Name]) {
		if _, have := r.Attrs.Get(a.Name); !have && a.Name != "ref" && !strings.HasPrefix(a.Name, "__") {
			r.Attrs = append(r.Attrs, a)
		}
	}
	for _, h := range inheritedAttrs[e.Name] {
		if r.Get(h[0]) != "" {
			continue
		}
		for _, up := range slices.Backward(above) {
			if v := up.Get(h[1]); v != "" {
				r.Attrs = append(without(r.Attrs, h[0]), Attr{h[0], v})
				break
			}
		}
	}

	above = append(slices.Clone(above), r)
	for _, x := range e.Children {
		if x.Name != "action" { // an action belongs to the resource and is not a child resource
			r.Children = append(r.Children, d.resource(x, above))
		}
	}
	return r
}

// level is the start and stop order of a resource type among the children of a resource.
type level struct {
	kind        string
	start, stop int
}

// levels holds the ordering defined by rgmanager's agents, by parent type. Types that are not
// listed start last, in file order, and stop first.
var levels = map[string][]level{
	"service": {{"lvm", 1, 9}, {"fs", 2, 8}, {"clusterfs", 3, 7}, {"netfs", 4, 6}, {"nfsexport", 5, 5}, {"nfsclient", 6, 4},
		{"ip", 7, 2}, {"smb", 8, 3}, {"script", 9, 1}},
	"fs":        {{"fs", 1, 3}, {"clusterfs", 1, 3}, {"nfsexport", 3, 1}},
	"clusterfs": {{"fs", 1, 3}, {"clusterfs", 1, 3}, {"nfsexport", 3, 1}},
	"nfsserver": {{"nfsclient", 1, 2}, {"ip", 2, 1}},
}

const maxLevel = 9

// Levels returns the child types that have a defined order below the given type, with their start
// and stop levels. For example, below a service, "fs" has the levels 2 and 8.
func Levels(kind string) (types []string, start, stop []int) {
	for _, l := range levels[kind] {
		types, start, stop = append(types, l.kind), append(start, l.start), append(stop, l.stop)
	}
	return types, start, stop
}

// ResourceTypes returns the resource types that rgmanager knows, sorted.
func ResourceTypes() []string {
	return slices.Sorted(slices.Values(slices.DeleteFunc(slices.Clone(resources),
		func(s string) bool { return s == "action" || s == "ocf" })))
}

// Below returns the direct children of r in start order, or in stop order if stop is true.
func (r *Resource) Below(stop bool) []*Resource {
	if !stop {
		return r.order(func(l level) int { return l.start })
	}
	out := r.order(func(l level) int { return maxLevel + 1 - l.stop })
	slices.Reverse(out)
	return out
}

// Starts returns r and all of its descendants in the order in which rgmanager starts them.
func (r *Resource) Starts() []*Resource {
	out := []*Resource{r}
	for _, c := range r.Below(false) {
		out = append(out, c.Starts()...)
	}
	return out
}

// Stops returns r and all of its descendants in the order in which rgmanager stops them. This is
// not always the reverse of Starts.
func (r *Resource) Stops() []*Resource {
	var out []*Resource
	for _, c := range r.Below(true) {
		out = append(out, c.Stops()...)
	}
	return append(out, r)
}

// order returns the children that have a level, sorted by it, followed by the others in file order.
func (r *Resource) order(at func(level) int) []*Resource {
	rank := func(c *Resource) int {
		for i, l := range levels[r.Type] {
			if l.kind == c.Type {
				return at(l)*len(levels[r.Type]) + i
			}
		}
		return (maxLevel + 1) * len(levels["service"])
	}
	out := slices.Clone(r.Children)
	slices.SortStableFunc(out, func(a, b *Resource) int { return rank(a) - rank(b) })
	return out
}

// DomainOf returns the failover domain of a service. It returns nil if the service has no domain or
// names an undefined one, which rgmanager treats the same way.
func (c *Config) DomainOf(s Service) *Domain {
	if i := slices.IndexFunc(c.RM.Domains, func(d Domain) bool { return strings.EqualFold(d.Name, s.Domain) }); i >= 0 {
		return &c.RM.Domains[i]
	}
	return nil
}
