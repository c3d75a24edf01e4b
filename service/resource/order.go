package resource

import (
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// ranks defines the start order of sibling resources. As in rgmanager, the type determines the
// order, not the position in the configuration. Types that are not listed start last, in
// configuration order.
var ranks = map[string]int{"volume": 1, "fs": 2, "ip": 7, "script": 9, "mariadb": last, "mysql": last}

const last = 10

func rank(r *service.Resource) int {
	if n, ok := ranks[r.Type]; ok {
		return n
	}
	return last
}

// placed is a resource together with its context in the tree.
type placed struct {
	*service.Resource
	volume string // volume of the nearest enclosing volume resource
}

// ordered returns the resources in start order, each after its parent. They stop in reverse order.
func ordered(rs []service.Resource, volume string) (out []placed) {
	at := make([]*service.Resource, len(rs))
	for i := range rs {
		at[i] = &rs[i]
	}
	slices.SortStableFunc(at, func(a, b *service.Resource) int { return rank(a) - rank(b) })
	for _, r := range at {
		below := volume
		if r.Type == "volume" {
			below = r.Params["volume"]
		}
		out = append(out, placed{r, volume})
		out = append(out, ordered(r.Children, below)...)
	}
	return out
}

// Text returns the labels of a service's resources in start order, separated by commas.
func Text(s *service.Spec) string {
	var out []string
	for _, r := range ordered(s.Resources, "") {
		out = append(out, label(r))
	}
	return strings.Join(out, ", ")
}

func label(r placed) string { return r.Type + ":" + r.Name }

// Flat returns the resources of a service as a flat list in start order. A filesystem that inherits
// its volume from an enclosing resource gets that volume as an explicit parameter.
func Flat(s *service.Spec) (out []service.Resource) {
	for _, r := range ordered(s.Resources, "") {
		x := service.Resource{Type: r.Type, Name: r.Name, Params: maps.Clone(r.Params), Timeouts: r.Timeouts,
			Secret: slices.Clone(r.Secret)}
		if r.Type == "fs" && r.volume != "" && x.Params["volume"] == "" && x.Params["device"] == "" {
			x.Params["volume"] = r.volume
		}
		out = append(out, x)
	}
	return out
}

// Ordered returns the resources of a service in start order.
func Ordered(s *service.Spec) (out []service.Resource) {
	for _, r := range ordered(s.Resources, "") {
		out = append(out, *r.Resource)
	}
	return out
}

// Nested returns a tree whose resources start in the order of the list. They are siblings as far
// as the ranks of their types allow, and the rest of the list is below the last sibling.
func Nested(list []service.Resource) []service.Resource {
	if len(list) == 0 {
		return nil
	}
	n := 1
	for n < len(list) && rank(&list[n-1]) <= rank(&list[n]) {
		n++
	}
	out := slices.Clone(list[:n])
	out[n-1].Children = Nested(list[n:])
	return out
}

// Insert adds a resource to a list in start order, before the first resource whose type starts
// later.
func Insert(list []service.Resource, r service.Resource) []service.Resource {
	i := slices.IndexFunc(list, func(x service.Resource) bool { return rank(&x) > rank(&r) })
	if i < 0 {
		i = len(list)
	}
	return slices.Insert(list, i, r)
}

// Changed returns the resources that an edit must stop and then start. In each configuration, these
// are the first resource that differs and all later ones. A changed timeout does not cause a
// restart.
func Changed(from, to *service.Spec) (stop, start *service.Spec) {
	a, b := Flat(from), Flat(to)
	n := 0
	for n < min(len(a), len(b)) && a[n].Type == b[n].Type && a[n].Name == b[n].Name && maps.Equal(a[n].Params, b[n].Params) {
		n++
	}
	return &service.Spec{Name: from.Name, Resources: Nested(a[n:])}, &service.Spec{Name: to.Name, Resources: Nested(b[n:])}
}
