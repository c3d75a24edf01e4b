package targets

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func TestDuplicateInitiatorAdvice(t *testing.T) {
	t.Parallel()
	var l lease.Seen
	l.Left = time.Second
	l.Sessions = []api.Session{{Target: "multipath", Initiator: "h", Address: "192.0.2.1:1"},
		{Target: "multipath", Initiator: "h", Address: "192.0.2.2:1"}}
	for i := range 100 {
		l.Sessions = append(l.Sessions, api.Session{Target: "t", Initiator: fmt.Sprint("clone", i), Rivals: []string{"a1", "a2"}})
	}
	got := duplicateInitiatorAdvice(status.View{Leases: map[string]lease.Seen{"n1": l, "n2": l}})
	if len(got) != 1 || got[0].Code != api.ProblemTargetDuplicateInitiator || got[0].Name != "t" ||
		strings.Count(got[0].What, "clone") != maxDuplicateNames || strings.Count(got[0].What, "a2") != maxDuplicateNames {
		t.Errorf("got %+v", got)
	}
}
