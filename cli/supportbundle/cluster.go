package supportbundle

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// Cluster returns a source for each document that a viewer may read and whose route names no
// object. The API omits secrets from those documents.
func Cluster(client *api.Client) (out []Source) {
	viewer := []api.Who{api.ForReaders, api.ForReadersAndTenants, api.ForReadersAndTokens}
	// These routes describe the caller or the API, preview an action, or repeat other routes.
	skipped := []string{api.PathSelf, api.PathWebSession, api.PathOpenAPI, api.PathForce, api.PathWatch, "/readyz"}
	queries := map[string]string{api.PathEvents: "?follow=0", api.PathAudit: "?limit=1000"}
	for _, route := range api.Routes {
		if route.Method != http.MethodGet || !slices.Contains(viewer, route.Who) ||
			strings.Contains(route.Path, "{") || slices.Contains(skipped, route.Path) {
			continue
		}
		name := strings.ReplaceAll(strings.Trim(strings.TrimPrefix(route.Path, "/v1/"), "/"), "/", "-")
		if route.Out == nil || route.Path == api.PathEvents {
			name += ".txt"
		} else {
			name += ".json"
		}
		out = append(out, Source{Name: "cluster/" + name, Read: func(ctx context.Context) ([]byte, error) {
			return api.Get[api.RawBody](ctx, client, route.Path+queries[route.Path])
		}})
	}
	return out
}
