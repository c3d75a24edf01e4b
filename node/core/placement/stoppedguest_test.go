package placement

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestStoppedGuestDoesNotHoldItsGroup(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	a := w.add("a", "n1", "n2")
	bind(w.state, a, w.add("b", "n1", "n2"))
	for _, lun := range []int{1, 2} {
		w.sessions["n1"] = []api.Session{{Target: "iqn.t", Initiator: "qemu", LUNs: []int{lun}, Local: floating + ":3260"}}
		w.run(time.Second)
	}
	if err := w.paths().RefuseStranding(a, "n2"); err != nil {
		t.Error(err)
	}
	if codes, text := w.problems(); len(codes) > 0 {
		t.Errorf("got %v: %s", codes, text)
	}
}
