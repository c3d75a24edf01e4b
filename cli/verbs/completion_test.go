package verbs

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// Earlier releases stored iSNS identifiers with C1 control characters.
func TestCompletionOmitsControlCharacters(t *testing.T) {
	t.Parallel()
	f := newFake(t, map[string]any{
		"GET " + api.PathISNSClients: listOf(api.ISNSClient{ID: "a\u009b2J"}, api.ISNSClient{ID: "array"}),
	})
	if got := f.runUntimed(t, "__complete", "isns", "remove", ""); got.out != "array\n:4\n" {
		t.Errorf("completions: %q", got.out)
	}
}
