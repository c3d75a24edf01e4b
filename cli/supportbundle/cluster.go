package supportbundle

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// Cluster returns a source for each document that a viewer may read and whose route names no
// object. The API omits secrets from those documents.
func Cluster(client *api.Client) (out []Source) {
	viewer := []api.Who{api.ForReaders, api.ForReadersAndTenants, api.ForReadersAndTokens}
	// These routes describe the caller or the API, preview an action, or repeat other routes.
	skipped := []*api.Declaration{api.RouteGetSelf.Declaration, api.RouteGetWebSession.Declaration, api.RouteOpenAPI.Declaration,
		api.RoutePlanForcedQuorum.Declaration, api.RouteWatch.Declaration, api.RouteReadyz.Declaration}
	queries := map[*api.Declaration]url.Values{
		api.RouteEvents.Declaration:    api.RouteEvents.With(api.EventQuery{Follow: new(false)}).Query,
		api.RouteListAudit.Declaration: api.ListQuery{Limit: 1000}.Values(),
	}
	for _, route := range api.Routes {
		if route.Method != http.MethodGet || !slices.Contains(viewer, route.Who) ||
			strings.Contains(route.Path, "{") || slices.Contains(skipped, route.Declaration()) {
			continue
		}
		name := strings.ReplaceAll(strings.TrimPrefix(route.Path[1:], "v1/"), "/", "-")
		if route.Out == nil || route.Streams() {
			name += ".txt"
		} else {
			name += ".json"
		}
		request := api.Request[api.RawBody]{Method: route.Method, Path: route.Path, Query: queries[route.Declaration()]}
		out = append(out, Source{Name: "cluster/" + name, Read: func(ctx context.Context) ([]byte, error) {
			return request.Send(ctx, client)
		}})
	}
	return out
}
