package plan

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// n3 is down, so n1 is not fenced for the failed stop, and service a stays on n1 until an operator
// acts.
func TestAStuckServiceDoesNotReserveItsDestination(t *testing.T) {
	t.Parallel()
	stuck := on("n1", phase(service.Stuck), func(o *service.Owner) { o.Stop = "it moves to n2" })
	for name, all := range map[string][]*service.Service{
		"a is exclusive":    {one("a", stuck, to("n2"), exclusive), one("b")},
		"b is exclusive":    {one("a", stuck, to("n2")), one("b", exclusive)},
		"b is apart from a": {one("a", stuck, to("n2")), one("b", apartFrom("a"))},
	} {
		p := Next(threeVoters(nodes("n1", "n2", "-n3"), "n1 n2", all...))
		if len(p.Steps) != 1 || p.Steps[0].String() != "start b on n2" {
			t.Errorf("%s: b does not start on the empty node n2: %v: %s", name, p.Steps, p.Waits["b"].Why)
		}
	}
}
