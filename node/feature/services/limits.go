package services

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
)

const (
	// maxListed limits each list of a request. No valid service needs nearly as many entries.
	maxListed = 1000
	// maxRequestID limits the ID that is stored with a service, in bytes.
	maxRequestID = 256
)

// checkRequestSize refuses an excessive request before it is applied, because applying it takes
// quadratic time and blocks other edits. resource.CheckNew limits the resulting service.
func checkRequestSize(id string, resources []api.ServiceResource, q *api.ServiceEdit) error {
	if len(id) > maxRequestID {
		return api.Errorf(api.CodeUsage, "", "request_id has %d bytes; the limit is %d", len(id), maxRequestID)
	}
	for _, r := range slices.Concat(resources, q.Add) {
		if len(r.Secret) > maxListed {
			return api.Errorf(api.CodeUsage, "", "resource %.64q lists %d secret parameters; the limit is %d", r.Name,
				len(r.Secret), maxListed)
		}
		for _, key := range r.Secret { // a misspelled name would leave the intended parameter in cleartext
			if _, has := r.Params[key]; !has {
				return api.Errorf(api.CodeUsage, "", "resource %.64q lists %.64q as secret, but has no such parameter",
					r.Name, key)
			}
		}
	}
	length := func(list *[]string) int {
		if list == nil {
			return 0
		}
		return len(*list)
	}
	for _, list := range []struct {
		what  string
		count int
	}{
		{"resources", max(len(resources)+len(q.Add), len(q.Remove), len(q.Order))},
		{"parameters", len(q.Params)},
		{"timeouts", len(q.Timeouts)},
		{"release series", len(q.Series)},
		{"nodes", max(length(q.Nodes), length(q.Policy.Prefer))},
		{"other services", max(length(q.Policy.After), length(q.Policy.ApartFrom))},
	} {
		if list.count > maxListed {
			return api.Errorf(api.CodeUsage, "clusteradm service add --help",
				"the request lists %d %s; the limit is %d", list.count, list.what, maxListed)
		}
	}
	return nil
}
