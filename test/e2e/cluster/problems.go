package cluster

import "github.com/blockhouse-san/blockhouse/api"

// Problem returns the first problem in s that has the given code and concerns the named object, or
// nil if there is none. The name is empty for a problem of the whole cluster.
func Problem(s api.Status, code api.ProblemCode, name string) *api.Problem {
	for i, p := range s.Problems {
		if p.Code == code && p.Name == name {
			return &s.Problems[i]
		}
	}
	return nil
}
