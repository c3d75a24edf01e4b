package plan

import (
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// threeVoters returns a cluster of n1, n2 and n3 with the volume db on the given nodes.
func threeVoters(n []Node, inSync string, all ...*service.Service) Cluster {
	c := Cluster{Nodes: n, Now: now, Services: &service.State{Services: map[string]*service.Service{}},
		Site: Site{Up: map[string]bool{}, Voters: []string{"n1", "n2", "n3"},
			Volumes: []Volume{{Name: "db", InSync: strings.Fields(inSync)}}}}
	for _, x := range n {
		c.Site.Up[x.Name] = x.Up
	}
	for _, s := range all {
		c.Services.Services[s.Name] = s
	}
	return c
}

func onVolume(s *service.Service) {
	s.Resources = []service.Resource{{Type: "fs", Name: "fs", Params: map[string]string{"volume": "db", "directory": "/srv"}}}
}

// A service hangs while the writes of its volume wait, and neither a restart nor a fence ends that.
func TestAVolumeBelowItsMinimum(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		inSync string
		s      *service.Service
		steps  int
	}{
		"failed":          {"n2", one("a", onVolume, on("n1", phase(service.Failed))), 0},
		"stuck":           {"n2", one("a", onVolume, on("n1", phase(service.Stuck))), 0},
		"needed replica":  {"n1 n2", one("a", on("n1", phase(service.Stuck))), 0},
		"spare replica":   {"n1 n2 n3", one("a", on("n1", phase(service.Stuck))), 1},
		"enough replicas": {"n2 n3", one("a", onVolume, on("n1", phase(service.Failed))), 1},
	} {
		c := threeVoters(nodes("n1", "n2", "n3"), x.inSync, x.s)
		c.Site.Volumes[0].MinInSync = 2
		if p := Next(c); len(p.Steps) != x.steps {
			t.Errorf("%s: got %+v", name, p)
		}
	}
}

func TestAStuckServiceGetsNoVitalNodeFenced(t *testing.T) {
	t.Parallel()
	stuck := func(name, node string) *service.Service { return one(name, on(node, phase(service.Stuck))) }
	pair := threeVoters(nodes("n1", "n2"), "n1 n2", stuck("a", "n1"))
	pair.Site.Voters = []string{"n1", "n2"}
	reboot := threeVoters(nodes("n1", "n2", "n3"), "n1 n2", stuck("a", "n1"))
	reboot.Nodes[2].Leaving = true
	withArbiter := pair
	withArbiter.Site.Arbiter = true
	for name, c := range map[string]struct {
		cluster Cluster
		fenced  []string
		why     string
	}{
		"all is well": {threeVoters(nodes("n1", "n2", "n3"), "n1 n2", stuck("a", "n1")), []string{"n1"},
			"is being fenced"},
		"another voter is down": {threeVoters(nodes("n1", "n2", "-n3"), "n1 n2", stuck("a", "n1")), nil, "would lose its quorum"},
		"the last replica": {threeVoters(nodes("n1", "n2", "n3"), "n1", stuck("a", "n1")), nil,
			"last in-sync replica of volume db"},
		"two nodes are stuck": {threeVoters(nodes("n1", "n2", "n3"), "n3", stuck("0", "n2"), stuck("a", "n1")),
			[]string{"n2"}, "would lose its quorum"},
		"a voter shuts down":     {reboot, nil, "would lose its quorum"},
		"two voters":             {pair, nil, "would lose its quorum"},
		"two voters and arbiter": {withArbiter, []string{"n1"}, "is being fenced"},
	} {
		p := Next(c.cluster)
		var fenced []string
		for _, s := range p.Steps {
			fenced = append(fenced, s.Node)
		}
		if w := p.Waits["a"]; !slices.Equal(fenced, c.fenced) || !strings.Contains(w.Why, c.why) {
			t.Errorf("%s: fenced %v: %+v", name, fenced, w)
		}
	}
}

// A service whose volume is down would hang in its stop, and fail to start on every node.
func TestAServiceWaitsForItsVolume(t *testing.T) {
	t.Parallel()
	for _, s := range []*service.Service{one("a", onVolume), one("a", onVolume, on("n1", phase(service.Failed)))} {
		if p := Next(threeVoters(nodes("n1", "n2", "-n3"), "n3", s)); len(p.Steps) > 0 || p.Waits["a"].For != ForVolume {
			t.Errorf("%+v", p)
		}
	}
}

func TestAPredictionKnowsQuorumFencingAndReplicas(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		what, inSync   string
		data           func(*service.Service)
		power, targets bool
		then, why      string
	}{
		{"n2 down", "n1 n2", onVolume, false, true, "n1", ""},
		{"n2 down", "n1 n2", mounts("/dev/sdb"), true, false, "n1", ""},
		{"n2 down, n3 down", "n1 n2", onVolume, true, true, "", "no quorum"},
		{"n2 down", "n2", onVolume, true, true, "", "in-sync replica of volume db is down"},
		{"n3 down", "n3", onVolume, true, true, "", "in-sync replica of volume db is down"},
		{"n2 down", "n1", mounts("/dev/sdb"), false, true, "", "may still write to /dev/sdb"},
		{"n2 down", "n1", address("192.0.2.1"), false, false, "", "an operator must confirm"},
	} {
		cluster := threeVoters(nodes("n1", "n2"), c.inSync, one("a", on("n2"), c.data))
		cluster.Site.Up["n3"] = true // it votes and stores, but runs no services
		cluster.Nodes[1].Power, cluster.Site.TargetFencing = c.power, c.targets
		after, err := If(cluster, c.what)
		if err != nil {
			t.Fatal(err)
		}
		st, left := Settled(after)
		then := ""
		if o := st.Services["a"].Owner; o != nil {
			then = o.Node
		}
		if why := left.Waits["a"].Why; then != c.then || !strings.Contains(why, c.why) || c.why == "" && why != "" {
			t.Errorf("%s, in sync on %s: runs on %q: %s", c.what, c.inSync, then, why)
		}
	}
}

func TestASuspendedServiceStopsAndDoesNotStart(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		s    *service.Service
		stop bool
		want Do
	}{
		"running":                 {one("a", on("n1")), true, Stop},
		"frozen":                  {one("a", on("n1"), frozen), true, Stop},
		"its volume is gone":      {one("a", on("n1")), false, ""},
		"stopped":                 {one("a"), true, ""},
		"stopped, without volume": {one("a"), false, ""},
	} {
		c := threeVoters(nodes("n1", "n2", "n3"), "n1", x.s)
		c.Suspended = map[string]Suspension{"a": {Why: "n2 stops", Volume: "db", Stop: x.stop}}
		if p := Next(c); len(p.Steps) != min(1, len(x.want)) || x.want != "" && (p.Steps[0].Do != x.want || p.Steps[0].To != "n1") {
			t.Errorf("%s: got %+v", name, p)
		}
	}
}
