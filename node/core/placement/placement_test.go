package placement

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure/erasuretest"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestChoose(t *testing.T) {
	t.Parallel()
	three := []StorageNode{{Node: "n1", Online: true}, {Node: "n2", Online: true}, {Node: "n3", Online: true}}
	for _, tc := range []struct {
		name  string
		spots []StorageNode
		given string
		n     int
		want  string
		code  api.Code
	}{
		{"any", three, "", 2, "n1 n2", ""},
		{"fewest bytes", []StorageNode{{Node: "n1", Online: true, Bytes: 9}, {Node: "n2", Online: true, Bytes: 5},
			{Node: "n3", Online: true}}, "", 1, "n3", ""},
		{"room before bytes", []StorageNode{{Node: "n1", Online: true, Bytes: 9, Space: 200},
			{Node: "n2", Online: true, Space: 50}}, "", 1, "n1", ""},
		{"most room among equals", []StorageNode{{Node: "n1", Online: true, Space: 200}, {Node: "n2", Online: true, Space: 300}},
			"", 1, "n2", ""},
		{"about as much room is no reason", []StorageNode{{Node: "n1", Online: true, Space: 200 << 20},
			{Node: "n2", Online: true, Space: 201 << 20}}, "", 2, "n1 n2", ""},
		{"no room anywhere is no refusal: stores are thin",
			[]StorageNode{{Node: "n1", Online: true, Space: 20}, {Node: "n2", Online: true, Space: 30}}, "", 2, "n2 n1", ""},
		{"primaries spread", []StorageNode{{Node: "n1", Online: true, Primaries: 2}, {Node: "n2", Online: true, Primaries: 1}},
			"", 2, "n2 n1", ""},
		{"a failing disk comes last", []StorageNode{{Node: "n1", Online: true, DiskFails: true}, {Node: "n2", Online: true, Bytes: 9}},
			"", 1, "n2", ""},
		{"given first", three, "n3", 2, "n3 n1", ""},
		{"all given, in their order", three, "n3,n1", 2, "n3 n1", ""},
		{"an offline one only when asked for", []StorageNode{{Node: "n1"}, {Node: "n2", Online: true}}, "n1", 2, "n1 n2", ""},
		{"unknown", three, "n9", 1, "", api.CodeNotFound},
		{"twice", three, "n1,n1", 2, "", api.CodeUsage},
		{"more nodes than copies", three, "n1,n2", 1, "", api.CodeUsage},
		{"too few", []StorageNode{{Node: "n1", Online: true}, {Node: "n2"}}, "", 2, "", api.CodeRefused},
		{"none", nil, "", 1, "", api.CodeNotFound},
	} {
		got, err := Choose(tc.spots, strings.FieldsFunc(tc.given, func(r rune) bool { return r == ',' }), tc.n, 100)
		if (err == nil) != (tc.code == "") || err != nil && api.AsError(err).Code != tc.code ||
			strings.Join(got, " ") != tc.want {
			t.Errorf("%s: %v, %v", tc.name, got, err)
		}
	}
}

// plannerWorld is a set of volumes and nodes to which the Planner's commands are applied.
type plannerWorld struct {
	now      env.Boot
	vols     map[string]*storage.Volume // the volumes of state
	state    *storage.State
	members  *members.State
	sessions map[string][]api.Session // by node
	online   map[string]StorageNode
	t        Planner
	log      []string
	// fault, if it is set, changes the leases before each round.
	fault func(leases map[string]lease.Seen)
}

// paths gives every node a lease, reports that all replicas work, and returns the resulting paths.
func (w *plannerWorld) paths() *Paths {
	leases := map[string]lease.Seen{}
	for node := range w.online {
		l := lease.Seen{Left: time.Second, Renewal: lease.Renewal{Sessions: w.sessions[node]}}
		for id, v := range w.vols {
			r := ipc.VolumeReport{UUID: id, State: "standby"}
			if v.Config.Primary == node {
				r.State = "serving"
			}
			l.Volumes = append(l.Volumes, r)
		}
		leases[node] = l
	}
	if w.fault != nil {
		w.fault(leases)
	}
	return NewPaths(&status.NodeInput{Storage: w.state, Members: w.members, Leases: leases})
}

func (w *plannerWorld) spots() []StorageNode { return StorageNodes(w.online, w.vols) }

// record adds paths to the state.
func (w *plannerWorld) record(hosts []storage.HostPaths) {
	for _, h := range hosts {
		if w.state.Paths[h.Target] == nil {
			w.state.Paths[h.Target] = map[string]*storage.HostPaths{}
		}
		if old := w.state.Paths[h.Target][h.Initiator]; old != nil {
			h.Nodes, h.LUNs = append(h.Nodes, old.Nodes...), append(h.LUNs, old.LUNs...)
		}
		slices.Sort(h.LUNs)
		w.state.Paths[h.Target][h.Initiator] = &h
	}
}

func (w *plannerWorld) add(id string, isr ...string) *storage.Volume {
	v := &storage.Volume{Name: id, State: storage.Ready,
		Config: replica.Config{UUID: id, Size: 1, Epoch: 1, Primary: isr[0], Incarnation: "w", ISR: isr}}
	w.vols[id] = v
	return v
}

// run advances the time. A change of the preferred primary takes effect immediately.
func (w *plannerWorld) run(d time.Duration) {
	for end := w.now.Add(d); w.now < end; w.now = w.now.Add(500 * time.Millisecond) {
		paths := w.paths()
		w.t.Observe(w.now, paths)
		w.record(paths.Unrecorded())
		for _, c := range erasuretest.Commands(w.t.Next(w.now, w.spots())) {
			switch c := c.(type) {
			case storage.VolumePrefer:
				w.log = append(w.log, c.UUID+"→"+c.Node)
				for _, v := range paths.Together(w.vols[c.UUID]) {
					if v.Stay && v.Config.UUID != c.UUID {
						continue
					}
					v.Config.Preferred, v.Stay = c.Node, false
					v.Config.Epoch++
					if v.Config.InSync(c.Node) {
						v.Config.Primary = c.Node
					}
				}
			case storage.ReplicaRemove:
				v := w.vols[c.UUID]
				v.Config.ISR = slices.DeleteFunc(v.Config.ISR, func(n string) bool { return n == c.Node })
				delete(v.Replacing, c.Node)
				v.Config.Epoch++
				w.log = append(w.log, c.UUID+"-"+c.Node)
			}
		}
	}
}

func newPlannerWorld() *plannerWorld {
	w := &plannerWorld{vols: map[string]*storage.Volume{}, online: map[string]StorageNode{}, sessions: map[string][]api.Session{},
		members: &members.State{Members: map[string]*members.Record{}}}
	w.state = &storage.State{Volumes: w.vols, Paths: map[string]map[string]*storage.HostPaths{}}
	for _, n := range []string{"n1", "n2", "n3"} {
		w.online[n] = StorageNode{Node: n, Online: true}
		w.members.Members[n] = &members.Record{Name: n, Status: members.Member, Roles: members.Roles{Storage: true},
			Addresses: members.Addresses{ISCSI: []string{n + ":3260"}}}
	}
	return w
}

// TestBalance checks that primaries move until no move improves the balance, and then
// stay in place.
func TestBalance(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	for _, id := range []string{"a", "b", "c", "d", "e"} {
		w.add(id, "n1", "n2")
	}
	w.run(balanceAfter - time.Second)
	if len(w.log) > 0 {
		t.Fatalf("moved at once: %v", w.log)
	}
	w.run(20 * balanceAfter)
	at := map[string]int{}
	for _, v := range w.vols {
		at[v.Config.Primary]++
		if v.Config.Preferred != "" {
			t.Errorf("%s still prefers %s", v.Name, v.Config.Preferred)
		}
	}
	if at["n1"] != 3 || at["n2"] != 2 || len(w.log) != 4 { // two moves and two cleared preferences
		t.Errorf("%v after %v", at, w.log)
	}
}

// TestPlanner checks that a replaced replica is removed even if it is the primary, and that a
// preference that cannot be fulfilled is cleared unless Stay is set.
func TestPlanner(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	w.add("a", "n1", "n2", "n3").Replacing = map[string]string{"n1": "n3"}
	w.add("b", "n2", "n1").Config.Preferred = "n9"
	s := w.add("c", "n3", "n1")
	s.Config.Preferred, s.Stay = "n9", true
	w.run(time.Minute)
	if v := w.vols["a"]; v.Config.InSync("n1") || v.Config.Primary == "n1" || len(v.Replacing) > 0 {
		t.Errorf("a: %+v after %v", v, w.log)
	}
	if w.vols["b"].Config.Preferred != "" || w.vols["c"].Config.Preferred != "n9" {
		t.Errorf("after %v: b prefers %q, c prefers %q", w.log, w.vols["b"].Config.Preferred, w.vols["c"].Config.Preferred)
	}
}

// The old replica may be the last one with the data, unless its replacement is known to work.
func TestReplacedReplicaStaysWhileInDoubt(t *testing.T) {
	t.Parallel()
	type leases = map[string]lease.Seen
	for name, fault := range map[string]func(*storage.Volume, leases){
		"the new node is down":       func(_ *storage.Volume, l leases) { delete(l, "n3") },
		"the primary is down":        func(_ *storage.Volume, l leases) { delete(l, "n1") },
		"the new replica has failed": func(_ *storage.Volume, l leases) { l["n3"].Volumes[0].State = "failed" },
		"the primary is suspended": func(_ *storage.Volume, l leases) {
			l["n1"].Volumes[0].Replica = &replica.State{Role: core.Suspended}
		},
		"quorum was forced":      func(v *storage.Volume, _ leases) { v.Config.Incarnation = "" },
		"the state was restored": func(v *storage.Volume, _ leases) { v.Ages = map[string]uint64{"n3": core.Unproven(1)} },
	} {
		w := newPlannerWorld()
		v := w.add("a", "n1", "n2", "n3")
		v.Replacing = map[string]string{"n2": "n3"}
		w.fault = func(l leases) { fault(v, l) }
		if w.run(time.Minute); len(w.log) > 0 {
			t.Errorf("%s: did %v", name, w.log)
		}
		w.fault, v.Ages, v.Config.Incarnation = nil, nil, "w"
		if w.run(time.Second); v.Config.InSync("n2") {
			t.Errorf("%s: the old replica stays after the recovery", name)
		}
	}
}

// TestTooLargeForTheFilesystem checks that a volume that exceeds a node's maximum file size is
// placed on other nodes, or refused with an error that names the limit.
func TestTooLargeForTheFilesystem(t *testing.T) {
	t.Parallel()
	spots := []StorageNode{{Node: "n1", Online: true, Largest: 16 << 40}, {Node: "n2", Online: true, Largest: 32 << 40},
		{Node: "n3", Online: true}}
	for _, c := range []struct {
		given string
		n     int
		size  int64
		want  string // nodes, or a part of the refusal
	}{
		{"", 3, 16 << 40, "n1 n2 n3"},
		{"", 2, 17 << 40, "n2 n3"},
		{"", 3, 17 << 40, "17 TiB is too large for n1: its filesystem for volumes supports files of up to 16 TiB"},
		{"n1", 1, 17 << 40, "too large for n1"},
		{"n2", 1, 33 << 40, "files of up to 32 TiB"},
		{"n3", 1, 1 << 50, "n3"}, // n3 has not reported a limit
	} {
		got, err := Choose(spots, strings.Fields(c.given), c.n, c.size)
		text := strings.Join(got, " ")
		if err != nil {
			text = err.Error()
			if api.AsError(err).Code != api.CodeRefused || api.AsError(err).Next == "" {
				t.Errorf("%+v: %#v", c, err)
			}
		}
		if !strings.Contains(text, c.want) || err == nil && text != c.want {
			t.Errorf("%+v: %s", c, text)
		}
	}
}

// TestThinWarning checks that a mistyped size causes an immediate warning, which matters because
// volumes cannot shrink.
func TestThinWarning(t *testing.T) {
	t.Parallel()
	spots := []StorageNode{{Node: "n1", Space: 5 << 30}, {Node: "n2", Space: 1 << 30}, {Node: "n3"}, {Node: "n4", Space: 1}}
	nodes := []string{"n1", "n2", "n3"}
	if got := ThinWarning(spots, nodes, 3<<30, 4<<30); got != "" {
		t.Errorf("there is room, and yet: %s", got)
	}
	if got := ThinWarning(spots, nodes, 0, 3<<40); !strings.HasPrefix(got,
		"n2 has only 1 GiB free, but its replica can grow to 3 TiB") {
		t.Errorf("%q", got)
	}
}
