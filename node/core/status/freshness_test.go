package status

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// viewWithReplicas returns a cluster with one volume, v1. The replicas in reports are running, and
// are suspended unless they have another role.
func viewWithReplicas(c replica.Config, reports map[string]replica.State) View {
	c.UUID, c.Size = "u", 1
	v := &storage.Volume{Name: "v1", State: storage.Ready, Config: c}
	p := View{Members: &members.State{Members: map[string]*members.Record{}}, Leases: map[string]lease.Seen{},
		Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v}, Workers: map[string]*storage.Worker{}}}
	for _, n := range c.Members() {
		p.Members.Members[n] = &members.Record{Name: n, Status: members.Member}
		if st, ok := reports[n]; ok {
			if st.Role == "" {
				st.Role = core.Suspended
			}
			p.Leases[n] = lease.Seen{Left: time.Second, Renewed: true, Renewal: lease.Renewal{
				Volumes: []ipc.VolumeReport{{UUID: "u", State: "opening", Replica: &st}}}}
		}
	}
	return p
}

// An operator who promotes an older replica is shown which replica is newer and must name it. No
// replica is reported as newer if the order is unknown.
func TestNewerReplicas(t *testing.T) {
	t.Parallel()
	fails, lost := replica.State{Failed: true}, replica.State{Suspect: true}
	at := func(epoch, n uint64) replica.State {
		return replica.State{Suspect: true, Commit: core.LSN{Epoch: epoch, N: n}}
	}
	two := replica.Config{Epoch: 9, Primary: "a", ISR: []string{"a", "b"}}
	gone := replica.Config{Epoch: 9, Primary: "x", ISR: []string{"x"},
		Others: []replica.Other{{Node: "a", Since: 4}, {Node: "b", Since: 7}}}
	for name, c := range map[string]struct {
		cfg        replica.Config
		reports    map[string]replica.State
		node       string
		all, heard string
	}{
		"a disk fails, power is lost":   {two, map[string]replica.State{"a": fails, "b": lost}, "b", "[a]", "[a]"},
		"the one with the failing disk": {two, map[string]replica.State{"a": fails, "b": lost}, "a", "[]", "[]"},
		"the other one is away":         {two, map[string]replica.State{"b": lost}, "b", "[a]", "[]"},
		"both lost power":               {two, map[string]replica.State{"a": at(5, 9), "b": at(5, 7)}, "b", "[a]", "[a]"},
		"both have the same":            {two, map[string]replica.State{"a": at(5, 9), "b": at(5, 9)}, "b", "[]", "[]"},
		"the order is unknown":          {two, map[string]replica.State{"a": {Blank: true}, "b": lost}, "b", "[]", "[]"},
		"left earlier":                  {gone, map[string]replica.State{"a": {}, "b": {}}, "a", "[x b]", "[b]"},
		"left last":                     {gone, map[string]replica.State{"a": {}, "b": {}}, "b", "[x]", "[]"},
	} {
		p := viewWithReplicas(c.cfg, c.reports)
		a := p.Assess(p.Storage.Volumes["u"])
		all, heard := a.Newer(c.node)
		if fmt.Sprint(all) != c.all || fmt.Sprint(heard) != c.heard {
			t.Errorf("%s: newer than that on %s are %v, of which run %v; want %s, %s", name, c.node, all, heard, c.all, c.heard)
		}
		err := a.MayPromote(c.node, nil)
		if c.reports[c.node].Failed {
			checkRefusal(t, name, err, "clusteradm volume status v1")
			continue
		}
		if (err != nil) != (len(heard) > 0) {
			t.Errorf("%s: %v", name, err)
		}
		if err != nil {
			next := "clusteradm volume recover v1 --from " + heard[0]
			if c.reports[heard[0]].Failed {
				next = "clusteradm volume status v1"
			}
			checkRefusal(t, name, err, next)
			if !strings.Contains(err.Error(), "--give-up "+heard[0]) {
				t.Errorf("%s: the refusal does not name the flag: %v", name, err)
			}
		}
		if err := a.MayPromote(c.node, heard); err != nil {
			t.Errorf("%s: the newer ones are given up by name: %v", name, err)
		}
	}

	p := viewWithReplicas(two, map[string]replica.State{"a": fails, "b": lost})
	p.Storage.Workers["a"] = &storage.Worker{} // its node has been stopped since
	if all, heard := p.Assess(p.Storage.Volumes["u"]).Newer("b"); fmt.Sprint(all, heard) != "[a] []" {
		t.Errorf("a was stopped: newer are %v, of which run %v", all, heard)
	}
}

// The node with the third replica is back and is still opening it. That replica may be newer than
// the two that are waiting.
func TestUnreportedReplicaIsNotDiscarded(t *testing.T) {
	t.Parallel()
	p := viewWithReplicas(replica.Config{Epoch: 9, Primary: "a", ISR: []string{"a", "b", "c", "d"}},
		map[string]replica.State{"a": {Suspect: true}, "b": {Suspect: true}, "c": {}})
	a := p.Assess(p.Storage.Volumes["u"])
	refused := func(givenUp ...string) bool { return a.MayContinue("a", givenUp) != nil }
	if refused() {
		t.Error("refused although c has reported and d is down")
	}
	for what, reports := range map[string][]ipc.VolumeReport{"no report": nil, "opening": {{UUID: "u", State: "standby"}}} {
		l := p.Leases["c"]
		l.Volumes = reports
		p.Leases["c"] = l
		if !refused() || !refused("b") || refused("c") {
			t.Errorf("%s: %v", what, a.MayContinue("a", nil))
		}
		checkRefusal(t, what, a.MayContinue("a", nil), "clusteradm volume status v1")
	}
	if p.failToOpen("c"); refused() {
		t.Error("refused although c has reported that it cannot open its replica")
	}
	p.Storage.Workers["c"] = &storage.Worker{}
	if !refused() {
		t.Error("accepted although the report is from a worker that has exited; the next worker may open the replica")
	}
}

// The complete replica cannot serve, and the other one is missing writes. The suggested command
// loses no writes, but the advice also explains how to discard them.
func TestStatusOfAFailingNewestReplica(t *testing.T) {
	t.Parallel()
	for _, primary := range []string{"a", "b"} {
		p := viewWithReplicas(replica.Config{Epoch: 9, Primary: primary, ISR: []string{"a", "b"}},
			map[string]replica.State{"a": {Failed: true, Why: "a write to its backing store failed"},
				"b": {Suspect: true, Why: "power was lost"}})
		vs := Volumes(p)
		x := checkVolumeProblem(t, "primary "+primary, p, faulted(api.ProblemVolumeSuspended, "v1",
			"clusteradm volume status v1"))
		if !strings.Contains(x.Action, "recover v1 --from b --give-up a") {
			t.Errorf("the primary is %s: %+v", primary, x)
		}
		for _, m := range vs[0].Members {
			if (m.Lacks != "") != (m.Node == "b") || m.Newer != map[string]string{"b": "a"}[m.Node] {
				t.Errorf("%+v", m)
			}
		}
		if vs[0].Command != x.Command || vs[0].Cause != x.Cause {
			t.Errorf("the volume has cause %q and command %q", vs[0].Cause, vs[0].Command)
		}
	}
}

// Of three replicas, the complete one has a failing disk. The advice for giving it up must name the
// better of the other two, because any other command would be refused.
func TestAdviceNamesTheSecondBestReplica(t *testing.T) {
	t.Parallel()
	at := func(n uint64) replica.State {
		return replica.State{Suspect: true, Commit: core.LSN{Epoch: 5, N: n}, Why: "power was lost"}
	}
	p := viewWithReplicas(replica.Config{Epoch: 9, Primary: "a", ISR: []string{"a", "b", "c"}},
		map[string]replica.State{"a": {Failed: true, Why: "a write to its backing store failed"}, "b": at(7), "c": at(9)})
	x := checkVolumeProblem(t, "", p, faulted(api.ProblemVolumeSuspended, "v1", "clusteradm volume status v1"))
	if !strings.Contains(x.Action, "recover v1 --from c --give-up a") {
		t.Errorf("%+v", x)
	}
	if err := p.Assess(p.Storage.Volumes["u"]).MayPromote("c", []string{"a"}); err != nil {
		t.Errorf("the command that status suggests is refused: %v", err)
	}
}

// The only running replica is complete but its disk is failing, and the other replica is away.
// Status must not suggest force-promoting the failing disk, which would be refused. The replica
// serves again after a repair and a restart.
func TestStatusOfAFailingDiskAlone(t *testing.T) {
	t.Parallel()
	for _, primary := range []string{"a", "b"} {
		p := viewWithReplicas(replica.Config{Epoch: 9, Primary: primary, ISR: []string{"a", "b"}},
			map[string]replica.State{"a": {Failed: true, Why: "a write to its backing store failed"}})
		x := checkVolumeProblem(t, "primary "+primary, p, faulted(api.ProblemVolumeSuspended, "v1",
			"clusteradm volume status v1"))
		if strings.Contains(x.Action, "force-promote") {
			t.Errorf("the primary is %s: %+v", primary, x)
		}
	}
}

// The only in-sync replica has a damaged range that another replica needs. Status reports its
// location.
func TestStatusOfASourceThatCannotBeRead(t *testing.T) {
	t.Parallel()
	p := viewWithReplicas(replica.Config{Epoch: 9, Primary: "a", ISR: []string{"a"},
		Others: []replica.Other{{Node: "b", Since: 4}}},
		map[string]replica.State{"b": {Role: core.Standby},
			"a": {Role: core.Serving, Peers: []replica.Peer{{Node: "b", Connected: true, Syncing: true, Dirty: 65536,
				Unread: 65536, UnreadAt: 1 << 20}}}})
	p.Leases["a"].Volumes[0].State = "serving"
	checkVolumeProblem(t, "", p, degraded(api.ProblemVolumeResyncBlocked, "v1", "clusteradm volume status v1"))
}

// No advice leads to the promotion of an unfilled replica, whatever the record says about it.
func TestUnfilledReplicaIsNotAdvised(t *testing.T) {
	t.Parallel()
	for _, c := range []replica.Config{
		{Epoch: 9, Primary: "a", ISR: []string{"a", "b"}},
		{Epoch: 9, Primary: "b", ISR: []string{"b"}, Others: []replica.Other{{Node: "a", Since: 4}}},
	} {
		for _, unfilled := range []bool{false, true} {
			p := viewWithReplicas(c, map[string]replica.State{"a": {Blank: true}})
			p.Leases["a"].Volumes[0].Unfilled = unfilled
			v := p.Storage.Volumes["u"]
			text := fmt.Sprint(SuspendedAdvice(&p.ReplicaInput, v)) + fmt.Sprint(LostNodeAdvice(&p.RelocationInput, v, "b")) +
				lastResortAdvice(&p.RelocationInput, v)
			err := p.Assess(v).MayContinue("a", nil)
			if strings.Contains(text, "force-promote") == unfilled || (err != nil) != unfilled {
				t.Errorf("in sync: %v, unfilled: %v: advice %q, refusal %v", c.ISR, unfilled, text, err)
			}
		}
	}
}

func TestIsSuperseded(t *testing.T) {
	t.Parallel()
	config := replica.Config{Epoch: 9, Primary: "x", ISR: []string{"x"}, Others: []replica.Other{
		{Node: "old", Since: 4}, {Node: "a", Since: 7}, {Node: "b", Since: 7}, {Node: "new", State: core.NewCopy, Since: 8},
		{Node: "overruled", State: core.NewCopy, Since: 2}}}
	type reports = map[string]replica.State
	for name, c := range map[string]struct {
		node    string
		reports reports
		want    bool
	}{
		"the volume is served":            {"a", reports{"x": {Role: core.Serving}}, true},
		"the primary has lost power":      {"a", reports{"x": {Suspect: true}}, true},
		"the primary's disk fails":        {"a", reports{"x": {Failed: true}, "a": {}}, false},
		"the primary was rolled back":     {"a", reports{"x": {Blank: true}, "a": {}}, false},
		"no replica is running":           {"a", nil, false},
		"the others are older or empty":   {"a", reports{"a": {}, "old": {}, "new": {}}, false},
		"another replica is as new":       {"a", reports{"a": {}, "b": {}}, true},
		"another replica is newer":        {"old", reports{"a": {}}, true},
		"the newer one is partly updated": {"old", reports{"old": {}, "a": {Partial: true}}, false},
		"the other has lost its metadata": {"a", reports{"a": {}, "b": {Blank: true}}, false},
		"the promoted replica is lost":    {"overruled", nil, false},
		"the promoted replica serves":     {"overruled", reports{"x": {Role: core.Serving}}, true},
		"it was never complete":           {"new", nil, true},
	} {
		p := viewWithReplicas(config, c.reports)
		v := p.Storage.Volumes["u"]
		v.Forced = &storage.Forced{Epoch: 2}
		if got := p.Assess(v).IsSuperseded(c.node); got != c.want {
			t.Errorf("%s: the replica on %s is superseded: %v, want %v", name, c.node, got, c.want)
		}
	}
}
