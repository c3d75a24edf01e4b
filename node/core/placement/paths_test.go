package placement

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

const floating = "192.0.2.50"

// export maps volumes to the LUNs 1, 2 and so on of a target.
func export(st *storage.State, iqn string, volumes ...*storage.Volume) *storage.Target {
	t := &storage.Target{IQN: iqn, LUNs: map[int]*storage.LUN{}}
	for i, v := range volumes {
		t.LUNs[i+1] = &storage.LUN{Target: iqn, Number: i + 1, Volume: v.Config.UUID}
	}
	if st.Targets == nil {
		st.Targets = map[string]*storage.Target{}
	}
	st.Targets[iqn] = t
	return t
}

// bind exports volumes as a group.
func bind(st *storage.State, volumes ...*storage.Volume) {
	export(st, "iqn.t", volumes...)
	st.Addresses = map[string]*storage.Address{floating: {Targets: []string{"iqn.t"}}}
}

// use adds sessions with the target iqn.t that have addressed a LUN.
func (w *plannerWorld) use(initiator string, lun int, nodes ...string) {
	for _, n := range nodes {
		w.sessions[n] = append(w.sessions[n],
			api.Session{Target: "iqn.t", Initiator: initiator, LUNs: []int{lun}, Local: "192.0.2.1:3260"})
	}
}

func (w *plannerWorld) problems() (codes []api.ProblemCode, text string) {
	for _, p := range w.paths().Problems(w.spots()) {
		codes, text = append(codes, p.Code), text+p.Cause+"; "+p.Command+"\n"
	}
	return codes, text
}

func TestPrimaryFollowsItsHosts(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	v := w.add("db", "n1", "n2", "n3")
	export(w.state, "iqn.t", v)
	w.use("a", 1, "n1", "n2", "n3")
	w.use("b", 1, "n1", "n3")
	w.run(time.Second)
	delete(w.sessions, "n1")
	if w.run(CutOffAfter); len(w.log) > 0 || len(w.t.cutOff) > 0 {
		t.Fatalf("reacted too early: %v, %v", w.log, w.t.cutOff)
	}
	if w.run(time.Minute); !slices.Equal(w.log, []string{"db→n3", "db→"}) || len(w.t.cutOff) > 0 {
		t.Errorf("did %v, and %v are cut off", w.log, w.t.cutOff)
	}
}

func TestPrimaryStays(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(w *plannerWorld, v *storage.Volume)
		cutOff []string
	}{
		"the host is switched off": {func(*plannerWorld, *storage.Volume) {}, nil},
		"only another guest of the host runs": {
			func(w *plannerWorld, _ *storage.Volume) { w.use("a", 2, "n2") }, nil},
		"a new host logs in to a standby": {
			func(w *plannerWorld, _ *storage.Volume) { w.use("new", 1, "n2") }, nil},
		"the move would cut off another host": {func(w *plannerWorld, _ *storage.Volume) {
			w.use("a", 1, "n2")
			w.use("b", 1, "n1")
		}, []string{"a"}},
		"the host reaches only an outdated replica": {func(w *plannerWorld, v *storage.Volume) {
			w.use("a", 1, "n2")
			v.Config.ISR = []string{"n1"}
		}, []string{"a"}},
		"the volume is pinned": {func(w *plannerWorld, v *storage.Volume) {
			w.use("a", 1, "n2")
			v.Config.Preferred, v.Stay = "n1", true
		}, []string{"a"}},
		"an operator has forced a handover": {func(w *plannerWorld, v *storage.Volume) {
			w.use("a", 1, "n1")
			w.record(w.paths().Abandoned(v, "n2"))
			v.Config.Primary = "n2"
		}, []string{"a"}},
	} {
		w := newPlannerWorld()
		v := w.add("db", "n1", "n2")
		export(w.state, "iqn.t", v, w.add("other", "n2", "n1"))
		w.use("a", 1, "n1", "n2")
		w.run(time.Second)
		clear(w.sessions)
		c.change(w, v)
		if w.run(time.Minute); len(w.log) > 0 || !slices.Equal(w.t.cutOff["db"], c.cutOff) {
			t.Errorf("%s: did %v, and %v are cut off", name, w.log, w.t.cutOff)
		}
	}
}

func TestHandoverIsRefusedIfItCutsOffAHost(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	v := w.add("db", "n1", "n2")
	export(w.state, "iqn.t", v)
	refused := func() bool { return w.paths().RefuseStranding(v, "n2") != nil }
	w.use("qemu", 1, "n1")
	w.run(time.Second)
	if codes, text := w.problems(); !refused() || !slices.Equal(codes, []api.ProblemCode{api.ProblemTargetNoStandbyPath}) ||
		!strings.Contains(text, "qemu") {
		t.Errorf("a host with one path: refused: %v, problems: %s", refused(), text)
	}
	w.members.Members["n1"].Takeover = map[string]string{floating: members.TakeoverServe}
	w.sessions["n1"][0].Local = floating + ":3260"
	if refused() {
		t.Error("refused for a host at the floating portal")
	}
	clear(w.sessions)
	if codes, _ := w.problems(); refused() || len(codes) > 0 {
		t.Errorf("a host that is switched off: refused: %v, problems: %v", refused(), codes)
	}
	w.use("new", 1, "n2")
	if codes, _ := w.problems(); !slices.Equal(codes, []api.ProblemCode{api.ProblemTargetNoPrimaryPath}) {
		t.Errorf("a host on the standby: %v", codes)
	}
}

func reportLink(l map[string]lease.Seen, node string, r LinkReport) {
	seen := l[node]
	seen.Reports.Add(LinksFeature, r)
	l[node] = seen
}

func unplug(l map[string]lease.Seen, nodes ...string) {
	for _, n := range nodes {
		reportLink(l, n, LinkReport{Down: map[string]string{floating: "no carrier"}})
	}
}

// unreached lets the prober report that it cannot connect to the portals of the nodes.
func unreached(l map[string]lease.Seen, prober string, nodes ...string) {
	seen := l[prober]
	for _, n := range nodes {
		seen.Unreached = append(seen.Unreached, lease.Unreached{Port: lease.Port{Node: n, What: "iscsi", Address: n + ":3260"}})
	}
	l[prober] = seen
}

func TestAddressWithoutAnyLinkIsCutOff(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	bind(w.state, w.add("a", "n1", "n2"))
	w.fault = func(l map[string]lease.Seen) { unplug(l, "n1", "n2", "n3") }
	if w.run(time.Minute); len(w.log) > 0 || len(w.t.cutOff["a"]) != 1 {
		t.Errorf("did %v, and %v are cut off", w.log, w.t.cutOff)
	}
}

func TestPinYieldsToALostLink(t *testing.T) {
	t.Parallel()
	for _, second := range []string{"n1", "n2"} { // the pinned volume may have returned alone
		w := newPlannerWorld()
		a, b := w.add("a", "n1", "n2"), w.add("b", "n1", "n2")
		bind(w.state, a, b)
		a.Config.Preferred, a.Stay, b.Config.Primary = "n1", true, second
		w.fault = func(l map[string]lease.Seen) { unplug(l, "n1", "n2") }
		if w.run(time.Minute); !a.Stay {
			t.Errorf("the pin was removed although no replica has a link: %v", w.log)
		}
		w.fault = func(l map[string]lease.Seen) { unplug(l, "n1") }
		if w.run(time.Minute); a.Config.Primary != "n2" || b.Config.Primary != "n2" || a.Stay {
			t.Errorf("with b on %s: did %v", second, w.log)
		}
	}
}

func TestGroupLeavesASilentLink(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		answered map[string]bool // by probing node, while n1 has the address
		session  bool
		want     string
		reaches  []string // LinkReport.ReachesHosts
	}{
		"no node gets an answer":    {map[string]bool{"n2": false, "n3": false}, false, "n2", nil},
		"one node gets an answer":   {map[string]bool{"n2": false, "n3": true}, false, "n1", nil},
		"a host has a session":      {map[string]bool{"n2": false, "n3": false}, true, "n1", nil},
		"only one node probes":      {map[string]bool{"n2": false}, false, "n1", nil},
		"that node reaches a host":  {map[string]bool{"n2": false}, false, "n2", []string{floating}},
		"probes have never arrived": {nil, false, "n1", nil},
	} {
		w := newPlannerWorld()
		a := w.add("a", "n1", "n2")
		bind(w.state, a)
		if c.session {
			w.sessions["n1"] = []api.Session{{Target: "iqn.t", Initiator: "qemu", LUNs: []int{1}, Local: floating + ":3260"}}
		}
		w.fault = func(l map[string]lease.Seen) {
			holder := l[a.Config.Primary]
			holder.Workers = map[string]api.Worker{"storage": {Portals: []api.Portal{{Address: floating, From: "takeover", State: "open"}}}}
			l[a.Config.Primary] = holder
			answered := c.answered
			if a.Config.Primary != "n1" {
				answered = map[string]bool{"n1": false, "n3": true}
			}
			for node, ok := range answered {
				reportLink(l, node, LinkReport{Probes: map[string]bool{floating: ok}, ReachesHosts: c.reaches})
			}
		}
		if w.run(time.Minute); a.Config.Primary != c.want || len(w.log) > 2 || len(w.t.cutOff) > 0 {
			t.Errorf("%s: did %v, and %v are cut off", name, w.log, w.t.cutOff)
		}
	}
}

func TestGroupLeavesADeadLinkEarly(t *testing.T) {
	t.Parallel()
	const round = 500 * time.Millisecond
	noCarrier := func(l map[string]lease.Seen) { unplug(l, "n1") }
	silent := func(l map[string]lease.Seen) {
		holder := l["n1"]
		holder.Workers = map[string]api.Worker{"storage": {Portals: []api.Portal{{Address: floating, From: "takeover", State: "open"}}}}
		l["n1"] = holder
		reportLink(l, "n2", LinkReport{Probes: map[string]bool{floating: false}})
		reportLink(l, "n3", LinkReport{Probes: map[string]bool{floating: false}})
	}
	for name, c := range map[string]struct {
		fault        func(map[string]lease.Seen)
		served, wait time.Duration
	}{
		"no carrier":      {noCarrier, Settle, carrierLossAfter},
		"a silent link":   {silent, Settle, 0},
		"outdated probes": {silent, round, CutOffAfter},
	} {
		w := newPlannerWorld()
		bind(w.state, w.add("a", "n1", "n2"))
		w.run(c.served)
		w.fault = c.fault
		if w.run(c.wait); len(w.log) > 0 {
			t.Errorf("%s: did %v too early", name, w.log)
		}
		if w.run(round); !slices.Equal(w.log, []string{"a→n2"}) {
			t.Errorf("%s: did %v after %v", name, w.log, c.wait+round)
		}
	}
}

func TestHostAddressIsRecordedOnce(t *testing.T) {
	t.Parallel()
	logins := []login{{floating: true, from: "192.0.2.7"}, {floating: true, from: "192.0.2.8"}}
	for recorded, want := range map[string]string{"": "192.0.2.8", "192.0.2.7": "", "192.0.2.9": "192.0.2.8"} {
		st := &storage.State{Paths: map[string]map[string]*storage.HostPaths{"t": {"qemu": {From: recorded}}}}
		p := Paths{view: &status.NodeInput{Storage: st}, logins: map[string]map[string][]login{"t": {"qemu": logins}}}
		if got := p.unrecorded(&storage.Target{IQN: "t"}, "qemu").From; got != want {
			t.Errorf("with %q recorded, got %q, want %q", recorded, got, want)
		}
	}
}

func TestUnreplicatedVolumeDoesNotHoldItsGroupWithoutALink(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	a, b, c := w.add("a", "n1"), w.add("b", "n1", "n2"), w.add("c", "n1", "n2")
	bind(w.state, a, b, c, w.add("d", "n1"), w.add("e", "n1"))
	w.fault = func(l map[string]lease.Seen) { unplug(l, "n1") }
	if w.run(time.Minute); b.Config.Primary != "n2" || c.Config.Primary != "n2" || len(w.log) > 2 {
		t.Fatalf("without the link: did %v", w.log)
	}
	w.fault = nil
	if w.run(time.Minute); b.Config.Primary != "n1" || c.Config.Primary != "n1" {
		t.Errorf("with the link: did %v", w.log)
	}
}

func TestGroupLeavesANodeWithoutALink(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		fault func(map[string]lease.Seen)
		want  string
	}{
		"no carrier":     {func(l map[string]lease.Seen) { unplug(l, "n1") }, "n2"},
		"a blocked port": {func(l map[string]lease.Seen) { unreached(l, "n3", "n1") }, "n2"},
		"the prober's link is broken": {func(l map[string]lease.Seen) {
			unreached(l, "n3", "n1", "n2")
			unreached(l, "n1", "n3")
		}, "n1"},
	} {
		w := newPlannerWorld()
		a, b := w.add("a", "n1", "n2"), w.add("b", "n1", "n2")
		bind(w.state, a, b)
		w.fault = c.fault
		if w.run(time.Minute); a.Config.Primary != c.want || b.Config.Primary != c.want {
			t.Errorf("%s: did %v", name, w.log)
		}
	}
}

func TestSplitGroup(t *testing.T) {
	t.Parallel()
	pin := func(v *storage.Volume) { v.Config.Preferred, v.Stay = v.Config.Primary, true }
	for name, c := range map[string]struct {
		change       func(w *plannerWorld, a, b *storage.Volume)
		want, reason string
	}{
		"the majority stays": {func(*plannerWorld, *storage.Volume, *storage.Volume) {}, "n2 n2 n2", ""},
		"a pin attracts":     {func(_ *plannerWorld, a, _ *storage.Volume) { pin(a) }, "n1 n1 n1", ""},
		"only one node has all": {func(_ *plannerWorld, a, b *storage.Volume) {
			a.Config.ISR, b.Config.ISR = []string{"n1", "n3"}, []string{"n2", "n3"}
		}, "n3 n3 n3", ""},
		"two pins": {func(_ *plannerWorld, a, b *storage.Volume) { pin(a); pin(b) }, "n1 n2 n2", "volume handover a --to n1"},
		"no common node": {func(_ *plannerWorld, a, b *storage.Volume) {
			a.Config.ISR, b.Config.ISR = []string{"n1"}, []string{"n2"}
		}, "n1 n2 n2", "volume replica add a n2"},
		"hosts at the nodes' own portals": {func(w *plannerWorld, _, _ *storage.Volume) {
			w.use("x", 1, "n1")
			w.use("y", 2, "n2")
		}, "n1 n2 n2", "x has no path to n2"},
	} {
		w := newPlannerWorld()
		a, b, third := w.add("a", "n1", "n2", "n3"), w.add("b", "n2", "n1", "n3"), w.add("c", "n2", "n3", "n1")
		bind(w.state, a, b, third)
		c.change(w, a, b)
		w.run(500 * time.Millisecond) // one round
		_, text := w.problems()
		if got := a.Config.Primary + " " + b.Config.Primary + " " + third.Config.Primary; got != c.want ||
			!strings.Contains(text, c.reason) {
			t.Errorf("%s: the primaries are %s, and the problems %q", name, got, text)
		}
		if w.run(time.Minute); len(w.log) > 2 {
			t.Errorf("%s: did %v", name, w.log)
		}
	}
}

func TestGroupKeepsItsStandbyDuringAReplacement(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	a, b := w.add("a", "n1", "n2", "n3"), w.add("b", "n1", "n2")
	bind(w.state, a, b)
	a.Replacing = map[string]string{"n2": "n3"}
	w.run(time.Minute)
	if codes, _ := w.problems(); len(w.log) > 0 || !slices.Contains(codes, api.ProblemVolumeReplacementWaits) {
		t.Fatalf("did %v, and reported %v", w.log, codes)
	}
	b.Config.ISR, b.Replacing = []string{"n1", "n2", "n3"}, map[string]string{"n2": "n3"}
	if w.run(time.Minute); a.Config.InSync("n2") || b.Config.InSync("n2") {
		t.Errorf("the old replicas stay after %v", w.log)
	}
}

func TestNewLUNJoinsItsGroup(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	bind(w.state, w.add("a", "n3", "n2"))
	for n, want := range []string{"n3", "n3 n2", "n3 n2 n1"} {
		got, err := Choose(w.paths().ForLUN("iqn.t", w.spots()), nil, n+1, 1)
		if err != nil || strings.Join(got, " ") != want {
			t.Errorf("%d replicas: got %v, %v, want %s", n+1, got, err, want)
		}
	}
}

func TestFirstLUNAvoidsANodeWithoutALink(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	bind(w.state)
	w.fault = func(l map[string]lease.Seen) { unplug(l, "n1") }
	if got, err := Choose(w.paths().ForLUN("iqn.t", w.spots()), nil, 2, 1); err != nil || slices.Contains(got, "n1") {
		t.Errorf("got %v, %v", got, err)
	}
}

func TestPrimaryFollowsItsHostsToADrainedNode(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	v := w.add("db", "n1", "n2")
	export(w.state, "iqn.t", v)
	w.online["n2"] = StorageNode{Node: "n2", LastResort: true}
	w.use("a", 1, "n1", "n2")
	w.run(time.Second)
	delete(w.sessions, "n1")
	if w.run(time.Minute); v.Config.Primary != "n2" || len(w.log) > 2 {
		t.Errorf("did %v", w.log)
	}
}

// Each volume alone would go to the emptiest node.
func TestReplicasOfAGroupMoveTogether(t *testing.T) {
	t.Parallel()
	for name, plan := range map[string]func(*model) []api.Move{
		"self-healing": func(m *model) []api.Move {
			m.kill("n2")
			moves, _ := m.planner().Heal(Healing{Timer: &LossTimer{}})
			return moves
		},
		"evacuation": func(m *model) []api.Move { return m.planner().Evacuate("n2") },
		"rebalance":  func(m *model) []api.Move { return m.planner().Rebalance().Moves },
	} {
		m := newModel()
		for range 5 {
			m.addNode(100*gib, "", "")
		}
		bind(m.Storage, m.addVolume(gib, "n1", "n2"), m.addVolume(gib, "n1", "n2"), m.addVolume(gib, "n1", "n2"))
		m.addVolume(2*gib, "n1", "n2")
		moves := map[string]string{}
		for _, move := range plan(m) {
			moves[move.Volume] += string(move.Kind) + " " + move.From + "→" + move.To + " "
		}
		if moves["v0"] == "" || moves["v0"] != moves["v1"] || moves["v0"] != moves["v2"] {
			t.Errorf("%s: %v", name, moves)
		}
	}
}

func TestNewReplicaPrefersNodesThatHostsReach(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	v := w.add("db", "n1")
	export(w.state, "iqn.t", v, w.add("other", "n3"))
	w.use("a", 1, "n1")
	w.use("a", 2, "n3")
	if node, err := ChooseAnother(w.paths().ForReplica(v, w.spots()), v, ""); node != "n3" {
		t.Errorf("got %q, %v", node, err)
	}
}

func TestHostWithoutMultipath(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		primary, standby api.Session
		want             bool
	}{
		"healthy":                    {primary: api.Session{ReadBytes: 512}},
		"keeps reading the standby":  {api.Session{ReadBytes: 512}, api.Session{StandbyRepeated: true}, true},
		"did not follow a handover":  {api.Session{}, api.Session{StandbyFailed: true, WriteBytes: 512}, true},
		"retried at the new primary": {primary: api.Session{WriteBytes: 512}, standby: api.Session{StandbyFailed: true}},
	} {
		w := newPlannerWorld()
		export(w.state, "iqn.t", w.add("db", "n1", "n2"))
		for node, s := range map[string]api.Session{"n1": c.primary, "n2": c.standby} {
			s.Target, s.Initiator, s.LUNs = "iqn.t", "a", []int{1}
			w.sessions[node] = []api.Session{s}
		}
		if codes, text := w.problems(); slices.Contains(codes, api.ProblemTargetNoMultipath) != c.want {
			t.Errorf("%s: %v, %s", name, codes, text)
		}
	}
}
