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
// returns all features of the member. The function mayCall checks a caller's right to a route.
func New(deps feature.Deps, current func(context.Context) api.Status, features func() []feature.Feature,
	mayCall func(httpapi.Caller, api.Who) error) feature.Feature {
	return feature.Feature{Routes: func(mux *httpapi.Router) {
		httpapi.Read(mux, api.RouteGetSummary, func(ctx context.Context, _ api.Principal, _ api.None) (api.Summary, error) {
			s := current(ctx)
			return summarize(&s, deps.View(ctx), features())
		})
		feature.ReadList(deps.View, mux, api.RouteListTasks, "TaskList", func(p status.View) []api.Task {
			return tasksOf(p, status.Volumes(p), features())
		})
		httpapi.Read(mux, api.RouteGetTask, func(ctx context.Context, _ api.Principal, q api.ByID) (api.Task, error) {
			return findTask(deps.View(ctx), features(), q.ID)
		})
		httpapi.Change(mux, api.RouteStopTask, func(ctx context.Context, _ api.Principal, q api.ByID) (api.Done, error) {
			p := deps.View(ctx)
			t, err := findTask(p, features(), q.ID)
			if err != nil {
				return api.Done{}, err
			}
			return stopper{mux, mayCall}.stop(ctx, p, t)
		})
		httpapi.Direct(mux, api.RouteOpenAPI, func(context.Context, api.Principal, api.None) (api.RawBody, error) {
			return api.RawBody(api.OpenAPI()), nil
		})
	}}
}
