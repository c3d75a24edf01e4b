package placement

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestJoiningNeedsACommonNode(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	a, near, far := w.add("a", "n2", "n3"), w.add("near", "n1", "n3"), w.add("far", "n1")
	bind(w.state, a)
	export(w.state, "iqn.near", near)
	export(w.state, "iqn.far", far)
	export(w.state, "iqn.scattered", far, w.add("other", "n2"))
	pinned := w.add("pinned", "n1", "n2")
	pinned.Config.Preferred, pinned.Stay = "n1", true
	unrecorded := &storage.Volume{Name: "new"}
	unrecorded.Config.ISR = []string{"n1"}
	clone := w.add("clone", "n1", "n2")
	clone.Origin, clone.Filling = &storage.Origin{Volume: "lost"}, []string{"n2"}
	p := &w.paths().view.ReplicaInput
	for name, c := range map[string]struct {
		err  error
		next string // empty if the change is allowed
	}{
		"a LUN with a common node":    {RefuseLUN(p, "iqn.t", near), ""},
		"a LUN without one":           {RefuseLUN(p, "iqn.t", far), "clusteradm volume replica add far n2"},
		"a new volume without one":    {RefuseLUN(p, "iqn.t", unrecorded), "create the volume on n2 or n3"},
		"a LUN with a pin elsewhere":  {RefuseLUN(p, "iqn.t", pinned), "clusteradm volume handover pinned --to n1"},
		"a clone that is unreadable":  {RefuseLUN(p, "iqn.t", clone), "clusteradm status"},
		"a LUN of an unbound target":  {RefuseLUN(p, "iqn.far", a), ""},
		"a target with a common node": {RefuseAddresses(p, "iqn.near", []string{floating}), ""},
		"a target without one":        {RefuseAddresses(p, "iqn.far", []string{floating}), "clusteradm volume replica add far n2"},
		"an address without hosts":    {RefuseAddresses(p, "iqn.scattered", []string{"192.0.2.51"}), ""},
	} {
		if (c.err == nil) != (c.next == "") || c.err != nil && !strings.HasPrefix(api.AsError(c.err).Next, c.next) {
			t.Errorf("%s: got %+v, want the hint %q", name, c.err, c.next)
		}
	}
}

func TestSplitByACloneKeepsTheCommonNode(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	clone := w.add("clone", "n1", "n2")
	clone.Origin, clone.Filling = &storage.Origin{Volume: "lost"}, []string{"n2"}
	bind(w.state, w.add("a", "n2", "n3"), clone)
	if far := w.add("far", "n1"); RefuseLUN(&w.paths().view.ReplicaInput, "iqn.t", far) == nil {
		t.Error("the LUN was accepted, although the group would stay split after the source returns")
	}
}

func TestFailoverWarning(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	bind(w.state, w.add("a", "n1", "n2", "n3"), w.add("b", "n1", "n2"), w.add("c", "n1"))
	if b, c := FailoverWarning(w.state, "b"), FailoverWarning(w.state, "c"); b != "" || !strings.Contains(c, "no replica on n2") {
		t.Errorf("the warnings are %q and %q", b, c)
	}
}
