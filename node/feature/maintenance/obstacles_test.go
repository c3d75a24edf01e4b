package maintenance

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// threeNodes returns a healthy cluster led by n3. Its only volume has the primary n1 and a second
// replica on n2, and one initiator is logged in to both nodes.
func threeNodes() *status.View {
	p := &status.View{Members: &members.State{Members: map[string]*members.Record{}}, Locks: &lockspace.State{},
		Leases: map[string]lease.Seen{}, Drained: map[string]time.Time{},
		Raft: status.Raft{Leader: "n3", Voters: []string{"n1", "n2", "n3"}},
		Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": {Name: "v", State: storage.Ready,
			Config: replica.Config{UUID: "u", Primary: "n1", ISR: []string{"n1", "n2"}}}}}}
	for _, n := range p.Raft.Voters {
		p.Members.Members[n] = &members.Record{Name: n, Status: members.Member}
		p.Leases[n] = lease.Seen{Renewed: true, Left: time.Second, Renewal: lease.Renewal{
			Workers:  map[string]api.Worker{"storage": {State: "serving"}},
			Sessions: []api.Session{{Target: "t", Initiator: "host"}},
			Volumes:  []ipc.VolumeReport{{UUID: "u", State: "serving", Replica: &replica.State{Role: core.Standby}}}}}
	}
	return p
}

func withLUN(p *status.View) *topology {
	p.Storage.Targets = map[string]*storage.Target{"t": {IQN: "t", LUNs: map[int]*storage.LUN{0: {Target: "t", Volume: "u"}}}}
	return newTopology(p)
}

// kinds returns the kinds of obstacles, with a question mark after each temporary one.
func kinds(found []api.Obstacle) (out []string) {
	for _, b := range found {
		out = append(out, string(b.Kind)+map[bool]string{true: "?"}[b.Temporary])
	}
	return out
}

func unchanged(*status.View)       {}
func singleReplica(p *status.View) { p.Storage.Volumes["u"].Config.ISR = []string{"n1"} }
func n2IsDown(p *status.View)      { p.Members.Members["n2"].Status = members.Fenced }
func singlePath(p *status.View)    { p.Leases["n2"].Sessions[0].Target = "other" }
func n1Hangs(p *status.View)       { p.Leases["n1"].Volumes[0].Error = "the disk hangs" }
func n2Stops(p *status.View)       { p.Stopping = map[string]bool{"n2": true} }
func n1Mounts(p *status.View) {
	l := p.Leases["n1"]
	l.Mounts = []string{"c:fs"}
	p.Leases["n1"] = l
}

func TestObstaclesToStoppingANode(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		node   string
		change func(*status.View)
		want   []string
	}{
		"a secondary":            {"n2", unchanged, nil},
		"the primary":            {"n1", unchanged, []string{"primary?"}},
		"the leader":             {"n3", unchanged, []string{"leader?"}},
		"the only replica":       {"n1", singleReplica, []string{"last_replica"}},
		"the only path":          {"n1", singlePath, []string{"last_path"}},
		"the other node is down": {"n1", n2IsDown, []string{"quorum", "last_replica"}},
		"the other node stops":   {"n1", n2Stops, []string{"quorum?", "last_replica?"}},
		"a mount":                {"n1", n1Mounts, []string{"primary?", "mount"}},
		"the other node is drained": {"n2", func(p *status.View) { p.Drained["n1"] = time.Unix(1, 0) },
			[]string{"quorum", "last_replica"}},
		"the new primary is not ready": {"n2", func(p *status.View) { p.Leases["n1"].Volumes[0].State = "standby" },
			[]string{"primary?"}},
		"the primary's disk hangs": {"n2", n1Hangs, []string{"primary?"}},
		"the primary is suspended": {"n2", func(p *status.View) { p.Leases["n1"].Volumes[0].Replica.Role = core.Suspended },
			[]string{"primary?"}},
		"the other replica is suspended": {"n1", func(p *status.View) { p.Leases["n2"].Volumes[0].Replica.Role = core.Suspended },
			[]string{"last_replica?"}},
		"the other replica has failed": {"n1", func(p *status.View) { p.Leases["n2"].Volumes[0].State = "failed" },
			[]string{"last_replica?"}},
		"the other replica still needs a lost source": {"n1", func(p *status.View) {
			v := p.Storage.Volumes["u"]
			v.Origin, v.Filling = &storage.Origin{Volume: "lost"}, []string{"n2"}
		}, []string{"last_replica"}},
		"the volume requires the replica": {"n2", func(p *status.View) { p.Storage.Volumes["u"].Config.MinInSync = 2 },
			[]string{"last_replica"}},
		"two voters": {"n2", func(p *status.View) { p.Raft.Voters = []string{"n2", "n3"} }, []string{"quorum"}},
		"two voters and an arbiter": {"n2", func(p *status.View) {
			p.Raft.Voters, p.Arbiter = []string{"n2", "n3"}, &api.Arbiter{State: api.ArbiterReady}
		}, nil},
	} {
		p := threeNodes()
		c.change(p)
		found := slices.Concat(quorumObstacles(p, status.Nodes(*p), c.node), volumeObstacles(withLUN(p), c.node),
			kernelLockObstacles(p, c.node))
		if !slices.Equal(kinds(found), c.want) {
			t.Errorf("%s: got %+v, want %v", name, found, c.want)
		}
	}
}

func TestObstaclesToRestartingWorkers(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change     func(*status.View)
		allowPause bool
		moves      int
		want       []string
	}{
		"a replicated volume":      {unchanged, false, 1, nil},
		"the only replica":         {singleReplica, false, 0, []string{"last_replica"}},
		"a pause is allowed":       {singleReplica, true, 0, nil},
		"the only path":            {singlePath, true, 0, []string{"last_path"}},
		"a mount":                  {n1Mounts, true, 1, []string{"mount"}},
		"another node is down":     {n2IsDown, true, 0, []string{"node", "last_replica"}},
		"another node stops":       {n2Stops, true, 0, []string{"node?", "last_replica?"}},
		"a replica is not open":    {func(p *status.View) { p.Leases["n2"].Volumes[0].Replica = nil }, false, 1, []string{"resync?"}},
		"the primary's disk hangs": {n1Hangs, false, 1, []string{"primary?"}},
	} {
		p := threeNodes()
		c.change(p)
		r := restartOfN1(c.allowPause, "storage", "locks")
		moves := r.plan(withLUN(p))
		if found := append(unsettled(p), r.kept...); len(moves) != c.moves || !slices.Equal(kinds(found), c.want) {
			t.Errorf("%s: got %d moves and %+v, want %d and %v", name, len(moves), found, c.moves, c.want)
		}
	}
}

func restartOfN1(allowPause bool, old ...string) *restart {
	return newRestart(&api.Node{Name: "n1", Format: machines.Format, OldWorkers: old}, allowPause)
}

func TestAnObstacleKeepsOnlyItsWorker(t *testing.T) {
	t.Parallel()
	shared := func(p *status.View) {
		p.Storage.Volumes["u"].LV = "lv"
		p.Members.Members["n2"].Roles.Storage, p.Members.Members["n2"].Roles.Host = true, true
	}
	for name, c := range map[string]struct {
		change    func(*status.View)
		old, free string
		moves     int
		together  bool
	}{
		"a mount":                          {n1Mounts, "storage locks", "storage", 1, false},
		"a mount on an older node":         {n1Mounts, "storage locks", "", 0, true},
		"no obstacle on an older node":     {unchanged, "storage locks", "storage locks", 1, true},
		"the only path":                    {singlePath, "storage locks", "locks", 0, false},
		"a mount and the only path":        {func(p *status.View) { n1Mounts(p); singlePath(p) }, "storage locks", "", 0, false},
		"an old services worker":           {unchanged, "services storage locks", "storage locks", 1, false},
		"only the locks worker is old":     {unchanged, "locks", "locks", 0, false},
		"a shared volume holds a lock":     {shared, "locks", "locks", 1, false},
		"a mount next to a shared volume":  {func(p *status.View) { n1Mounts(p); shared(p) }, "locks", "", 0, false},
		"a mount, with a new locks worker": {n1Mounts, "storage", "storage", 1, true},
	} {
		p := threeNodes()
		c.change(p)
		old := strings.Fields(c.old)
		r := restartOfN1(false, old...)
		r.together = c.together
		moves := r.plan(withLUN(p))
		if strings.Join(r.free, " ") != c.free || len(r.free)+len(r.kept) != len(old) || len(moves) != c.moves {
			t.Errorf("%s: got %+v and %d moves, want %q and %d", name, r, len(moves), c.free, c.moves)
		}
	}
}

func TestLeadershipTransfersBackOff(t *testing.T) {
	t.Parallel()
	var s transferSchedule
	var at []int
	for second := range 20 {
		if s.due(time.Unix(1, 0), env.Boot(0).Add(time.Duration(second)*time.Second)) {
			at = append(at, second)
		}
	}
	if want := []int{0, 1, 3, 7, 15}; !slices.Equal(at, want) {
		t.Errorf("transfers at %v seconds, want %v", at, want)
	}
}

func TestRestartIsRefusedIfAVolumeReturns(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		primary, preferred string
		refused            bool
	}{{"n2", "n2", false}, {"n2", "n1", true}, {"n1", "", true}} {
		p := threeNodes()
		config := &p.Storage.Volumes["u"].Config
		config.Primary, config.Preferred = c.primary, c.preferred
		var m maintenance
		m.View = func(context.Context) status.View { return *p }
		if err := m.recheck(t.Context(), restartOfN1(false, "storage")); (err != nil) != c.refused {
			t.Errorf("%+v: got %v", c, err)
		}
	}
	moves := []api.Move{{To: "n1", State: api.MovePending}, {To: "n2", State: api.MoveDone}}
	for node, want := range map[string]int{"n1": 1, "n2": 0, "n3": 0} {
		if got := rebalanceObstacles(moves, node); len(got) != want {
			t.Errorf("a rebalance causes the obstacles %+v for %s, want %d", got, node, want)
		}
	}
}
