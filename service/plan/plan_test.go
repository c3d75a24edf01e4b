package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

var now = time.Unix(1e9, 0)

func ago(d time.Duration) time.Time { return now.Add(-d) }

// one returns a service with the changes in set applied.
func one(name string, set ...func(*service.Service)) *service.Service {
	s := &service.Service{Spec: service.Spec{Name: name}, Seq: 3}
	for _, f := range set {
		f(s)
	}
	return s
}

func on(node string, set ...func(*service.Owner)) func(*service.Service) {
	return func(s *service.Service) {
		s.Owner = &service.Owner{Node: node, Incarnation: 1, Seq: s.Seq, Phase: service.Started}
		for _, f := range set {
			f(s.Owner)
		}
	}
}

func phase(p service.Phase) func(*service.Owner) { return func(o *service.Owner) { o.Phase = p } }
func fenced(o *service.Owner)                    { o.Fenced = true }
func frozen(s *service.Service)                  { s.Frozen = true }
func disabled(s *service.Service)                { s.Disabled = true }
func exclusive(s *service.Service)               { s.Exclusive = true }
func to(node string) func(*service.Service)      { return func(s *service.Service) { s.To = node } }
func after(name string) func(*service.Service)   { return func(s *service.Service) { s.Depend = name } }

func mounts(disk string) func(*service.Service) {
	return func(s *service.Service) {
		s.Resources = []service.Resource{{Type: "fs", Name: "fs", Params: map[string]string{"device": disk, "directory": "/srv"}}}
	}
}

func address(a string) func(*service.Service) {
	return func(s *service.Service) {
		s.Resources = []service.Resource{{Type: "ip", Name: "a", Params: map[string]string{"address": a}}}
	}
}

func last(node string) func(*service.Service) { return func(s *service.Service) { s.Last = node } }

// database restricts a service to n1 and n2, and prefers n1.
func database(failback bool) func(*service.Service) {
	return func(s *service.Service) {
		s.Domain = service.Domain{Nodes: map[string]int{"n1": 1, "n2": 2}, Ordered: true, Restricted: true, Failback: failback}
	}
}

func recovery(r service.Recovery, most int) func(*service.Service) {
	return func(s *service.Service) { s.Recovery, s.MaxRestarts, s.Window = r, most, 5*time.Minute }
}

func fails(node string, during service.Phase, at time.Duration, hard bool) func(*service.Service) {
	return func(s *service.Service) {
		s.Failures = append(s.Failures, service.Failure{Node: node, Incarnation: 1, During: during, At: ago(at),
			Resource: "ip:a", Why: "no", Hard: hard})
	}
}

// failsTwice records two failed starts of a resource on n1, the second of them a minute ago.
func failsTwice(resource string) func(*service.Service) {
	return func(s *service.Service) {
		for _, age := range []time.Duration{3 * time.Minute, time.Minute} {
			fails("n1", service.Starting, age, false)(s)
			s.Failures[len(s.Failures)-1].Resource = resource
		}
	}
}

func keepsFailing(node string, times int) func(*service.Service) {
	return func(s *service.Service) {
		for range times {
			fails(node, service.Started, time.Minute, false)(s)
		}
	}
}

func with(name string) func(*service.Service) { return func(s *service.Service) { s.With = name } }

func apartFrom(name string) func(*service.Service) {
	return func(s *service.Service) { s.Apart = []string{name} }
}

func only(node string) func(*service.Service) {
	return func(s *service.Service) { s.Domain = service.Domain{Nodes: map[string]int{node: 1}, Restricted: true} }
}

// nodes returns nodes that are up, except for names that begin with '-', which are off.
func nodes(names ...string) (out []Node) {
	for _, n := range names {
		name, off := strings.CutPrefix(n, "-")
		out = append(out, Node{Name: name, Incarnation: 1, Member: !off, Up: !off, Power: true})
	}
	return out
}

// TestNext checks the steps and the wait reasons for each situation.
func TestNext(t *testing.T) {
	t.Parallel()
	three := nodes("n1", "n2", "n3")
	weak := nodes("n1", "n2")
	weak[0].Power = false
	leaving := nodes("n1", "n2")
	leaving[0].Down = "n1 is being stopped"
	shuttingDown := slices.Clone(leaving)
	shuttingDown[0].Leaving = true
	for _, c := range []struct {
		name    string
		nodes   []Node
		s       []*service.Service
		standby string
		want    string // the steps, then the wait reason of each service
	}{
		{"a cold start spreads the services", three, []*service.Service{one("a"), one("b"), one("c")}, "",
			"start a on n1, start b on n2, start c on n3 | a: it is about to start on n1 | b: " +
				"it is about to start on n2 | c: it is about to start on n3"},
		{"an exclusive service avoids the node to which another one is moving", three, []*service.Service{
			one("a", on("n2", func(o *service.Owner) { o.Stop = "it moves" }), to("n1")), one("b", exclusive)}, "",
			"start b on n3 | a: it is being stopped on n2: it moves | b: it is about to start on n3"},
		{"a cold start in an ordered domain", three, []*service.Service{one("a", database(false)), one("b", database(false))}, "",
			"start a on n1, start b on n1 | a: it is about to start on n1 | b: it is about to start on n1"},
		{"the owner is dead and not fenced", nodes("-n1", "n2"), []*service.Service{one("a", on("n1"))}, "",
			"| a: n1 was running the service and has not been fenced yet"},
		{"the owner is fenced, and may live", nodes("-n1", "n2"), []*service.Service{one("a", on("n1", fenced))}, "",
			"| a: n1 is fenced but not powered off, so the service must wait until the node's lease expires"},
		{"the same, with a disk that our targets do not serve", nodes("-n1", "n2"),
			[]*service.Service{one("a", on("n1", fenced), mounts("/dev/mapper/db"))}, "",
			"| a: n1 is fenced but not powered off, and may still write to /dev/mapper/db: reset the node, " +
				"then confirm that with fence_manual"},
		{"the owner is back as another incarnation", []Node{{Name: "n1", Incarnation: 2, Member: true, Up: true},
			{Name: "n2", Incarnation: 1, Member: true, Up: true}},
			[]*service.Service{one("a", on("n1"))}, "", "| a: n1 was running the service and has not been fenced yet"},
		{"two have the same address", nodes("n1", "n2"), []*service.Service{one("a", on("n1"), address("192.0.2.1")),
			one("b", address("192.0.2.1/24")), one("c", on("n2")), one("d", on("n2"))}, "",
			"start b on n2 | b: it is about to start on n2"},
		{"the same, and one node", nodes("n1", "-n2"), []*service.Service{one("a", on("n1"), address("192.0.2.1")),
			one("b", address("192.0.2.1/24"))}, "",
			"| b: n1 already uses the address 192.0.2.1 for service a; n2 is down"},
		{"restarted in standby, and nobody else is there", nodes("n1", "-n2"),
			[]*service.Service{one("a", last("n1"), to("n1"))}, "n1", "start a on n1 | a: it is about to start on n1"},
		{"restarted in standby, and another node is there", nodes("n1", "n2"),
			[]*service.Service{one("a", last("n1"), to("n1"))}, "n1", "start a on n2 | a: it is about to start on n2"},
		{"on its way when the last node went into standby", nodes("n1", "n2"), []*service.Service{one("a", last("n1"), to("n2"))},
			"n1 n2", "start a on n2 | a: it is about to start on n2"},
		{"the same, and that node is lost", nodes("n1", "-n2"), []*service.Service{one("a", last("n1"), to("n2"))},
			"n1 n2", "start a on n1 | a: it is about to start on n1"},
		{"started when all are in standby", nodes("n1"), []*service.Service{one("a", last("n1"))}, "n1",
			"| a: n1 is in standby"},
		{"nobody owns it any more", nodes("-n1", "n2"), []*service.Service{one("a")}, "",
			"start a on n2 | a: it is about to start on n2"},
		{"the same, frozen", nodes("-n1", "n2"), []*service.Service{one("a", frozen)}, "", "| a: it is frozen"},
		{"frozen where it runs", three, []*service.Service{one("a", on("n1", phase(service.Failed)), frozen, disabled)}, "", "|"},
		{"a restricted domain is off", nodes("-n1", "-n2", "n3"), []*service.Service{one("a", database(false))}, "",
			"| a: n1 is down; n2 is down"},
		{"an open domain is off", nodes("-n1", "-n2", "n3"), []*service.Service{one("a", database(false),
			func(s *service.Service) { s.Domain.Restricted = false })}, "",
			"start a on n3 | a: it is about to start on n3"},
		{"a better node is back: failback", three, []*service.Service{one("a", database(true), on("n2"))}, "",
			"stop a on n2: failback to n1 |"},
		{"a better node is back: none", three, []*service.Service{one("a", database(false), on("n2"))}, "", "|"},
		{"a better node is back, where it failed", three, []*service.Service{one("a", database(true), on("n2"),
			fails("n1", service.Starting, time.Hour, false))}, "", "|"},
		{"it fails for the first time", three, []*service.Service{one("a", on("n1", phase(service.Failed)),
			recovery("", 2), fails("n1", service.Started, 0, false))}, "",
			"stop a on n1: a health check failed on n1: check of ip:a: no -> n1 | a: it has failed on n1; " +
				"last failure: n1: check of ip:a: no"},
		{"it fails too often", three, []*service.Service{one("a", on("n1", phase(service.Failed)), recovery("", 1),
			fails("n1", service.Started, time.Minute, false), fails("n1", service.Started, 0, false))}, "",
			"stop a on n1: a health check failed on n1: check of ip:a: no | a: it has failed on n1; last failure: n1: check of ip:a: no"},
		{"often, but long ago", three, []*service.Service{one("a", on("n1", phase(service.Failed)), recovery("", 1),
			fails("n1", service.Started, 6*time.Minute, false), fails("n1", service.Started, 0, false))}, "",
			"stop a on n1: a health check failed on n1: check of ip:a: no -> n1 | a: it has failed on n1; " +
				"last failure: n1: check of ip:a: no"},
		{"after that it goes elsewhere", three, []*service.Service{one("a", recovery("", 1),
			fails("n1", service.Started, time.Minute, false), fails("n1", service.Started, 0, false))}, "",
			"start a on n2 | a: it is about to start on n2"},
		{"recovery: relocate", three, []*service.Service{one("a", recovery(service.Relocate, 0),
			fails("n1", service.Started, 0, false))}, "", "start a on n2 | a: it is about to start on n2"},
		{"recovery: disable", three, []*service.Service{one("a", on("n1", phase(service.Failed)),
			recovery(service.Disable, 0), fails("n1", service.Started, 0, false))}, "",
			"stop a on n1: a health check failed on n1: check of ip:a: no (disabled) | a: it has failed on n1; " +
				"last failure: n1: check of ip:a: no"},
		{"a start has failed", nodes("n1", "n2"), []*service.Service{one("a",
			fails("n1", service.Starting, time.Second, false))}, "", "start a on n2 | a: it is about to start on n2"},
		{"a node that is being stopped takes none", leaving, []*service.Service{one("a"), one("b", on("n1"))}, "",
			"start a on n2 | a: it is about to start on n2"},
		{"everywhere", nodes("n1", "n2"), []*service.Service{one("a", fails("n1", service.Starting, time.Second, false),
			fails("n2", service.Starting, time.Second, true))}, "",
			"| a: n1, n2: start of ip:a: no"},
		{"10 minutes later", nodes("n1", "n2"), []*service.Service{one("a", fails("n1", service.Starting, Retry, false),
			fails("n2", service.Starting, time.Hour, true))}, "",
			"start a on n1 | a: it is about to start on n1"},
		{"a hard failure expires like any other", nodes("n1"),
			[]*service.Service{one("a", fails("n1", service.Starting, 30*24*time.Hour, true))}, "",
			"start a on n1 | a: it is about to start on n1"},
		{"the last node is retried after a minute", nodes("n1"),
			[]*service.Service{one("a", fails("n1", service.Starting, time.Minute, false))}, "",
			"start a on n1 | a: it is about to start on n1"},
		{"and then after two", nodes("n1"), []*service.Service{one("a", failsTwice("script:a"))}, "",
			"| a: n1: start of script:a: no"},
		{"except for an address, which may wait for a switch", nodes("n1"), []*service.Service{one("a", failsTwice("ip:a"))}, "",
			"start a on n1 | a: it is about to start on n1"},
		{"or a NAS server", nodes("n1"), []*service.Service{one("a", failsTwice("nas:a"))}, "",
			"start a on n1 | a: it is about to start on n1"},
		{"but not while another node can take it", nodes("n1", "n2"),
			[]*service.Service{one("a", database(false), fails("n1", service.Starting, 5*time.Minute, false))}, "",
			"start a on n2 | a: it is about to start on n2"},
		{"without a limit it is restarted twice", three,
			[]*service.Service{one("a", on("n1", phase(service.Failed)), keepsFailing("n1", 2))}, "",
			"stop a on n1: a health check failed on n1: check of ip:a: no -> n1 | a: it has failed on n1; " +
				"last failure: n1: check of ip:a: no"},
		{"and then moves to where it has not failed", three, []*service.Service{one("a",
			on("n1", phase(service.Failed)), keepsFailing("n2", 3), keepsFailing("n1", 3))}, "",
			"stop a on n1: a health check failed on n1: check of ip:a: no -> n3 | a: it has failed on n1; " +
				"last failure: n1: check of ip:a: no"},
		{"or keeps restarting on the only node", nodes("n1"),
			[]*service.Service{one("a", on("n1", phase(service.Failed)), keepsFailing("n1", 5))}, "",
			"stop a on n1: a health check failed on n1: check of ip:a: no -> n1 | a: it has failed on n1; " +
				"last failure: n1: check of ip:a: no"},
		{"a frozen service keeps its dependents running", three, []*service.Service{one("a",
			on("n1", phase(service.Failed)), frozen), one("b", on("n2"), after("a"))}, "", "|"},
		{"a node that shuts down stops even a frozen service", shuttingDown, []*service.Service{one("a", on("n1"), frozen)}, "",
			"stop a on n1: n1 is shutting down | a: n1 is shutting down"},
		{"a frozen service gets no node fenced", three, []*service.Service{one("a", on("n1", phase(service.Stuck)), frozen)}, "",
			"| a: n1 failed to stop the service, but is not being fenced because the service is frozen; " +
				"last failure: the cause is unknown"},
		{"a colocated service follows", three, []*service.Service{one("a", on("n2")), one("b", with("a"))}, "",
			"start b on n2 | b: it is about to start on n2"},
		{"a service starts where its follower can run", three, []*service.Service{one("a"), one("b", with("a"), only("n3"))}, "",
			"start a on n3 | a: it is about to start on n3 | b: a must be running first"},
		{"anti-colocation binds both services", nodes("n1"), []*service.Service{one("a"), one("b", on("n1"), apartFrom("a"))}, "",
			"| a: n1 runs service b, which must be on a different node"},
		{"a new anti-colocation moves one of them", three,
			[]*service.Service{one("a", on("n1")), one("b", on("n1"), apartFrom("a"))}, "",
			"stop a on n1: it must not run on the same node as b -> n2 |"},
		{"a new colocation moves the follower", three, []*service.Service{one("a", on("n3")), one("b", on("n1"), with("a"))}, "",
			"stop b on n1: it must run on the same node as a -> n3 |"},
		{"a new list of nodes moves the service", three, []*service.Service{one("a", on("n1"), only("n3"))}, "",
			"stop a on n1: n1 is no longer one of the service's allowed nodes -> n3 |"},
		{"but does not stop it", nodes("n1", "-n3"), []*service.Service{one("a", on("n1"), only("n3"))}, "",
			"| a: n1 is no longer one of the service's allowed nodes, but no other node can run it: n3 is down"},
		{"whoever noted it had a clock that was a year ahead", nodes("n1"),
			[]*service.Service{one("a", fails("n1", service.Starting, -8760*time.Hour, false))}, "",
			"start a on n1 | a: it is about to start on n1"},
		{"the same, of a check", nodes("n1"), []*service.Service{one("a", recovery(service.Relocate, 0),
			fails("n1", service.Started, -8760*time.Hour, false))}, "",
			"start a on n1 | a: it is about to start on n1"},
		{"a stop has failed", three, []*service.Service{one("a", on("n1", phase(service.Stuck)))}, "",
			"fence n1: the node failed to stop service a | a: n1 failed to stop the service and is being fenced"},
		{"the same, and nothing can switch the node off", weak, []*service.Service{one("a", on("n1", phase(service.Stuck)))}, "",
			"| a: n1 failed to stop the service, and no fence device can power off n1: reset that node"},
		{"the same, and it was fenced by targets", nodes("-n1", "n2"),
			[]*service.Service{one("a", on("n1", phase(service.Stuck), fenced))}, "",
			"| a: n1 failed to stop the service: make sure that the node is off or has been reset, then confirm that with fence_manual"},
		{"an exclusive one needs an empty node", nodes("n1", "n2"),
			[]*service.Service{one("a", on("n1")), one("x", exclusive), one("z")}, "",
			"start x on n2, start z on n1 | x: it is about to start on n2 | z: it is about to start on n1"},
		{"one depends on another", nodes("n1", "n2"), []*service.Service{one("a"), one("b", on("n2"), after("a"))}, "",
			"start a on n1, stop b on n2: a must be running first -> n2 | a: it is about to start on n1 | b: a must be running first"},
		{"standby", nodes("n1", "n2"), []*service.Service{one("a", on("n1"))}, "n1",
			"stop a on n1: n1 is in standby, so the service is moving to n2 -> n2 |"},
		{"standby, and nobody else", nodes("n1", "-n2"), []*service.Service{one("a", on("n1"))}, "n1",
			"| a: n1 is in standby, and no other node can run the service: n2 is down"},
		{"disabled", three, []*service.Service{one("a", on("n1"), disabled)}, "",
			"stop a on n1: it is disabled | a: it is being disabled"},
		{"moved", three, []*service.Service{one("a", on("n1"), to("n3"))}, "", "stop a on n1: it is moving to n3 -> n3 |"},
		{"moved to where it cannot run", nodes("n1", "-n2"), []*service.Service{one("a", on("n1"), to("n2"))}, "",
			"| a: it cannot move to n2 as requested: n2 is down"},
		{"on its way", three, []*service.Service{one("a", to("n3"))}, "", "start a on n3 | a: it is about to start on n3"},
		{"on its way to a node that died", nodes("n1", "-n3"), []*service.Service{one("a", to("n3"))}, "",
			"start a on n1 | a: it is about to start on n1"},
	} {
		st := &service.State{Services: map[string]*service.Service{}}
		for _, s := range c.s {
			st.Services[s.Name] = s
		}
		if c.standby != "" {
			st.Standby = map[string]bool{}
			for _, n := range strings.Fields(c.standby) {
				st.Standby[n] = true
			}
		}
		p := Next(Cluster{Nodes: c.nodes, Services: st, Now: now})
		var steps, said []string
		for _, s := range p.Steps {
			text := s.String()
			if s.To != "" && !strings.Contains(text, "failback") {
				text += " -> " + s.To
			}
			if s.Disable {
				text += " (disabled)"
			}
			steps = append(steps, text)
		}
		for n, w := range p.Waits {
			said = append(said, n+": "+w.Why)
		}
		slices.Sort(said)
		got := strings.TrimSpace(fmt.Sprintf("%s | %s", strings.Join(steps, ", "), strings.Join(said, " | ")))
		if got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
	}
}

// While services are locked nothing starts, and nothing stops that would not start again.
func TestLocked(t *testing.T) {
	t.Parallel()
	st := &service.State{Standby: map[string]bool{"n2": true}, Services: map[string]*service.Service{}}
	for _, s := range []*service.Service{
		one("failed", on("n1", phase(service.Failed)), fails("n1", service.Started, 0, false)),
		one("moves", on("n1"), to("n3")), one("needs", on("n1"), after("off")), one("off"),
		one("back", on("n3"), database(true)), one("standby", on("n2")), one("stopped", on("n1"), disabled),
	} {
		st.Services[s.Name] = s
	}
	p := Next(Cluster{Nodes: nodes("n1", "n2", "n3"), Services: st, Locked: true, Now: now})
	if len(p.Steps) != 1 || p.Steps[0].Service != "stopped" || p.Steps[0].Do != Stop {
		t.Errorf("%v", p.Steps)
	}
	for _, n := range []string{"failed", "off"} {
		if w := p.Waits[n]; w.For != ForUnlock || w.Next != "clusteradm service unlock" {
			t.Errorf("%s: %+v", n, w)
		}
	}
}

// The wait of a service that is not running names the command that helps, unless the cluster
// resolves the wait automatically.
func TestNextCommandOfAWait(t *testing.T) {
	t.Parallel()
	weak := nodes("n1")
	weak[0].Power = false
	for _, c := range []struct {
		nodes   []Node
		s       *service.Service
		standby bool
		want    Wait
	}{
		{nodes("-n1"), one("a", on("n1")), false, Wait{For: ForFence, Next: "clusteradm fence list"}},
		{nodes("-n1"), one("a", on("n1", fenced)), false, Wait{For: ForFence}},
		{nodes("-n1"), one("a", on("n1", fenced), mounts("/dev/sdb")), false,
			Wait{For: ForPerson, Next: "clusteradm fence_manual n1"}},
		{nodes("-n1"), one("a", on("n1", phase(service.Stuck))), false, Wait{For: ForPerson, Next: "clusteradm fence_manual n1"}},
		{weak, one("a", on("n1", phase(service.Stuck))), false, Wait{For: ForPerson, Next: "clusteradm service show a"}},
		{nodes("n1"), one("a", disabled), false, Wait{For: ForStart, Next: "clusteradm service start a"}},
		{nodes("n1"), one("a", frozen), false, Wait{For: ForThaw, Next: "clusteradm service freeze --off a"}},
		{nodes("n1"), one("a", after("b")), false, Wait{For: ForOther, Next: "clusteradm service show b"}},
		{nodes("-n1"), one("a"), false, Wait{For: ForNode, Next: "clusteradm node list"}},
		{nodes("n1"), one("a", fails("n1", service.Starting, 0, false)), false,
			Wait{For: ForNode, Next: "clusteradm service start a"}},
		{nodes("n1"), one("a"), true, Wait{For: ForNode, Next: "clusteradm node standby --off n1"}},
		{nodes("n1"), one("a"), false, Wait{For: ForNothing}},
	} {
		st := &service.State{Services: map[string]*service.Service{"a": c.s}, Standby: map[string]bool{"n1": c.standby}}
		got := Next(Cluster{Nodes: c.nodes, Services: st, Now: now}).Waits["a"]
		if got.Why == "" || got.For != c.want.For || got.Next != c.want.Next {
			t.Errorf("got %+v, want %+v", got, c.want)
		}
	}
}

// A prediction covers all consequences of losing a node, including those for dependent services.
func TestPrediction(t *testing.T) {
	t.Parallel()
	st := &service.State{Services: map[string]*service.Service{
		"a": one("a", on("n1")), "b": one("b", on("n1"), after("a")),
		"c": one("c", on("n2")), "d": one("d", on("n1"), func(s *service.Service) {
			s.Domain = service.Domain{Nodes: map[string]int{"n1": 1}, Restricted: true}
		}),
	}}
	c := Cluster{Nodes: nodes("n1", "n2", "n3"), Services: st, Now: now}
	for what, want := range map[string]string{
		"n1 down":                "a:n3 b:n2 c:n2 d: d waits: n1 is down",
		"n3 down":                "a:n1 b:n1 c:n2 d:n1",
		"n1 standby":             "a:n3 b:n2 c:n2 d:n1 d waits: n1 is in standby, and no other node can run the service",
		"locked, n1 down":        "a: b: c:n2 d: a waits: services are locked b waits: services are locked d waits: services are locked",
		"n1 standby,n2 standby":  "a:n3 b:n3 c:n3 d:n1 d waits: n1 is in standby, and no other node can run the service",
		"n2 standby, n2 up":      "a:n1 b:n1 c:n2 d:n1",
		"n1 down, n1 up, locked": "a: b: c:n2 d: a waits: services are locked b waits: services are locked d waits: services are locked",
	} {
		then, err := If(c, what)
		if err != nil {
			t.Fatal(err)
		}
		got, left := Settled(then)
		var text []string
		for _, s := range got.List() {
			node := ""
			if s.Owner != nil {
				node = s.Owner.Node
			}
			text = append(text, s.Name+":"+node)
		}
		for _, n := range slices.Sorted(maps.Keys(left.Waits)) {
			text = append(text, n+" waits: "+left.Waits[n].Why)
		}
		if s := strings.Join(text, " "); s != want {
			t.Errorf("%s:\n got %s\nwant %s", what, s, want)
		}
	}
	if st.Services["a"].Owner == nil || st.Services["a"].Owner.Node != "n1" {
		t.Error("the question has changed the cluster")
	}
	for _, wrong := range []string{"", "n1", "n9 down", "n1 off", "n1 down,", "n1 down n2 down"} {
		if _, err := If(c, wrong); err == nil {
			t.Errorf("%q is understood", wrong)
		}
	}
}

// The wait of a stuck service has the reason and the remedy.
func TestWaitOfAStuckService(t *testing.T) {
	t.Parallel()
	s := one("a", on("n1", phase(service.Stuck)), fails("n1", service.Stuck, 0, false))
	w := Next(Cluster{Nodes: []Node{{Name: "n1", Incarnation: 1, Member: true, Up: true}},
		Services: &service.State{Services: map[string]*service.Service{"a": s}}}).Waits["a"]
	if !strings.HasSuffix(w.Why, "n1: stop of ip:a: no") || w.Next != "reboot, on n1" {
		t.Errorf("%+v", w)
	}
}

// A failback does not undo an operator's move until the preferred node has been unavailable.
func TestAMoveOutlastsTheFailback(t *testing.T) {
	t.Parallel()
	s := one("a", database(true), on("n1"), to("n2"))
	s.Asked = true
	c := Cluster{Nodes: nodes("n1", "n2"), Services: &service.State{Services: map[string]*service.Service{"a": s}}, Now: now}
	ends := func(c Cluster, want string) *service.State {
		t.Helper()
		st, left := Settled(c)
		if o := st.Services["a"].Owner; o == nil || o.Node != want || len(left.Steps) > 0 {
			t.Fatalf("its owner is %+v, not %s; to be done: %v", o, want, left.Steps)
		}
		return st
	}
	c.Services = ends(c, "n2")
	back, err := If(c, "n1 down, n1 up")
	if err != nil {
		t.Fatal(err)
	}
	ends(back, "n1")
	ends(c, "n2") // the prediction has not modified c
	c.Nodes[0].Incarnation++
	ends(c, "n1")
}

// A moved service fails back to any preferred node that has been unavailable, but not to nodes that
// stayed available.
func TestAnyBetterNodeThatWasAway(t *testing.T) {
	t.Parallel()
	s := one("a", database(true), on("n1"), to("n3"))
	s.Asked, s.Domain.Nodes["n3"] = true, 3
	c := Cluster{Nodes: nodes("n1", "n2", "n3"),
		Services: &service.State{Services: map[string]*service.Service{"a": s}}, Now: now}
	c.Services, _ = Settled(c)
	for what, want := range map[string]string{"n1 up": "n3", "n2 down, n2 up": "n2", "n1 standby, n1 up": "n1",
		"n2 standby": "n3"} {
		then, err := If(c, what)
		if err != nil {
			t.Fatal(err)
		}
		if st, _ := Settled(then); st.Services["a"].Owner.Node != want {
			t.Errorf("%s: it is on %s, not on %s", what, st.Services["a"].Owner.Node, want)
		}
	}
}
