package storage

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

type members struct{ format uint32 }

func (members) IsStorage(node string) bool { return node != "n9" }
func (m members) Format() uint32           { return m.format }

type nothing struct{}

func (nothing) VolumeGone(string) {}

// lab is a state machine with one volume in epoch 5. The replicas on n1 (the primary) and n2 are in
// sync. The replica on n3 has been out of sync since epoch 4.
type lab struct {
	*Machine
	t     *testing.T
	index uint64
}

const volID = "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10"

func newLab(t *testing.T) *lab {
	l := &lab{Machine: New(members{}), t: t, index: 10}
	l.Bind(nothing{})
	l.s.Volumes[volID] = &Volume{Name: "v1", State: Ready, Copies: []string{"n1", "n2", "n3"}, LastCAS: "old",
		Config: replica.Config{
			UUID: volID, Size: 1 << 20, BlockSize: 512, Epoch: 5, Primary: "n1", Incarnation: "w1",
			ISR: []string{"n1", "n2"}, Lineage: "l1",
			Others: []replica.Other{{Node: "n3", State: "stale", Since: 4}}}}
	l.s.Workers = map[string]*Worker{"n1": {Incarnation: "w1", Node: 1, Control: 1, Seq: 1},
		"n2": {Incarnation: "w2", Node: 1, Control: 1, Seq: 1}}
	return l
}

func (l *lab) vol() *Volume { return l.s.Volumes[volID] }

// do applies a command, and checks that a refused command does not change the state.
func (l *lab) do(c fsm.Command) error {
	l.t.Helper()
	before := fmt.Sprintf("%+v %+v", l.s.Volumes[volID], l.s.Workers["n1"])
	if v, ok := ptr(c).(fsm.Validator); ok {
		if err := v.Validate(); err != nil {
			return err
		}
	}
	l.index++
	_, err := l.Apply(l.index, ptr(c))
	if after := fmt.Sprintf("%+v %+v", l.s.Volumes[volID], l.s.Workers["n1"]); err != nil && after != before {
		l.t.Errorf("%T was refused (%v) and changed the state:\n%s\n%s", c, err, before, after)
	}
	return err
}

// ptr returns a pointer to the command, which is the form that the state machine receives from the
// Raft log.
func ptr(c fsm.Command) any {
	p := reflect.New(reflect.TypeOf(c))
	p.Elem().Set(reflect.ValueOf(c))
	return p.Interface()
}

func stale(node string, since uint64) replica.Other {
	return replica.Other{Node: node, State: "stale", Since: since}
}

// TestVolumeCASRules checks each rule for a compare-and-set by a member (SAFETY §1).
func TestVolumeCASRules(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name   string
		by     string
		change func(c *replica.Config)
		why    string // reason for the refusal; "" if allowed
	}{
		{"the primary begins anew", "n1", func(c *replica.Config) {}, ""},
		{"the primary drops a member", "n1",
			func(c *replica.Config) { c.ISR, c.Others = []string{"n1"}, append(c.Others, stale("n2", 6)) }, ""},
		{"the primary brings one back", "n1", func(c *replica.Config) { c.ISR, c.Others = []string{"n1", "n2", "n3"}, nil }, ""},
		{"an in-sync member takes over", "n2", func(c *replica.Config) {
			c.Primary, c.Incarnation, c.ISR, c.Others = "n2", "w2", []string{"n2"}, append(c.Others, stale("n1", 6))
		}, ""},
		{"it keeps the former primary after a release", "n2", func(c *replica.Config) {
			c.Primary, c.Incarnation = "n2", "w2"
		}, ""},
		{"the primary gives it away", "n1", func(c *replica.Config) { c.Primary, c.Incarnation = "n2", "" }, ""},
		{"a stale member takes over", "n3", func(c *replica.Config) {
			c.Primary, c.Incarnation, c.ISR, c.Others = "n3", "w3", []string{"n3"},
				[]replica.Other{stale("n1", 6), stale("n2", 6)}
		}, "n3 is not in sync"},
		{"a stale member is given the volume", "n1", func(c *replica.Config) { c.Primary, c.Incarnation = "n3", "" }, "not in"},
		{"a stranger", "n9", func(c *replica.Config) { c.Incarnation = "" }, "n9 is not in sync"},
		{"a secondary drops another member", "n2", func(c *replica.Config) {
			c.ISR, c.Others = []string{"n1"},
				append(c.Others, stale("n2", 6))
		}, "can only make itself the primary"},
		{"who takes over brings one back", "n2", func(c *replica.Config) {
			c.Primary, c.Incarnation, c.ISR, c.Others = "n2", "w2", []string{"n2", "n3"}, []replica.Other{stale("n1", 6)}
		}, "only the primary can mark it as in sync"},
		{"an empty in-sync set", "n1", func(c *replica.Config) { c.ISR = nil }, "in-sync set"},
		{"a member that is none", "n1", func(c *replica.Config) { c.ISR = append(c.ISR, "n4") },
			"commands that add and remove replicas"},
		{"a member vanishes", "n1", func(c *replica.Config) { c.Others = nil }, "commands that add and remove replicas"},
		{"another lineage", "n1", func(c *replica.Config) { c.Lineage = "l2" }, "lineage"},
		{"another size", "n1", func(c *replica.Config) { c.Size *= 2 }, "size"},
		{"a wish of its own", "n1", func(c *replica.Config) { c.Preferred = "n1" }, "preferred"},
		{"a dead worker", "n1", func(c *replica.Config) { c.Incarnation = "w0" }, "is no longer running"},
		{"the name of another's worker", "n1", func(c *replica.Config) {
			c.Primary, c.Incarnation = "n2", "w2"
		}, "only n2 can set"},
		{"an older drop is made younger", "n1", func(c *replica.Config) { c.Others = []replica.Other{stale("n3", 6)} },
			"since epoch 4"},
		{"a drop is made older", "n1", func(c *replica.Config) {
			c.ISR, c.Others = []string{"n1"},
				append(c.Others, stale("n2", 4))
		}, "since epoch 4"},
		{"two steps at once", "n1", func(c *replica.Config) { c.Epoch++ }, "must increase by 1"},
	} {
		l := newLab(t)
		n := l.vol().Config.Clone()
		n.Epoch++
		tc.change(&n)
		err := l.do(VolumeCAS{Request: "r", Epoch: 5, Config: n, By: tc.by})
		if (err == nil) != (tc.why == "") || err != nil && !strings.Contains(err.Error(), tc.why) {
			t.Errorf("%s: %v", tc.name, err)
		}
		if err == nil && (l.vol().Config.Epoch != 6 || l.vol().LastCAS != "r") {
			t.Errorf("%s: %+v", tc.name, l.vol())
		}
	}
}

// TestNewReplica checks that an added member can join the in-sync set only after it has created its
// replica, and that the replica stays marked as new until it is in sync.
func TestNewReplica(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	add := ReplicaAdd{Request: "a", UUID: volID, Node: "n4", Replaces: "n2"}
	for range 2 { // repeated: no change
		if err := l.do(add); err != nil {
			t.Fatal(err)
		}
	}
	c := &l.vol().Config
	if o := c.Other("n4"); c.Epoch != 6 || o == nil || o.State != core.NewCopy || o.Since != 6 || l.vol().Made("n4") {
		t.Fatalf("%+v", l.vol())
	}
	join := func() error {
		n := l.vol().Config.Clone()
		n.Epoch++
		n.ISR, n.Others = append(n.ISR, "n4"), n.Others[:1]
		return l.do(VolumeCAS{Request: fmt.Sprint("j", n.Epoch), Epoch: n.Epoch - 1, Config: n})
	}
	if err := join(); err == nil || !strings.Contains(err.Error(), "has not been created") {
		t.Fatalf("joined without a copy: %v", err)
	}
	n := c.Clone()
	n.Epoch++
	n.Others[1].State = "stale"
	if err := l.do(VolumeCAS{Request: "s", Epoch: 6, Config: n}); err == nil {
		t.Fatal("a new copy became a stale one")
	}
	if err := l.do(VolumeReady{UUID: volID, Epoch: 5, Node: "n4"}); !errors.Is(err, fsm.ErrConflict) {
		t.Fatalf("what was said of a former copy counted: %v", err)
	}
	if err := l.do(VolumeReady{UUID: volID, Epoch: 6, Node: "n4"}); err != nil {
		t.Fatal(err)
	}
	if err := join(); err != nil {
		t.Fatal(err)
	}
	if l.vol().Replacing["n2"] != "n4" {
		t.Errorf("%+v", l.vol().Replacing)
	}
	if err := l.do(ReplicaRemove{Request: "x", UUID: volID, Node: "n2"}); err != nil {
		t.Fatal(err)
	}
	v := l.vol()
	if !slices.Equal(v.Config.ISR, []string{"n1", "n4"}) || len(v.Replacing) > 0 || v.Made("n2") ||
		v.Dropped["n2"] != v.Config.Epoch {
		t.Errorf("%+v", v)
	}
	// The node must erase its former replica before it gets a new one.
	back := ReplicaAdd{Request: "b", UUID: volID, Node: "n2"}
	if err := l.do(back); !errors.Is(err, fsm.ErrConflict) {
		t.Errorf("added again before it erased: %v", err)
	}
	if err := l.do(ReplicaErased{UUID: volID, Node: "n2", Epoch: v.Dropped["n2"] - 1}); err != nil || v.Dropped["n2"] == 0 {
		t.Errorf("an older copy's end counted: %v", err)
	}
	if err := l.do(ReplicaErased{UUID: volID, Node: "n2", Epoch: v.Dropped["n2"]}); err != nil {
		t.Error(err)
	}
	if err := l.do(back); err != nil {
		t.Error(err)
	}
}

func TestRemoveRefusals(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	if err := l.do(ReplicaRemove{Request: "r", UUID: volID, Node: "n1"}); !errors.Is(err, fsm.ErrConflict) {
		t.Errorf("the primary: %v", err)
	}
	if err := l.do(ReplicaRemove{Request: "r", UUID: volID, Node: "n9"}); !errors.Is(err, fsm.ErrNotFound) {
		t.Errorf("a stranger: %v", err)
	}
	l.vol().Config.ISR = []string{"n1"}
	if err := l.do(ReplicaRemove{Request: "r", UUID: volID, Node: "n1"}); !errors.Is(err, fsm.ErrRefused) {
		t.Errorf("the only good copy: %v", err)
	}
}

// TestPlannedRemovalIsRefusedAfterAChange checks that a replica stays if the volume's replicas
// have changed between the decision to remove it and the commit.
func TestPlannedRemovalIsRefusedAfterAChange(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	remove := ReplicaRemove{Request: "r", UUID: volID, Node: "n2"}
	if got := remove.IfUnchanged(l.vol(), formatWithRemovalEpoch-1); got != remove {
		t.Errorf("an older cluster format got %+v", got)
	}
	planned := remove.IfUnchanged(l.vol(), formatWithRemovalEpoch)
	if _, _, version := planned.FSMKind(); version != 2 {
		t.Errorf("the conditional command has version %d", version)
	}
	l.must(ReplicaAdd{Request: "a", UUID: volID, Node: "n4"})
	if err := l.do(planned); !errors.Is(err, fsm.ErrConflict) || !l.vol().Config.InSync("n2") {
		t.Fatalf("the outdated removal returned %v and left %+v", err, l.vol().Config)
	}

	planned = remove.IfUnchanged(l.vol(), formatWithRemovalEpoch)
	l.must(planned)
	l.must(planned) // a repeated request has no effect
	if slices.Contains(l.vol().Config.Members(), "n2") {
		t.Errorf("the current removal left %+v", l.vol().Config)
	}
}

// TestResize checks that only the primary changes the size, and only to the requested size.
func TestResize(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	if err := l.do(VolumeResize{UUID: volID, Size: 1 << 19}); !errors.Is(err, fsm.ErrRefused) {
		t.Errorf("shrunk: %v", err)
	}
	if err := l.do(VolumeResize{UUID: volID, Size: 2 << 20}); err != nil {
		t.Fatal(err)
	}
	grow := func(by string, size int64) error {
		n := l.vol().Config.Clone()
		n.Epoch++
		n.Size, n.Want = size, 0
		if by != n.Primary {
			n.Primary, n.Incarnation = by, ""
		}
		return l.do(VolumeCAS{Request: "g", Epoch: n.Epoch - 1, Config: n, By: by})
	}
	if grow("n1", 3<<20) == nil || grow("n2", 2<<20) == nil {
		t.Error("grown to another size, or by another member")
	}
	if err := grow("n1", 2<<20); err != nil || l.vol().Config.Size != 2<<20 {
		t.Errorf("%v: %+v", err, l.vol().Config)
	}
}

// TestForce checks that a forced promotion never overrides a member that may still serve or take
// over (SAFETY §1.25).
func TestForce(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	f := VolumeForce{Request: "f", UUID: volID, Epoch: 5, Node: "n3", Lineage: "l2", Operator: "kim", Reason: "fire",
		Now: time.Unix(1, 0)}
	force := func() error { return l.do(f) }
	if err := force(); !errors.Is(err, fsm.ErrRefused) ||
		!strings.Contains(err.Error(), "n1 is in sync and not confirmed to be down") {
		t.Fatalf("with both alive: %v", err)
	}
	if err := l.do(WorkerSet{Node: "n1", Incarnation: 1, Control: 1, Seq: 2}); err != nil {
		t.Fatal(err)
	}
	if err := force(); !errors.Is(err, fsm.ErrRefused) || !strings.Contains(err.Error(), "n2 is in sync") {
		t.Fatalf("with the secondary alive: %v", err)
	}
	l.NodeChanged(1, fsm.NodeEvent{What: fsm.NodeFenced, Node: "n2", Incarnation: 1, Dead: true})
	f.Epoch = 4
	if err := force(); !errors.Is(err, fsm.ErrConflict) {
		t.Errorf("an old epoch: %v", err)
	}
	f.Epoch = 5
	if err := force(); err != nil {
		t.Fatal(err)
	}
	c := &l.vol().Config
	if c.Lineage != "l2" || c.Primary != "n3" || !slices.Equal(c.ISR, []string{"n3"}) ||
		c.Other("n1").State != core.NewCopy || c.Epoch != 6 || l.vol().Forced.Operator != "kim" {
		t.Errorf("%+v", l.vol())
	}
	f.Request, f.Epoch, f.Node = "f2", 6, "n1"
	l.NodeChanged(1, fsm.NodeEvent{What: fsm.NodeFenced, Node: "n3", Incarnation: 1, Dead: true})
	if err := force(); !errors.Is(err, fsm.ErrRefused) {
		t.Errorf("a copy that is half of another history: %v", err)
	}
}

// TestWorkerSet checks that an earlier report never overrides a later one, whichever response was
// lost. Otherwise a dead worker would count as alive, and its successor as dead.
func TestWorkerSet(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	set := func(node, control, seq uint64, worker string) string {
		if err := l.do(WorkerSet{Node: "n1", Incarnation: node, Control: control, Seq: seq, Worker: worker}); err != nil {
			t.Fatal(err)
		}
		return l.s.Alive()["n1"]
	}
	for _, tc := range []struct {
		node, control, seq uint64
		worker, want       string
	}{
		{1, 1, 3, "", ""},
		{1, 1, 2, "w1", ""}, // late
		{1, 1, 4, "w2", "w2"},
		{1, 2, 1, "w3", "w3"}, // a new control process counts from 1
		{1, 1, 9, "w2", "w3"},
	} {
		if got := set(tc.node, tc.control, tc.seq, tc.worker); got != tc.want {
			t.Errorf("%+v: %q lives", tc, got)
		}
	}
	l.NodeChanged(1, fsm.NodeEvent{What: fsm.NodeFenced, Node: "n1", Incarnation: 1, Dead: true})
	if got := set(1, 9, 9, "w3"); got != "" {
		t.Errorf("%q rose from the dead", got)
	}
	if got := set(2, 1, 1, "w4"); got != "w4" {
		t.Errorf("%q lives after the node is back", got)
	}
	l.NodeChanged(1, fsm.NodeEvent{What: fsm.NodeFenced, Node: "n1", Incarnation: 1, Dead: true}) // late evidence of the former incarnation
	if got := l.s.Alive()["n1"]; got != "w4" {
		t.Errorf("%q lives after late evidence", got)
	}
}

// TestRemoveEverywhere checks that the Gone record lists every node with a replica, including a
// removed member that has not erased its replica yet.
func TestRemoveEverywhere(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	for _, c := range []fsm.Command{ReplicaRemove{Request: "r", UUID: volID, Node: "n2"}, VolumeRemove{UUID: volID},
		VolumeRemoved{UUID: volID, Epoch: 6}} {
		if err := l.do(c); err != nil {
			t.Fatal(err)
		}
	}
	if g := l.s.Gone[volID]; g == nil || !slices.Equal(g.Members, []string{"n1", "n3", "n2"}) {
		t.Errorf("%+v", g)
	}
}
