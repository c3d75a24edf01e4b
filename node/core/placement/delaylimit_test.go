package placement

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// TestADelayEnds plays seconds. In 'd' a request is delayed, in 'a' it is admitted, and in '.' there is none.
func TestADelayEnds(t *testing.T) {
	t.Parallel()
	var d DelayLimit
	for i, want := range "dd.aa.a....ddda" {
		now := env.Boot(time.Hour).Add(time.Duration(i) * time.Second)
		if want != '.' && d.Delays(now, 3*time.Second) != (want == 'd') {
			t.Errorf("the request in second %d is not %q", i, want)
		}
	}
}
