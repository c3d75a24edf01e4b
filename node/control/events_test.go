package control

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

func TestLastEvents(t *testing.T) {
	t.Parallel()
	e := newEvents()
	for _, kind := range []string{"a", "b", "c"} {
		e.add(api.Event{Kind: kind})
	}
	for _, c := range []struct {
		query  string
		status int
		kinds  string
	}{
		{"", http.StatusOK, "abc"},
		{"&last=2", http.StatusOK, "bc"},
		{"&last=0", http.StatusOK, ""},
		{"&last=5000", http.StatusOK, "abc"},
		{"&last=-1", http.StatusBadRequest, ""},
		{"&last=", http.StatusBadRequest, ""},
	} {
		w := httptest.NewRecorder()
		httpapi.RawHandler(api.RouteEvents, e.serve).ServeHTTP(w,
			httptest.NewRequestWithContext(t.Context(), http.MethodGet, api.PathEvents+"?follow=0"+c.query, nil))
		var kinds strings.Builder
		for line := range strings.Lines(w.Body.String()) {
			if data, ok := strings.CutPrefix(line, "data: "); ok {
				var event api.Event
				if err := json.Unmarshal([]byte(data), &event); err != nil {
					t.Fatal(err)
				}
				kinds.WriteString(event.Kind)
			}
		}
		if w.Code != c.status || kinds.String() != c.kinds {
			t.Errorf("%q: got status %d and events %q, want %d and %q", c.query, w.Code, kinds.String(), c.status, c.kinds)
		}
	}
}
