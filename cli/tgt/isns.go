package tgt

import (
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// registration returns the iSNS registration settings under tgtadm's parameter names.
func (s *session) registration() (map[string]string, error) {
	r, err := api.Call(s.ctx, s.cl, api.RouteGetISNSRegistration, api.None{})
	on := "Off"
	if r.Enabled {
		on = "On"
	}
	return map[string]string{"iSNS": on, "iSNSServerIP": r.Address, "iSNSServerPort": strconv.Itoa(r.Port)}, err
}

// register changes one iSNS setting. It only records the setting; no target waits for the iSNS
// server.
func (s *session) register(name, value string) error {
	var q api.ISNSRegister
	on := strings.EqualFold(value, "on")
	switch name {
	case "iSNS", "iSNSAccessControl":
		if !on && !strings.EqualFold(value, "off") {
			return invalid("%s %q: must be On or Off", name, value)
		}
		if name == "iSNSAccessControl" {
			if on {
				return invalid("%s On: "+noISNSAccessControl+"use --op bind --mode target", name, "any target")
			}
			return nil
		}
		q.Enabled = &on
	case "iSNSServerIP":
		q.Address = &value
	case "iSNSServerPort":
		port, err := strconv.Atoi(value)
		if err != nil {
			return invalid("%s %q: must be a port number", name, value)
		}
		q.Port = &port
	}
	_, err := api.Call(s.ctx, s.cl, api.RouteSetISNSRegistration, q)
	return refusal(err, nil)
}

// isnsOrder returns the settings sorted so that the server address precedes the settings that
// depend on it.
func isnsOrder(kv [][2]string) [][2]string {
	order := []string{"iSNSServerIP", "iSNSServerPort", "iSNS"}
	kv = slices.Clone(kv)
	slices.SortStableFunc(kv, func(a, b [2]string) int { return slices.Index(order, a[0]) - slices.Index(order, b[0]) })
	return kv
}
