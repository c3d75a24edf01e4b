package ipc

import "encoding/json"

// FeatureReports holds the per-feature reports of a worker or its node, by feature name.
type FeatureReports map[string]json.RawMessage

// Add adds the report of a feature. It does nothing if v is nil.
func (s *FeatureReports) Add(noun string, v any) {
	b, err := json.Marshal(v)
	if err != nil || string(b) == "null" {
		return
	}
	if *s == nil {
		*s = FeatureReports{}
	}
	(*s)[noun] = b
}
