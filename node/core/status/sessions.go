package status

import "github.com/blockhouse-san/blockhouse/api"

// Sessions returns the sessions of all nodes. For a node that responded to a direct query, it uses
// the response in asked. For any other node it uses the sessions from the last lease renewal, which
// may be a second old.
func Sessions(renewed []api.Session, asked []api.NodeStats) []api.Session {
	out, answered := []api.Session{}, map[string]bool{}
	for _, n := range asked {
		if n.Error != "" {
			continue
		}
		answered[n.Node] = true
		for _, s := range n.Sessions {
			s.Node = n.Node
			out = append(out, s)
		}
	}
	for _, s := range renewed {
		if !answered[s.Node] {
			out = append(out, s)
		}
	}
	return out
}
