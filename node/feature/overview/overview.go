// Package overview serves the documents that span all features: the summary, the list of tasks and
// the OpenAPI document. Other features contribute through Feature.Tasks and Feature.Summarize.
package overview

import (
	"context"
	"io"
	"net/http"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// New returns the feature. The function current returns the status that users see, and features
// returns all features of the member.
func New(deps feature.Deps, current func(context.Context) api.Status, features func() []feature.Feature) feature.Feature {
	return feature.Feature{Routes: func(mux *httpapi.Router) {
		mux.Read(api.PathSummary, func(r *http.Request) (any, error) {
			s := current(r.Context())
			return summarize(&s, deps.View(r.Context()), features())
		})
		feature.ReadList(deps.View, mux, api.PathTasks, "TaskList", func(p status.View) []api.Task {
			return tasksOf(p, status.Volumes(p), features())
		})
		mux.HandleFunc("GET "+api.PathOpenAPI, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, api.OpenAPI()) // fails only if the client is gone
		})
	}}
}
