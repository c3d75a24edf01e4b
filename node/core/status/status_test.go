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

// TestStatusOfSickNodes checks that status reports an unusable node even though all three nodes
// renew their leases.
func TestStatusOfSickNodes(t *testing.T) {
	t.Parallel()
	at := lease.Unreached{Port: lease.Port{Node: "n2", What: "raft", Address: "10.0.0.2:7421"}, Why: "connection refused"}
	for _, tc := range []struct {
		name   string
		change func(p *View)
		what   string // text of the only problem, or "" for none
		votes  int
	}{
		{"all is well", func(*View) {}, "", 3},
		{"a port is shut", func(p *View) {
			for _, n := range []string{"n1", "n3"} {
				l := p.Leases[n]
				l.Unreached = []lease.Unreached{at}
				p.Leases[n] = l
			}
		}, "n1 cannot reach port 7421 of n2", 3},
		{"a portal that is closed is not missed", func(p *View) {
			l := p.Leases["n1"]
			l.Unreached = []lease.Unreached{{Port: lease.Port{Node: "n2", What: "iscsi", Address: "10.0.0.2:3260"}, Why: "connection refused"}}
			p.Leases["n1"] = l
		}, "", 3},
		{"a voter does not hear the leader", func(p *View) { p.Hears = []string{"n1", "n3"} }, "voter n2 receives no heartbeats from leader n1", 2},
		{"nobody can say yet who hears the leader", func(p *View) { p.Hears = nil }, "", 3},
		{"a voter writes nothing down", func(p *View) { p.Ills["n2"] = Ill{Behind: 12 * time.Second} }, "node n2 has been behind the cluster's log for 12s", 2},
		{"the disk of a voter is full, which is said elsewhere", func(p *View) {
			l := p.Leases["n2"]
			l.Room.Data = api.Space{Path: "/var/lib/blockhouse", Free: 4096, Size: 1 << 30}
			p.Leases["n2"] = l
		}, "", 2},
		{"a worker is shut", func(p *View) { p.Ills["n3"] = Ill{Workers: []Lasting{{"storage", "shut", 7 * time.Second}}} },
			"the storage worker of n3 has been shut for 7s", 3},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := View{Node: "n1", Members: &members.State{Name: "c", Members: map[string]*members.Record{}}, Storage: &storage.State{}, Leases: map[string]lease.Seen{},
				Raft: Raft{Leader: "n1", Voters: []string{"n1", "n2", "n3"}}, Hears: []string{"n1", "n2", "n3"}, Ills: map[string]Ill{}}
			for i, n := range p.Raft.Voters {
				p.Members.Members[n] = &members.Record{Name: n, Index: i + 1, Status: members.Member}
				p.Leases[n] = lease.Seen{Renewed: true, Left: time.Second, Renewal: lease.Renewal{Workers: map[string]api.Worker{"storage": {State: "serving", Portals: []api.Portal{{Address: "10.0.0.2:3260", State: "closed"}}}}}}
			}
			tc.change(&p)
			nodes := Nodes(p)
			var got []string
			for _, x := range slices.Concat(portProblems(p, nodes), illProblems(p, nodes)) {
				got = append(got, x.What)
			}
			if strings.Join(got, "\n") != tc.what {
				t.Errorf("problems: %q, want %q", got, tc.what)
			}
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
		Raft: Raft{Voters: []string{"n1", "n2", "n3"}}, Tried: "n1 is tried at h"}
	if ps := Of(p).Problems; len(ps) != 1 || !strings.Contains(ps[0].Action, "(n1, n2)") || !strings.Contains(ps[0].Action, "force-quorum") || ps[0].Command == "" {
		t.Errorf("%+v", ps)
	}

	p.Raft.Voters = nil // the Raft log is lost, and with it the list of voters
	if ps := Of(p).Problems; len(ps) != 1 || !strings.Contains(ps[0].Cause, "n3 has no log of the cluster") || !strings.Contains(ps[0].Cause, "n1 is tried at h") ||
		!strings.Contains(ps[0].Action, "volume adopt") || strings.Contains(ps[0].Action, "()") || ps[0].Command != "clusteradm init --restore FILE" {
		t.Errorf("without a log: %+v", ps)
	}

	p.Admission.Refused, p.Admission.Problems = true, []api.Problem{{What: "n3 is not let in"}}
	if ps := Of(p).Problems; len(ps) != 2 || ps[1].Command != "" || strings.Contains(ps[1].Action, "start clusterd") {
		t.Errorf("a copy: %+v", ps)
	}
}

// TestStatusOfATwin checks that a cloned node that still renews its lease is not reported as silent
// just because its clone is.
func TestStatusOfATwin(t *testing.T) {
	t.Parallel()
	p := View{Node: "n1", Members: &members.State{Members: map[string]*members.Record{"n3": {Name: "n3", Status: members.Member}}}, Storage: &storage.State{},
		Leases: map[string]lease.Seen{"n3": {Left: time.Second, Renewed: true, Suspect: true}}}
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
		room lease.Room
		what string
	}{
		"room":              {lease.Room{Data: api.Space{Path: "/d", Free: 5 * gib, Size: 100 * gib}}, ""},
		"nothing is known":  {lease.Room{}, ""},
		"full":              {lease.Room{Data: api.Space{Path: "/d", Free: 257 << 20, Size: 100 * gib}}, "n2: data_dir is full"},
		"a small disk":      {lease.Room{Data: api.Space{Path: "/d", Free: 100 << 20, Size: gib}}, ""},
		"a full small disk": {lease.Room{Data: api.Space{Path: "/d", Free: 60 << 20, Size: gib}}, "n2: data_dir is full"},
		"volumes elsewhere": {lease.Room{Data: api.Space{Path: "/d", Free: 5 * gib, Size: 100 * gib}, Volumes: api.Space{Path: "/v", Size: 50 * gib}}, "n2: the disk of its volumes is full"},
	} {
		p := View{Members: &members.State{Members: map[string]*members.Record{}}, Storage: &storage.State{}, Leases: map[string]lease.Seen{},
			Raft: Raft{Leader: "n1", Voters: []string{"n1", "n2", "n3"}}}
		for _, n := range p.Raft.Voters {
			p.Members.Members[n] = &members.Record{Name: n, Status: members.Member}
			p.Leases[n] = lease.Seen{Left: time.Second, Renewed: true}
		}
		l := p.Leases["n2"]
		l.Room = c.room
		p.Leases["n2"] = l

		s := Of(p)
		switch {
		case c.what == "":
			if s.Health != api.HealthOK {
				t.Errorf("%s: %s, %+v", name, s.Health, s.Problems)
			}
		case s.Health != api.HealthDegraded || len(s.Problems) != 1 || s.Problems[0].What != c.what || s.Problems[0].Command == "":
			t.Errorf("%s: %s, %+v", name, s.Health, s.Problems)
		}
	}
}

// TestRedundancyAdvice checks that the advice matches the reason why a replica is out of sync.
func TestRedundancyAdvice(t *testing.T) {
	t.Parallel()
	v := &api.Volume{Name: "db", UUID: "u", Members: []api.Replica{{Node: "n1", State: "primary"}, {Node: "n2", State: "stale"}}}
	for want, l := range map[string]lease.Seen{
		"bring the nodes":     {},
		"wait":                {Left: time.Second, Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{{UUID: "u", State: "standby", Replica: &replica.State{}}}}},
		"make room on n2":     {Left: time.Second, Renewal: lease.Renewal{Room: lease.Room{Data: api.Space{Path: "/d", Free: 6 << 20, Size: 96 << 20}}}},
		"mend the disk of n2": {Left: time.Second, Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{{UUID: "u", State: "error", Error: "input/output error"}}}},
	} {
		act, cmd := redundancyAdvice(View{Storage: &storage.State{},
			Leases: map[string]lease.Seen{"n1": {Left: time.Second}, "n2": l}}, v)
		if !strings.HasPrefix(act, want) {
			t.Errorf("%q, want %q", act, want)
		}
		if strings.Contains(cmd, "remove") {
			t.Errorf("%s: who types %q has a copy less", act, cmd)
		}
	}
}

// TestStatusOfCopiesThatDiffer checks that status reports replicas that differ, because a failover
// would change what hosts read.
func TestStatusOfCopiesThatDiffer(t *testing.T) {
	t.Parallel()
	v := &storage.Volume{Name: "db", State: storage.Ready, Config: replica.Config{UUID: "u", Primary: "n1", ISR: []string{"n1", "n2"}}}
	for open, want := range map[int64]int{0: 0, 12288: 1} {
		r := ipc.VolumeReport{UUID: "u", State: "serving", Replica: &replica.State{Verify: replica.Verify{State: "done", Open: open}}}
		p := View{Node: "n1", Members: &members.State{Members: map[string]*members.Record{}}, Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v}},
			Leases: map[string]lease.Seen{"n1": {Left: time.Second, Renewed: true, Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{r}}}}}
		n := 0
		for _, x := range Of(p).Problems {
			if x.What == "the copies of volume db differ" && x.Command == "clusteradm volume verify db --from NODE" {
				n++
			}
		}
		if n != want {
			t.Errorf("%d bytes differ: %+v", open, Of(p).Problems)
		}
	}
}

// TestStatusOfADutyThatHangs checks that status reports which leader task is stuck and for how
// long.
func TestStatusOfADutyThatHangs(t *testing.T) {
	t.Parallel()
	p := View{Hangs: []Lasting{{Name: "ask the arbiter", For: 10 * time.Second}}, Raft: Raft{Leader: "n1"}}
	if l := hangProblems(p); len(l) != 1 || l[0].What != "leader n1 has tried for 10s to ask the arbiter" {
		t.Errorf("%+v", l)
	}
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
		if len(l) != 1 || !strings.HasSuffix(l[0].Action, "; if it has moved from 10.0.0.3: clusteradm node address n3 HOST") {
			t.Errorf("%s: %+v", state, l)
		}
	}
}

// TestStatusOfALostCopy checks that status advises adding the volume's third replica after a node
// was removed and another joined.
func TestStatusOfALostCopy(t *testing.T) {
	t.Parallel()
	v := &storage.Volume{Name: "db", State: storage.Ready, Short: 1, Config: replica.Config{UUID: "u", Primary: "n1", ISR: []string{"n1", "n2"}}}
	p := View{Members: &members.State{Members: map[string]*members.Record{}}, Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v}},
		Leases: map[string]lease.Seen{}}
	for _, n := range []string{"n1", "n2"} {
		p.Members.Members[n] = &members.Record{Name: n, Status: members.Member, Roles: members.Roles{Storage: true}}
		p.Leases[n] = lease.Seen{Left: time.Second, Renewed: true, Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{{UUID: "u", State: "serving", Replica: &replica.State{}}}}}
	}
	if out := volumeProblems(p, &api.Status{Volumes: Volumes(p)}); len(out) > 0 {
		t.Errorf("no node can take another copy, and a person is asked for one: %+v", out)
	}
	p.Members.Members["n4"], p.Leases["n4"] = &members.Record{Name: "n4", Status: members.Member, Roles: members.Roles{Storage: true}}, p.Leases["n2"]
	if out := volumeProblems(p, &api.Status{Volumes: Volumes(p)}); len(out) != 1 || out[0].Command != "clusteradm volume replica add db" {
		t.Errorf("%+v", out)
	}
}
