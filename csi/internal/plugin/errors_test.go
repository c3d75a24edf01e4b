package plugin

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestAdviceForPendingClaim(t *testing.T) {
	for _, err := range []error{api.Errorf(api.CodeUsage, "", "invalid"),
		api.Errorf(api.CodeUsage, "omit --size", "too small").WithReason(api.ReasonTooSmall)} {
		if got := Status(err).Message(); !strings.Contains(got, "create it again") {
			t.Errorf("got %q, want the advice to create the claim again", got)
		}
	}
}
