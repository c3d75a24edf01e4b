// Package overview serves the documents that span all features: the summary, the list of tasks and
// the OpenAPI document. Other features contribute through Feature.Tasks and Feature.Summarize.
package overview

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// New returns the feature. The function current returns the status that users see, and features
// returns all features of the member.
func New(deps feature.Deps, current func(context.Context) api.Status, features func() []feature.Feature) feature.Feature {
	return feature.Feature{Routes: func(mux *httpapi.Router) {
		httpapi.Read(mux, api.RouteGetSummary, func(ctx context.Context, _ api.Principal, _ api.None) (api.Summary, error) {
			s := current(ctx)
			return summarize(&s, deps.View(ctx), features())
		})
		feature.ReadList(deps.View, mux, api.RouteListTasks, "TaskList", func(p status.View) []api.Task {
			return tasksOf(p, status.Volumes(p), features())
		})
		httpapi.Direct(mux, api.RouteOpenAPI, func(context.Context, api.Principal, api.None) (api.RawBody, error) {
			return api.RawBody(api.OpenAPI()), nil
		})
	}}
}
