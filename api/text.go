package api

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Order returns a one-line description of the node's fence methods in the order in which they are
// tried. Equal descriptions mean equal methods.
func (m FenceMethods) Order() string {
	s := []string{"target"}
	for _, x := range m.Methods {
		var us []string
		for _, u := range x.Uses {
			t := u.Device
			if u.Plug != "" {
				t += ":" + u.Plug
			}
			if u.Action != "" {
				t = u.Action + " " + t
			}
			for _, k := range slices.Sorted(maps.Keys(u.Params)) {
				t += fmt.Sprintf(" %s=%q", k, u.Params[k])
			}
			if u.DelayNS > 0 {
				t += " delay=" + u.DelayNS.String()
			}
			us = append(us, t)
		}
		s = append(s, x.Name+" ("+strings.Join(us, " and ")+")")
	}
	return strings.Join(append(s, "manual"), ", ")
}
