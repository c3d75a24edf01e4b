package status

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// shut makes a node report that it cannot open its replica.
func (p *View) shut(node string) {
	l := p.Leases[node]
	l.Volumes = []ipc.VolumeReport{{UUID: "u", State: "error", Error: "the store u.img is missing"}}
	p.Leases[node] = l
}

// One replica cannot be opened although its node is running, because its disk is dead or not
// mounted. The other replica lost power and waits for it. Status must not advise bringing back the
// running node or confirming that it is off. An operator who continues without it must name it.
func TestStatusOfACopyThatCannotBeOpened(t *testing.T) {
	t.Parallel()
	for _, primary := range []string{"a", "b"} {
		p := waiting(replica.Config{Epoch: 9, Primary: primary, ISR: []string{"a", "b"}},
			map[string]replica.State{"a": {}, "b": {Suspect: true, Why: "power was lost"}})
		p.Storage.Workers["a"] = &storage.Worker{Incarnation: "w"}
		p.shut("a")
		out := volumeProblems(p, &api.Status{Volumes: Volumes(p)})
		const want = "mount or mend the disk of a; if that is impossible, lose what only a has: clusteradm volume force-promote v1 --node b --give-up a"
		if len(out) != 1 || out[0].Action != want || out[0].Command != "clusteradm volume status v1" || !strings.Contains(out[0].Cause, "u.img is missing") {
			t.Errorf("the primary is %s: %+v", primary, out)
		}

		c := &p.Storage.Volumes["u"].Config
		if err := RefuseOlder(&p, "v1", c, "b", nil); err == nil || !strings.Contains(err.Error(), "--give-up a") {
			t.Errorf("the writes of a are lost, and nobody named it: %v", err)
		}
		if err := RefuseOlder(&p, "v1", c, "b", []string{"a"}); err != nil {
			t.Errorf("what status says is refused: %v", err)
		}
		if err := RefuseOlder(&p, "v1", c, "a", nil); err == nil || !strings.Contains(err.Error(), "mount or mend the disk of a") {
			t.Errorf("a disk that is not there becomes the truth: %v", err)
		}
	}
}

// The only in-sync replica cannot be opened, and the other one is outdated. The state machine lets
// the outdated replica serve only when no process on the first node can.
func TestStatusOfTheOnlyGoodCopyOnADeadDisk(t *testing.T) {
	t.Parallel()
	p := waiting(replica.Config{Epoch: 9, Primary: "a", ISR: []string{"a"}, Others: []replica.Other{{Node: "b", Since: 4}}},
		map[string]replica.State{"a": {}, "b": {Role: core.Standby}})
	p.shut("a")
	out := volumeProblems(p, &api.Status{Volumes: Volumes(p)})
	if len(out) != 1 || out[0].Command != "clusteradm volume status v1" || !strings.HasPrefix(out[0].Action, "mount or mend the disk of a; ") ||
		!strings.Contains(out[0].Action, "switch a off, say so with clusteradm fence_manual a, and go on with the copy on b, which lacks writes: clusteradm volume force-promote v1 --node b") {
		t.Errorf("%+v", out)
	}
}

// One replica's disk is dead, another replica's node is away, and the third waits for both.
func TestStatusOfThreeFaults(t *testing.T) {
	t.Parallel()
	p := waiting(replica.Config{Epoch: 9, Primary: "a", ISR: []string{"a", "b", "c"}},
		map[string]replica.State{"a": {}, "b": {Suspect: true, Why: "power was lost"}})
	p.shut("a")
	out := volumeProblems(p, &api.Status{Volumes: Volumes(p)})
	if len(out) != 1 || !strings.HasPrefix(out[0].Action, "bring c back; if that is impossible, mount or mend the disk of a; ") ||
		!strings.HasSuffix(out[0].Action, "clusteradm volume force-promote v1 --node b --give-up a") {
		t.Errorf("%+v", out)
	}
}

// A replica that can serve takes over, even if the disk of the replica before it in the list is
// dead.
func TestStatusNamesWhoTakesOver(t *testing.T) {
	t.Parallel()
	p := waiting(replica.Config{Epoch: 9, Primary: "a", ISR: []string{"a", "b", "c"}}, map[string]replica.State{"b": {}, "c": {Role: core.Standby}})
	p.shut("b")
	vs := Volumes(p)
	if out := volumeProblems(p, &api.Status{Volumes: vs}); vs[0].Next != "c" || len(out) != 1 || !strings.HasPrefix(out[0].Action, "wait: c takes over") {
		t.Errorf("next is %q: %+v", vs[0].Next, out)
	}
}
