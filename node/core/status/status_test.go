package status

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// TestStatusOfUnhealthyNodes checks that status reports an unusable node even though all three
// nodes renew their leases.
func TestStatusOfUnhealthyNodes(t *testing.T) {
	t.Parallel()
	at := lease.Unreached{Port: lease.Port{Node: "n2", What: "raft", Address: "10.0.0.2:7421"}, Why: "connection refused"}
	for _, tc := range []struct {
		name   string
		change func(p *View)
		want   wantProblem // the only problem, or the zero value for none
		votes  int
	}{
		{"all is well", func(*View) {}, wantProblem{}, 3},
		{"a port is blocked", func(p *View) {
			for _, n := range []string{"n1", "n3"} {
				l := p.Leases[n]
				l.Unreached = []lease.Unreached{at}
				p.Leases[n] = l
			}
		}, degraded(api.ProblemNodePortUnreachable, "n2", ""), 3},
		{"the DLM is not connected", func(p *View) {
			l := p.Leases["n1"]
			l.Unreached = []lease.Unreached{{Port: lease.Port{Node: "n2", What: KernelLocks, Address: "10.0.0.2:21064"},
				Why: "no connection"}}
			p.Leases["n1"] = l
		}, degraded(api.ProblemNodeDLMUnreachable, "n2", ""), 3},
		{"a closed portal is not reported", func(p *View) {
			l := p.Leases["n1"]
			l.Unreached = []lease.Unreached{{Port: lease.Port{Node: "n2", What: "iscsi", Address: "10.0.0.2:3260"},
				Why: "connection refused"}}
			p.Leases["n1"] = l
		}, wantProblem{}, 3},
		{"the leader has lost its iSCSI cable", func(p *View) {
			for from, targets := range map[string][]string{"n1": {"n2", "n3"}, "n2": {"n1"}, "n3": {"n1"}} {
				l := p.Leases[from]
				l.Workers["storage"].Portals[0] = api.Portal{Address: "0.0.0.0:3260", State: "open"}
				for _, n := range targets {
					l.Unreached = append(l.Unreached, lease.Unreached{Port: lease.Port{Node: n, What: "iscsi", Address: n + ":3260"},
						Why: "no route to host"})
				}
				p.Leases[from] = l
			}
		}, degraded(api.ProblemNodePortUnreachable, "n1", ""), 3},
		{"a node without its portal's address blames no other node", func(p *View) {
			p.Leases["n2"].Workers["storage"].Portals[0] = api.Portal{Address: "0.0.0.0:3260", State: "open"}
			l := p.Leases["n1"]
			l.Workers["storage"].Portals[0] = api.Portal{Address: "10.0.0.1:3260", From: "file", State: "failed"}
			l.Unreached = []lease.Unreached{{Port: lease.Port{Node: "n2", What: "iscsi", Address: "10.0.0.2:3260"}}}
			p.Leases["n1"] = l
		}, wantProblem{}, 3},
		{"a voter gets no heartbeats", func(p *View) { p.Hears = []string{"n1", "n3"} },
			degraded(api.ProblemNodeNoHeartbeats, "n2", ""), 2},
		{"heartbeats are not known yet", func(p *View) { p.Hears = nil }, wantProblem{}, 3},
		{"a voter lags", func(p *View) { p.Ills["n2"] = NodeHealth{Behind: 12 * time.Second} },
			degraded(api.ProblemNodeRaftLagging, "n2", ""), 2},
		{"a full disk is reported elsewhere", func(p *View) {
			l := p.Leases["n2"]
			l.Room.Data = api.Space{Path: "/var/lib/blockhouse", Free: 4096, Size: 1 << 30}
			p.Leases["n2"] = l
		}, wantProblem{}, 2},
		{"a worker is out of service", func(p *View) {
			p.Ills["n3"] = NodeHealth{Workers: []Failure{{"storage", "shut",
				7 * time.Second}}}
		},
			faulted(api.ProblemNodeWorkerNotServing, "n3", ""), 3},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := View{Node: "n1", Members: &members.State{Name: "c", Members: map[string]*members.Record{}},
				Storage: &storage.State{}, Leases: map[string]lease.Seen{},
				Raft: Raft{Leader: "n1", Voters: []string{"n1", "n2", "n3"}}, Hears: []string{"n1", "n2",
					"n3"}, Ills: map[string]NodeHealth{}}
			for i, n := range p.Raft.Voters {
				p.Members.Members[n] = &members.Record{Name: n, Index: i + 1, Status: members.Member}
				p.Leases[n] = lease.Seen{Renewed: true, Left: time.Second, Renewal: lease.Renewal{Workers: map[string]api.Worker{
					"storage": {State: "serving", Portals: []api.Portal{{Address: "10.0.0.2:3260", State: "closed"}}}}}}
			}
			tc.change(&p)
			nodes := Nodes(p)
			var want []wantProblem
			if tc.want.code != "" {
				want = append(want, tc.want)
			}
			checkProblems(t, "", slices.Concat(portProblems(p, nodes), nodeHealthProblems(p, nodes)), want...)
			if q := Quorum(p, nodes); len(q.Online) != tc.votes {
				t.Errorf("votes that count: %v, want %d", q.Online, tc.votes)
			}
		})
	}
}

// TestStatusWithoutQuorum checks that the advice for a lost quorum names the other voters. A cloned
// machine gets no such advice, only the report that it is refused.
func TestStatusWithoutQuorum(t *testing.T) {
	t.Parallel()
	p := View{Node: "n3", Stale: true, Members: &members.State{Members: map[string]*members.Record{}}, Storage: &storage.State{},
		Raft: Raft{Voters: []string{"n1", "n2", "n3"}}, Tried: "trying n1 at h"}
	checkProblems(t, "with a Raft log", Of(p).Problems,
		wantProblem{api.ProblemClusterNoQuorum, wholeCluster, api.HealthNoQuorum, "clusteradm node address NODE HOST"})

	p.Raft.Voters = nil // the Raft log is lost, and with it the list of voters
	want := wantProblem{api.ProblemNodeRaftLogMissing, "n3", api.HealthNoQuorum, "clusteradm cluster recover FILE"}
	checkProblems(t, "without a Raft log", Of(p).Problems, want)

	refusal := api.Problem{What: "n3 is refused"}
	p.Admission.Refused, p.Admission.Problems = true, []api.Problem{refusal}
	got := Of(p).Problems
	if got[0] != refusal {
		t.Errorf("the refusal is not the first problem: %+v", got)
	}
	want.command = ""
	checkProblems(t, "on a clone", got[1:], want)
}

// TestStatusOfAClonedNode checks that a cloned node that still renews its lease is not reported as
// silent just because its clone is.
func TestStatusOfAClonedNode(t *testing.T) {
	t.Parallel()
	p := View{Node: "n1",
		Members: &members.State{Members: map[string]*members.Record{"n3": {Name: "n3", Status: members.Member}}},
		Storage: &storage.State{}, Leases: map[string]lease.Seen{"n3": {Left: time.Second, Renewed: true, Suspect: true}}}
	if n := Nodes(p); n[0].State != api.NodeSuspect {
		t.Errorf("suspected: %+v", n[0])
	}

	p.Admission.Doubles = map[string][]string{"n3": {"a", "b"}}
	if n := Nodes(p); n[0].State != api.NodeOnline {
		t.Errorf("copied: %+v", n[0])
	}
}

// TestFullDisk checks that a full disk under the Raft log is reported, even if it affects only one
// node and everything still runs.
func TestFullDisk(t *testing.T) {
	t.Parallel()
	const gib = 1 << 30
	for name, c := range map[string]struct {
		room lease.DiskSpace
		code api.ProblemCode
	}{
		"enough space":     {lease.DiskSpace{Data: api.Space{Path: "/d", Free: 5 * gib, Size: 100 * gib}}, ""},
		"nothing is known": {lease.DiskSpace{}, ""},
		"full": {lease.DiskSpace{Data: api.Space{Path: "/d", Free: 257 << 20, Size: 100 * gib}},
			api.ProblemNodeDataDirFull},
		"a small disk": {lease.DiskSpace{Data: api.Space{Path: "/d", Free: 100 << 20, Size: gib}}, ""},
		"a full small disk": {lease.DiskSpace{Data: api.Space{Path: "/d", Free: 60 << 20, Size: gib}},
			api.ProblemNodeDataDirFull},
		"volumes elsewhere": {lease.DiskSpace{Data: api.Space{Path: "/d", Free: 5 * gib, Size: 100 * gib},
			Volumes: api.Space{Path: "/v", Size: 50 * gib}}, api.ProblemNodeVolumeDiskFull},
	} {
		p := View{Members: &members.State{Members: map[string]*members.Record{}}, Storage: &storage.State{},
			Leases: map[string]lease.Seen{},
			Raft:   Raft{Leader: "n1", Voters: []string{"n1", "n2", "n3"}}}
		for _, n := range p.Raft.Voters {
			p.Members.Members[n] = &members.Record{Name: n, Status: members.Member}
			p.Leases[n] = lease.Seen{Left: time.Second, Renewed: true}
		}
		l := p.Leases["n2"]
		l.Room = c.room
		p.Leases["n2"] = l

		s := Of(p)
		health, want := api.HealthOK, []wantProblem(nil)
		if c.code != "" {
			health, want = api.HealthDegraded, []wantProblem{degraded(c.code, "n2", "clusteradm volume list")}
		}
		if s.Health != health {
			t.Errorf("%s: health %s, want %s", name, s.Health, health)
		}
		checkProblems(t, name, s.Problems, want...)
	}
}

// TestRedundancyAdvice checks that the advice matches the reason why a replica is out of sync.
func TestRedundancyAdvice(t *testing.T) {
	t.Parallel()
	v := &api.Volume{Name: "db", UUID: "u", Members: []api.Replica{{Node: "n1", State: "primary"}, {Node: "n2", State: "stale"}}}
	const show, replace = "clusteradm volume status db", "clusteradm volume replica replace db n2"
	online := func(r lease.Renewal) lease.Seen { return lease.Seen{Left: time.Second, Renewal: r} }
	reporting := func(r ipc.VolumeReport) lease.Seen {
		r.UUID = "u"
		return online(lease.Renewal{Volumes: []ipc.VolumeReport{r}})
	}
	for name, c := range map[string]struct {
		n2      lease.Seen
		code    api.ProblemCode
		command string
	}{
		"down":    {lease.Seen{}, api.ProblemVolumeDegraded, ""},
		"standby": {reporting(ipc.VolumeReport{State: "standby", Replica: &replica.State{}}), api.ProblemVolumeDegraded, show},
		"full": {online(lease.Renewal{Room: lease.DiskSpace{Data: api.Space{Path: "/d", Free: 6 << 20, Size: 96 << 20}}}),
			api.ProblemVolumeReplicaFailed, replace},
		"failed": {reporting(ipc.VolumeReport{State: "error", Error: "input/output error"}),
			api.ProblemVolumeReplicaFailed, replace},
	} {
		code, action, command := redundancyAdvice(View{Storage: &storage.State{},
			Leases: map[string]lease.Seen{"n1": {Left: time.Second}, "n2": c.n2}}, v)
		if code != c.code || command != c.command {
			t.Errorf("%s: got %s and %q, want %s and %q", name, code, command, c.code, c.command)
		}
		checkWording(t, name, action)
	}
}

// TestStatusOfDifferingReplicas checks that status reports replicas that differ, because a failover
// would change what hosts read.
func TestStatusOfDifferingReplicas(t *testing.T) {
	t.Parallel()
	v := &storage.Volume{Name: "db", State: storage.Ready, Config: replica.Config{UUID: "u", Primary: "n1",
		ISR: []string{"n1", "n2"}}}
	for open, want := range map[int64][]wantProblem{
		0:     nil,
		12288: {degraded(api.ProblemVolumeReplicasDiffer, "db", "clusteradm volume recover db --from NODE")},
	} {
		r := ipc.VolumeReport{UUID: "u", State: "serving",
			Replica: &replica.State{Verify: replica.Verify{State: "done", Open: open}}}
		p := View{Node: "n1", Members: &members.State{Members: map[string]*members.Record{}},
			Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v}},
			Leases: map[string]lease.Seen{"n1": {Left: time.Second, Renewed: true,
				Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{r}}}}}
		got := slices.DeleteFunc(Of(p).Problems, func(x api.Problem) bool { return x.Code != api.ProblemVolumeReplicasDiffer })
		checkProblems(t, "", got, want...)
	}
}

// TestStatusOfAStuckLeaderTask checks that status reports which leader task is stuck and for how
// long.
func TestStatusOfAStuckLeaderTask(t *testing.T) {
	t.Parallel()
	p := View{Hangs: []Failure{{Name: "update the voters", For: 10 * time.Second}}, Raft: Raft{Leader: "n1"}}
	checkProblems(t, "", stuckTaskProblems(p), degraded(api.ProblemNodeLeaderTaskStuck, "n1", ""))
}

// TestStatusOfMounts checks that a node's document lists its mounts, because mkfs-gfs and fsck-gfs
// consult them before writing.
func TestStatusOfMounts(t *testing.T) {
	t.Parallel()
	mounts := []string{"shop:data", "shop:logs"}
	p := View{Members: &members.State{Members: map[string]*members.Record{"n1": {Name: "n1", Status: members.Member}}},
		Leases: map[string]lease.Seen{"n1": {Renewed: true, Left: time.Second, Renewal: lease.Renewal{Mounts: mounts}}}}
	nodes := Nodes(p)
	if len(nodes) != 1 || nodes[0].State != api.NodeOnline || !slices.Equal(nodes[0].Mounts, mounts) {
		t.Errorf("%+v", nodes)
	}
}

// After all nodes have moved, two that found each other consider the third lost. The third is still
// running, so "reset it" alone would be the wrong advice.
func TestLostNodeMayHaveMoved(t *testing.T) {
	t.Parallel()
	for _, state := range []api.NodeState{api.NodeLost, api.NodeFenced} {
		l := nodeProblems(View{}, &api.Status{Nodes: []api.Node{{Name: "n3", State: state, Raft: "10.0.0.3:7421"}}})
		if len(l) != 1 || !strings.Contains(l[0].Action, "run clusteradm node address n3 HOST") {
			t.Fatalf("%s: %+v", state, l)
		}
		checkWording(t, string(state), l[0].Action)
	}
}

// TestStatusOfAMissingReplica checks that status advises adding the volume's third replica after a
// node was removed and another joined.
func TestStatusOfAMissingReplica(t *testing.T) {
	t.Parallel()
	v := &storage.Volume{Name: "db", State: storage.Ready, Short: 1,
		Config: replica.Config{UUID: "u", Primary: "n1", ISR: []string{"n1", "n2"}}}
	p := View{Members: &members.State{Members: map[string]*members.Record{}},
		Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v}},
		Leases:  map[string]lease.Seen{}}
	for _, n := range []string{"n1", "n2"} {
		p.Members.Members[n] = &members.Record{Name: n, Status: members.Member, Roles: members.Roles{Storage: true}}
		p.Leases[n] = lease.Seen{Left: time.Second, Renewed: true, Renewal: lease.Renewal{
			Volumes: []ipc.VolumeReport{{UUID: "u", State: "serving", Replica: &replica.State{}}}}}
	}
	checkProblems(t, "no node can take another replica", volumeProblems(p, &api.Status{Volumes: Volumes(p)}))
	p.Replacements = Replacements{Rebuilding: true, Awaited: []string{"n3"}}
	checkVolumeProblem(t, "a replacement is awaited", p, degraded(api.ProblemVolumeReplicaMissing, "db", "clusteradm token create"))
	p.Replacements = Replacements{}
	p.Members.Members["n4"] = &members.Record{Name: "n4", Status: members.Member, Roles: members.Roles{Storage: true}}
	p.Leases["n4"] = p.Leases["n2"]
	checkVolumeProblem(t, "", p, degraded(api.ProblemVolumeReplicaMissing, "db", "clusteradm volume replica add db"))
}
