package ipc

import "encoding/json"

// Said holds the per-feature reports of a worker or its node, by feature name.
type Said map[string]json.RawMessage

// Say adds the report of a feature. It does nothing if v is nil.
func (s *Said) Say(noun string, v any) {
	b, err := json.Marshal(v)
	if err != nil || string(b) == "null" {
		return
	}
	if *s == nil {
		*s = Said{}
	}
	(*s)[noun] = b
}
