package machines_test

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

func newService(name string) service.Spec {
	return service.Spec{Name: name, Resources: []service.Resource{{Type: "ip", Name: "address",
		Params: map[string]string{"address": "192.0.2.50/24"}}}}
}

func (l *log) service(name string) (s *service.Service) {
	l.c.Read(func(v machines.View) { s = v.Services.State().Services[name] })
	return s
}

// owned returns a cluster in which n2 runs the service db.
func owned(t *testing.T) *log {
	l := bootstrapped(t)
	l.join("n2")
	must[service.Service](l, service.Define{Request: "d", Spec: newService("db")})
	must[service.Service](l, service.Place{Name: "db", Node: "n2", Incarnation: 1, Now: epochStart})
	return l
}

// lose evicts n2 and closes its fence with the given evidence.
func (l *log) lose(ev fencing.Evidence) {
	e := must[members.Eviction](l, members.Evict{Now: epochStart, Node: "n2", Incarnation: 1, BootID: "boot-n2",
		Reason: "silent"})
	if l.service("db").Owner == nil {
		l.t.Fatal("an eviction alone ends an ownership")
	}
	must[fencing.Record](l, fencing.Fenced{Now: epochStart, Node: "n2", Epoch: e.Epoch, Evidence: ev})
}

// A service has one owner until that owner reports that it has stopped the service (SAFETY §8).
func TestAServiceHasOneOwner(t *testing.T) {
	t.Parallel()
	l := owned(t)
	l.refused(service.Place{Name: "db", Seq: 1, Node: "n1", Incarnation: 1, Now: epochStart}, fsm.ErrConflict, 4)
	l.refused(members.Leave{Node: "n2", Incarnation: 1}, fsm.ErrRefused, 9)
	l.refused(service.Remove{Name: "db"}, fsm.ErrRefused, 9)
	l.refused(service.Define{Request: "e", Version: l.service("db").Version, Spec: newService("db")}, fsm.ErrRefused, 9)

	say := func(seq, inc uint64, node string, p service.Phase) {
		l.t.Helper()
		if r := l.apply(service.Report{Name: "db", Seq: seq, Node: node, Incarnation: inc, Phase: p,
			Now: epochStart}); r.Err != nil {
			l.t.Fatal(r.Err)
		}
	}
	say(1, 1, "n2", service.Started)
	l.apply(service.Stop{Name: "db", Seq: 1, Why: "it moves", To: "n1"})
	for _, late := range []func(){
		func() { say(2, 1, "n2", service.Stopped) },
		func() { say(1, 2, "n2", service.Stopped) },
		func() { say(1, 1, "n1", service.Stopped) },
	} {
		late()
		if s := l.service("db"); s.Owner == nil || s.Owner.Phase != service.Started || s.Owner.Stop != "it moves" {
			t.Fatalf("a word of somebody else ended it: %+v", s.Owner)
		}
	}
	say(1, 1, "n2", service.Stopped)
	if s := l.service("db"); s.Owner != nil || s.Last != "n2" || s.To != "n1" {
		t.Fatalf("after it has stopped: %+v", s)
	}
	l.refused(service.Place{Name: "db", Seq: 0, Node: "n1", Incarnation: 1, Now: epochStart}, fsm.ErrConflict, 4) // an old plan
	if s := must[service.Service](l,
		service.Place{Name: "db", Seq: 1, Node: "n1", Incarnation: 1, Now: epochStart}); s.Owner.Seq != 2 || s.To != "" {
		t.Fatalf("placed: %+v", s)
	}
	say(1, 1, "n2", service.Stopped) // repeated
	if l.service("db").Owner == nil {
		t.Fatal("a repeated word of the last owner ended the next one")
	}
}

// Power fencing ends a node's ownership of services. Target-level fencing ends it only after the
// node's lease has expired (SAFETY §8).
func TestAFenceEndsAnOwnership(t *testing.T) {
	t.Parallel()
	l := owned(t)
	l.lose(fencing.Evidence{Method: fencing.Manual, Operator: "op", Reason: "its power is off"})
	if s := l.service("db"); s.Owner != nil || s.Last != "n2" {
		t.Fatalf("after power: %+v", s.Owner)
	}

	cut := fencing.Evidence{Method: fencing.Target, Acks: []string{"n1"}}
	l = owned(t)
	l.apply(service.Lapse{Node: "n2", Incarnation: 1}) // too early, so it changes nothing
	l.lose(cut)
	if o := l.service("db").Owner; o == nil || !o.Fenced {
		t.Fatalf("after a cut: %+v", o)
	}
	l.refused(service.Place{Name: "db", Seq: 1, Node: "n1", Incarnation: 1, Now: epochStart}, fsm.ErrConflict, 4)
	l.refused(members.Remove{Node: "n2"}, fsm.ErrRefused, 9)
	l.apply(service.Lapse{Node: "n2", Incarnation: 2})
	if l.service("db").Owner == nil {
		t.Fatal("the lease of another incarnation ended it")
	}
	l.apply(service.Lapse{Node: "n2", Incarnation: 1})
	if l.service("db").Owner != nil {
		t.Fatal("it is still owned behind the lease")
	}

	// A service that could not be stopped may outlive the lease too. Only power fencing or an
	// operator can then end the ownership.
	l = owned(t)
	l.apply(service.Report{Name: "db", Seq: 1, Node: "n2", Incarnation: 1, Phase: service.Stuck, Now: epochStart,
		Failure: &service.Failure{During: service.Stuck, Why: "a process does not end"}})
	word := service.Release{Name: "db", Seq: 1, By: "op", Reason: "the machine is on the scrap heap"}
	l.refused(word, fsm.ErrRefused, 9)
	l.lose(cut)
	l.apply(service.Lapse{Node: "n2", Incarnation: 1})
	if l.service("db").Owner == nil {
		t.Fatal("what could not be stopped counts as gone")
	}
	if r := l.apply(word); r.Err != nil || l.service("db").Owner != nil {
		t.Fatalf("an operator's word: %v", r.Err)
	}
}

// Target-level fencing does not protect a disk that the targets do not serve (SAFETY §8.3).
func TestFenceThatDoesNotCoverTheDisk(t *testing.T) {
	t.Parallel()
	for disk, frees := range map[string]bool{
		"/dev/mapper/db": false,
		"/dev/disk/by-id/dm-uuid-mpath-3602424b0123456789abcdef012345678": true,
		"nas:/db": true,
	} {
		l := bootstrapped(t)
		l.join("n2")
		s := newService("db")
		s.Resources[0].Children = []service.Resource{{Type: "fs", Name: "fs",
			Params: map[string]string{"device": disk, "directory": "/srv"}}}
		must[service.Service](l, service.Define{Request: "d", Spec: s})
		must[service.Service](l, service.Place{Name: "db", Node: "n2", Incarnation: 1, Now: epochStart})
		l.lose(fencing.Evidence{Method: fencing.Target, Acks: []string{"n1"}})
		l.apply(service.Lapse{Node: "n2", Incarnation: 1})
		if free := l.service("db").Owner == nil; free != frees {
			t.Errorf("%s: it is free behind the lease: %v", disk, free)
		}
		l.apply(service.Report{Name: "db", Seq: 1, Node: "n2", Incarnation: 1, Phase: service.Stopped, Now: epochStart})
		if l.service("db").Owner != nil {
			t.Errorf("%s: its owner is back, and says that it has stopped: it is still owned", disk)
		}
	}
}

// A move to the node on which the service already runs completes immediately, and does not bring
// the service back after a later move.
func TestAMoveToWhereItRuns(t *testing.T) {
	t.Parallel()
	l := owned(t)
	here := "n2"
	if s := must[service.Service](l, service.Wish{Name: "db", To: &here}); s.To != "" {
		t.Errorf("it is still to move to %s", s.To)
	}
	l.apply(service.Stop{Name: "db", Seq: 1, Why: "failback", To: "n1"})
	if s := l.service("db"); s.To != "n1" {
		t.Errorf("it goes to %q", s.To)
	}
	if s := must[service.Service](l, service.Wish{Name: "db", To: &here}); s.To != here {
		t.Error("it stops, and is not brought back")
	}
}

// A fenced node is still a known member. Services cannot move to it, and it can be put in standby
// for when it returns.
func TestAFencedNodeIsKnown(t *testing.T) {
	t.Parallel()
	l := owned(t)
	l.lose(fencing.Evidence{Method: fencing.Manual, Operator: "op", Reason: "its power is off"})
	there := "n2"
	r := l.apply(service.Wish{Name: "db", To: &there})
	if r.Err == nil || !strings.Contains(r.Err.Error(), "n2 is fenced") {
		t.Errorf("it moves there: %v", r.Err)
	}
	if r := l.apply(service.Standby{Node: "n2", On: true}); r.Err != nil {
		t.Error(r.Err)
	}
	l.refused(service.Standby{Node: "n9", On: true}, fsm.ErrNotFound, 3)
}

// Failures are counted against max_restarts, so enough of them must be retained.
func TestManyRestartsAreCounted(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	s := newService("db")
	s.MaxRestarts = 40
	must[service.Service](l, service.Define{Request: "d", Spec: s})
	for seq := range uint64(60) {
		must[service.Service](l, service.Place{Name: "db", Seq: seq, Node: "n1", Incarnation: 1, Now: epochStart})
		for _, p := range []service.Phase{service.Failed, service.Stopped} {
			r := service.Report{Name: "db", Seq: seq + 1, Node: "n1", Incarnation: 1, Phase: p, Now: epochStart}
			if p == service.Failed {
				r.Failure = &service.Failure{During: service.Started, Why: "no answer"}
			}
			l.apply(r)
		}
	}
	if n := len(l.service("db").Failures); n != 41 {
		t.Errorf("%d failures are known: whether there were more than 40 cannot be told", n)
	}
}

func TestDesiredStateOfServices(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	def := service.Define{Request: "d", Spec: newService("db"), Disabled: true}
	s := must[service.Service](l, def)
	must[service.Service](l, def) // repeated
	def.Request = "e"
	l.refused(def, fsm.ErrExists, 4)
	l.refused(service.Place{Name: "db", Node: "n1", Incarnation: 1, Now: epochStart}, fsm.ErrConflict, 4) // disabled
	yes, no, there, nowhere := true, false, "n1", "n9"
	l.refused(service.Wish{Name: "db", To: &nowhere}, fsm.ErrNotFound, 3)
	l.refused(service.Wish{Name: "web", Disabled: &no}, fsm.ErrNotFound, 3)
	must[service.Service](l, service.Wish{Name: "db", Disabled: &no, Frozen: &yes, To: &there})
	l.refused(service.Place{Name: "db", Node: "n1", Incarnation: 1, Now: epochStart}, fsm.ErrConflict, 4) // frozen

	web := service.Define{Request: "w", Spec: newService("web")}
	web.Spec.Depend = "db"
	must[service.Service](l, web)
	l.refused(service.Remove{Name: "db"}, fsm.ErrRefused, 9)
	circle := service.Define{Request: "c", Spec: newService("db"), Version: s.Version}
	circle.Spec.Depend = "web"
	if r := l.apply(circle); r.Err == nil || !strings.Contains(r.Err.Error(), "db depends on web depends on db") {
		t.Errorf("a circle: %v", r.Err)
	}
	l.refused(service.Define{Request: "x", Spec: newService("db"), Version: s.Version + 100}, fsm.ErrConflict, 4)

	for name, spoil := range map[string]func(*service.Spec){
		"has no resources": func(s *service.Spec) { s.Resources = nil },
		"resource name a is used twice": func(s *service.Spec) {
			s.Resources = []service.Resource{{Type: "ip", Name: "a", Children: []service.Resource{{Type: "fs", Name: "a"}}}}
		},
		"invalid service name":   func(s *service.Spec) { s.Name = "../etc" },
		"cannot run on any node": func(s *service.Spec) { s.Domain.Restricted = true },
		"recovery \"reboot\"":    func(s *service.Spec) { s.Recovery = "reboot" },
		"depends on itself":      func(s *service.Spec) { s.Depend = s.Name },
	} {
		bad := service.Define{Request: "bad", Spec: newService("bad")}
		spoil(&bad.Spec)
		if r := l.apply(bad); r.Err == nil || !strings.Contains(r.Err.Error(), name) {
			t.Errorf("%v, want %q", r.Err, name)
		}
	}
}

// A cluster that is still in format 1 has no services, and its snapshots have no section for them.
func TestServicesAreOfTheSecondFormat(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	e, err := fsm.Encode(service.Define{Request: "d", Spec: newService("db")})
	if err != nil {
		t.Fatal(err)
	}
	if err := l.c.Check(e, 1, 2); err == nil || !strings.Contains(err.Error(), "clusteradm upgrade run") {
		t.Errorf("proposed in format 1: %v", err)
	}
	if err := l.c.Check(e, 2, 2); err != nil {
		t.Errorf("refused in format 2: %v", err)
	}
	if v := l.c.Sections(1)[fsm.Service]; v != 0 {
		t.Errorf("format 1 has a section of version %d", v)
	}
	if v := l.c.Sections(2)[fsm.Service]; v != 1 {
		t.Errorf("format 2 has a section of version %d", v)
	}
}

// genService draws a command for services.
func genService(c *machines.Cluster, node string, inc uint64, n int, now time.Time) fsm.Command {
	name := []string{"db", "web"}[n%2]
	var seq, version uint64
	owner, ownerInc := node, max(1, inc)
	var format uint32
	c.Read(func(v machines.View) {
		format = v.Settings.Format()
		if s := v.Services.State().Services[name]; s != nil {
			seq, version = s.Seq, s.Version
			if s.Owner != nil && n%5 > 0 {
				owner, ownerInc = s.Owner.Node, s.Owner.Incarnation
			}
		}
	})
	if format < 2 {
		return settings.Activate{Format: 2} // no leader proposes these commands in an earlier format
	}
	if format >= service.FormatWithShares && n/2%10 == 9 && n%3 > 0 {
		return genSharing(c, name, n, now)
	}
	yes := n%3 == 0
	series := []string{"10.5", "10.11", "11.8"}[n/20%3]
	if format >= service.FormatWithDatabases && n/2%10 == 7 && !yes {
		return service.RecordDatabase{Name: name, Resource: "sql", Node: owner, Facts: service.DatabaseFacts{Series: series}}
	}
	switch n / 2 % 10 {
	case 0:
		if format >= service.FormatWithDatabases && n%7 > 1 {
			return service.Define{Request: "d" + name + series, Spec: withDatabase(newService(name)), Version: version,
				RecordsDatabases: true, Series: map[string]string{"sql": series}}
		}
		if format >= service.FormatWithRevert && n%7 == 1 && version != 0 {
			return service.Define{Request: "e" + name + series, Spec: newService(name), Version: version, Live: true,
				Revertible: true}
		}
		return service.Define{Request: "s" + name + string(rune('a'+n%7)), Spec: newService(name), Version: version}
	case 1:
		if yes {
			return service.Wish{Name: name, To: &node}
		}
		return service.Wish{Name: name, Disabled: &yes}
	case 2, 3, 4:
		p := service.Place{Name: name, Seq: seq, Node: node, Incarnation: max(1, inc), Now: now}
		if format >= service.FormatWithPlacementCheck && yes {
			p.NextSeq = seq + 1
		}
		return p
	case 5:
		return service.Stop{Name: name, Seq: max(1, seq), Why: "it moves", To: node}
	case 6:
		p := []service.Phase{service.Started, service.Failed, service.Stuck, service.Stopped}[n%4]
		return service.Report{Name: name, Seq: max(1, seq), Node: owner, Incarnation: ownerInc, Phase: p, Now: now,
			Failure: &service.Failure{During: service.Started, Why: "no answer"}}
	case 7:
		return service.Lapse{Node: owner, Incarnation: ownerInc}
	case 8:
		if n%3 == 0 {
			return service.Remove{Name: name}
		}
		return service.Release{Name: name, Seq: max(1, seq), By: "op", Reason: "off"}
	}
	return service.Standby{Node: node, On: yes}
}

// The nodes that an operator's move has passed over are remembered for as long as the service stays
// on the node that it was moved to.
func TestNodesThatAMoveSkips(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	l.join("n2")
	spec := newService("db")
	spec.Domain = service.Domain{Nodes: map[string]int{"n1": 1, "n2": 2}, Ordered: true, Failback: true}
	must[service.Service](l, service.Define{Request: "d", Spec: spec})
	goes := func(what, node string, passed uint64) {
		t.Helper()
		s := l.service("db")
		if o := s.Owner; o != nil {
			l.apply(service.Stop{Name: "db", Seq: o.Seq, Why: what, To: node})
			l.apply(service.Report{Name: "db", Seq: o.Seq, Node: o.Node, Incarnation: 1, Phase: service.Stopped, Now: epochStart})
		}
		got := must[service.Service](l, service.Place{Name: "db", Seq: s.Seq, Node: node, Incarnation: 1, Now: epochStart})
		if got.Passed["n1"] != passed || got.Asked {
			t.Errorf("%s: passed %v, asked %v", what, got.Passed, got.Asked)
		}
	}
	move := func(node string) { must[service.Service](l, service.Wish{Name: "db", To: &node}) }

	goes("first start", "n1", 0)
	move("n2")
	goes("move", "n2", 1)
	goes("restart", "n2", 1)
	move("n1")
	move("n2")
	goes("restart after a move that was taken back", "n2", 1)
	goes("relocation", "n1", 0)
	goes("relocation back", "n2", 0)

	goes("failback", "n1", 0)
	l.apply(service.Standby{Node: "n1", On: true})
	move("n2")
	goes("move from a node in standby", "n2", 0)

	l.apply(service.Standby{Node: "n1"})
	goes("failback after the standby", "n1", 0)
	move("n2")
	goes("move before a standby", "n2", 1)
	l.apply(service.Standby{Node: "n1", On: true})
	goes("restart in it", "n2", 0)
}

func genSharing(c *machines.Cluster, name string, n int, now time.Time) fsm.Command {
	if n%3 == 1 {
		return service.ShareSnapshots{Snapshots: map[string][]nasconf.Snapshot{name: {{Volume: "v", Time: now}}}}
	}
	change := service.ShareChange{Users: map[string]*nasconf.User{name: nil}}
	if n%7 > 0 {
		change.Users[name] = &nasconf.User{Name: name, UID: uint32(1000 + n%7)}
	}
	c.Read(func(v machines.View) { change.Version = v.Services.State().Sharing.Version })
	return change
}
