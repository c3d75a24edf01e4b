package api

import "testing"

func TestRouteDeclaresItsFormat(t *testing.T) {
	t.Parallel()
	d := NewEndpoint[None, Done]("POST", "/v1/example", ForAdmins, routine.since(5, "examples")).Declaration
	if d.Format != 5 || d.Feature != "examples" || d.Browser != routine.Browser {
		t.Errorf("the route has the rules %+v", d.Rules)
	}
}
