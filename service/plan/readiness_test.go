package plan

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// withUnready returns a cluster of three nodes, in which the listed nodes are not ready for s.
func withUnready(unready string, s *service.Service) Cluster {
	c := threeVoters(nodes("n1", "n2", "n3"), "n1 n2", s)
	c.Unready = map[string]map[string]string{s.Name: {}}
	for node := range strings.FieldsSeq(unready) {
		c.Unready[s.Name][node] = "too old"
	}
	return c
}

func TestUnreadyNodes(t *testing.T) {
	t.Parallel()
	drained := withUnready("n2 n3", one("a", on("n1")))
	drained.Nodes[0].Drained = true
	for name, c := range map[string]struct {
		cluster    Cluster
		step, wait string
	}{
		"come last":                  {withUnready("n1 n2", one("a", database(false))), "[start a on n1]", ""},
		"yield to a worse rank":      {withUnready("n1", one("a", database(false))), "[start a on n2]", ""},
		"attract no failback":        {withUnready("n1", one("a", database(true), on("n2"))), "[]", ""},
		"get no service of a drain":  {drained, "[]", "no other node can run the service: n2, n3: too old"},
		"obey the operator's choice": {withUnready("n2", one("a", on("n1"), to("n2"))), "[stop a on n1: it is moving to n2]", ""},
	} {
		if p := Next(c.cluster); fmt.Sprint(p.Steps) != c.step || !strings.Contains(p.Waits["a"].Why, c.wait) {
			t.Errorf("unready nodes %s: %+v", name, p)
		}
	}
}

func TestPredictionAndWarningKnowUnreadyNodes(t *testing.T) {
	t.Parallel()
	for unready, want := range map[string]string{"": "n2", "n2": "n3", "n2 n3": ""} {
		c := withUnready(unready, one("a", on("n1")))
		after, err := If(c, "n1 down")
		if err != nil {
			t.Fatal(err)
		}
		st, left := Settled(after)
		got := ""
		if o := st.Services["a"].Owner; o != nil {
			got = o.Node
		}
		lost := LostStandby(c)["a"]
		if got != want || strings.Contains(left.Waits["a"].Why, "too old") != (want == "") || (lost != "") != (want == "") {
			t.Errorf("unready %q: runs on %q; %+v; lost standby: %q", unready, got, left.Waits, lost)
		}
	}
}

// A service that only waits for its disk is not restarted, and its node is not fenced.
func TestAServiceWaitsForAVolumeBelowItsDiskAndForANewCheck(t *testing.T) {
	t.Parallel()
	for _, p := range []service.Phase{service.Failed, service.Stuck} {
		c := threeVoters(nodes("n1", "n2", "n3"), "n4", one("a", mounts("/dev/loop0"), on("n1", phase(p))))
		c.Site.Volumes[0].UUID, c.VolumesBelow = "id", map[string][]string{"a": {"id"}}
		if next := Next(c); len(next.Steps) > 0 || len(WithoutVolume(c)) != 1 {
			t.Errorf("%s, and the volume is down: %+v", p, next)
		}
		c.Site.Up["n4"], c.Rechecking = true, map[string]bool{"a": true}
		if next := Next(c); len(next.Steps) > 0 || len(WithoutVolume(c)) != 0 {
			t.Errorf("%s, and the volume has returned: %+v", p, next)
		}
		c.Rechecking = nil
		if next := Next(c); len(next.Steps) != 1 {
			t.Errorf("still %s after new checks: %+v", p, next)
		}
	}
}
