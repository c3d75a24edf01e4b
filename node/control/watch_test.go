package control

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// A stream reads its topics within the process, and shares them among all viewers.
func TestWatchableRoutes(t *testing.T) {
	t.Parallel()
	router := callersMember(t, callersCA(t), "n1").routes()
	for _, r := range api.Routes {
		if !r.Watchable() {
			continue
		}
		if got, err := router.ReadRoute(strings.NewReplacer("{", "", "}", "").Replace(r.Path)); err != nil || got.Path != r.Path {
			t.Errorf("%s is watchable, but has no handler for ReadLocal: %v", r.Pattern(), err)
		}
		if accessRules[r.Who].role != api.RoleViewer {
			t.Errorf("%s is watchable, but viewers may not call it", r.Pattern())
		}
	}
}
