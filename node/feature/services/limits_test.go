package services

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// The services have no cluster, so a request that gets past the size check panics.
func TestExcessiveRequestsAreRefusedFirst(t *testing.T) {
	t.Parallel()
	s, names := &services{}, make([]string, 2000)
	for want, c := range map[string]struct {
		handle func(*http.Request) (any, error)
		body   any
	}{
		"10000 resources":     {s.add, api.ServiceAdd{Name: "web", Resources: make([]api.ServiceResource, 10000)}},
		"2000 nodes":          {s.add, api.ServiceAdd{Name: "web", Nodes: names}},
		"request_id has 1000": {s.add, api.ServiceAdd{Name: "web", RequestID: strings.Repeat("x", 1000)}},
		"50000 parameters":    {s.edit, api.ServiceEdit{Params: make([]api.ServiceParam, 50000)}},
		"2000 other services": {s.edit, api.ServiceEdit{Policy: api.ServicePolicy{After: &names}}},
	} {
		b, err := json.Marshal(c.body)
		if err != nil {
			t.Fatal(err)
		}
		_, err = c.handle(httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(b)))
		if err == nil || api.AsError(err).Code != api.CodeUsage || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want a usage error with %q", err, want)
		}
	}
}
