package join

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// Status names what a fenced but running node still holds, instead of advising the operator to
// start the node.
func TestStatusListsHeldResources(t *testing.T) {
	t.Parallel()
	m, clock := newJoins(t)
	ask := func(found ...string) error {
		_, err := m.admitNode(t.Context(), admission{Node: "n2", BootID: "b", Format: clusterformat.Oldest, Incarnation: 1,
			Proof: kernelstate.Proof{Checked: []string{"services"}, Found: found}})
		return err
	}
	told := func() string {
		p := m.Status().HeldOut["n2"]
		return p.Cause + "; " + p.Action
	}
	m.must(t, members.Evict{Now: clock.Wall(), Node: "n2", Incarnation: 1, BootID: "b", Reason: "silent", By: "n1"})
	for _, status := range []members.Status{members.Evicted, members.Fenced} {
		if r, _ := m.Record("n2"); r.Status != status {
			t.Fatalf("n2 is %s, want %s", r.Status, status)
		}
		if err := ask("service web"); err == nil || !strings.Contains(err.Error(), "service web") {
			t.Errorf("%s: %v", status, err)
		}
		if s := told(); !strings.Contains(s, "service web") || !strings.Contains(s, "systemctl reboot") {
			t.Errorf("%s: status says %q", status, s)
		}
		if status == members.Fenced {
			continue
		}
		if err := m.Lead.Fenced(t.Context(), "n2", fencing.Evidence{Method: fencing.Manual, Operator: "t",
			Reason: "off"}); err != nil {
			t.Fatal(err)
		}
	}
	clock.Step(time.Minute)
	if _, still := m.Status().HeldOut["n2"]; still {
		t.Error("it was switched off, and status says that it runs")
	}
}

func TestAdmissionProblemsHaveCodes(t *testing.T) {
	t.Parallel()
	why := api.Errorf(api.CodeRefused, "", "refused")
	r := refusals{Refused: why, Doubles: map[string][]string{"n2": {"a", "b"}}}
	flapping, _ := r.heldOut("n2")
	got := append(r.problems("n2"), flapping, unclean{why: why}.problem("n2"), notAMember("n2", "n1"))
	for i, want := range []api.ProblemCode{api.ProblemNodeRefused, api.ProblemNodeCloned, api.ProblemNodeFlapping,
		api.ProblemNodeHoldsResources, api.ProblemNodeMembershipDiscarded} {
		if p := got[i]; p.Code != want || p.Kind != "node" || p.Name != "n2" {
			t.Errorf("got %+v, want the code %s for node n2", p, want)
		}
	}
}
