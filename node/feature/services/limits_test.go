package services

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// The services have no cluster, so a request that gets past the size check panics.
func TestExcessiveRequestsAreRefusedFirst(t *testing.T) {
	t.Parallel()
	s, names := &services{}, make([]string, 2000)
	add := func(q api.ServiceAdd) error {
		_, err := s.add(t.Context(), api.Principal{}, q)
		return err
	}
	edit := func(q api.ServiceEdit) error {
		_, err := s.edit(t.Context(), api.Principal{}, api.Named[api.ServiceEdit]{Body: q})
		return err
	}
	for want, err := range map[string]error{
		"10000 resources":     add(api.ServiceAdd{Name: "web", Resources: make([]api.ServiceResource, 10000)}),
		"2000 nodes":          add(api.ServiceAdd{Name: "web", Nodes: names}),
		"request_id has 1000": add(api.ServiceAdd{Name: "web", RequestID: strings.Repeat("x", 1000)}),
		"50000 parameters":    edit(api.ServiceEdit{Params: make([]api.ServiceParam, 50000)}),
		"2000 other services": edit(api.ServiceEdit{Policy: api.ServicePolicy{After: &names}}),
	} {
		if err == nil || api.AsError(err).Code != api.CodeUsage || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want a usage error with %q", err, want)
		}
	}
}
