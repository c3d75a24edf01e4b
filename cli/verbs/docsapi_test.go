package verbs

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// The reference lists the allowed callers of each route, and defines the terms that it uses for
// them.
func TestReferenceOfTheAPI(t *testing.T) {
	t.Parallel()
	var b strings.Builder
	if err := writeAPI(&b); err != nil {
		t.Fatal(err)
	}
	for _, r := range api.Routes {
		if !strings.Contains(b.String(), "| `"+r.Pattern()+"` | "+string(r.Who)+" |") ||
			!strings.Contains(b.String(), "- **"+string(r.Who)+"**: ") {
			t.Errorf("%s, for %s, is not explained", r.Pattern(), r.Who)
		}
	}
	if !strings.Contains(b.String(), "| `GET /v1/nodes` | readers |  |  |  | List[Node] |") {
		t.Errorf("documents are not named:\n%s", b.String())
	}
}
