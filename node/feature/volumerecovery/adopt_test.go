package volumerecovery

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// An adoption without a member's files could make an old replica the only in-sync one.
func TestAdoptionWaitsForEveryActiveNode(t *testing.T) {
	t.Parallel()
	m, _, _ := threeCopies(t) // no request reaches n2 or n3
	_, err := m.findLost(t.Context(), "old", "")
	if err == nil || api.AsError(err).Code != api.CodeRefused || !strings.Contains(err.Error(), "n2 and n3 did not respond") {
		t.Errorf("got %v", err)
	}
}
