package storage

import (
	"bytes"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

func TestVolumeAges(t *testing.T) {
	t.Parallel()
	said := func(node string, epoch uint64, ages map[string]uint64) VolumeAges {
		return VolumeAges{Node: node, Volumes: []CopiesAges{{UUID: volID, Epoch: epoch, Ages: ages}, {UUID: "gone", Epoch: 1}}}
	}
	l := newLab(t)
	want := func(ages map[string]uint64) {
		t.Helper()
		if got := l.vol().Ages; !maps.Equal(got, ages) {
			t.Errorf("the record remembers %v, want %v", got, ages)
		}
	}
	do := func(c fsm.Command) {
		t.Helper()
		if err := l.do(c); err != nil {
			t.Fatal(err)
		}
	}

	for _, c := range []VolumeAges{
		said("n2", 5, map[string]uint64{"n1": 9}), // from a node that is not the primary
		said("n1", 4, map[string]uint64{"n1": 9}), // in another epoch
		said("n1", 5, map[string]uint64{"n3": 9}), // for an out-of-sync replica
	} {
		do(c)
		want(nil)
	}
	do(said("n1", 5, map[string]uint64{"n1": 7, "n2": 5}))
	do(said("n1", 5, map[string]uint64{"n1": 6, "n2": 8})) // a late report lowers no generation
	want(map[string]uint64{"n1": 7, "n2": 8})

	// A replica that leaves the in-sync set loses its recorded generation.
	c := l.vol().Config.Clone()
	c.Epoch, c.ISR = 6, []string{"n1"}
	c.Others = append(c.Others, replica.Other{Node: "n2", State: "stale", Since: 6})
	do(VolumeCAS{Request: "drop", Epoch: 5, Config: c, By: "n1"})
	want(map[string]uint64{"n1": 7})

	// A forced promotion accepts the replica whatever its generation is.
	do(VolumeForce{Request: "force", UUID: volID, Epoch: 6, Node: "n1", Lineage: "l2", Operator: "t", Reason: "r",
		Now: time.Now()})
	want(nil)

	// A single replica needs no generation, because there is no better replica.
	for _, n := range []string{"n2", "n3"} {
		do(said("n1", l.vol().Config.Epoch, map[string]uint64{"n1": 9}))
		want(map[string]uint64{"n1": 9})
		do(ReplicaRemove{Request: n, UUID: volID, Node: n})
	}
	want(nil)
}

// The snapshot section stays readable by older versions as long as they may be cluster members.
func TestAgesInSnapshots(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	section := func() string {
		var b bytes.Buffer
		if err := l.Snapshot(&b); err != nil {
			t.Fatal(err)
		}
		return b.String()
	}
	if l.SectionVersion(1) != 3 || strings.Contains(section(), "ages") {
		t.Errorf("format 1 gets a section of version %d: %s", l.SectionVersion(1), section())
	}
	if err := l.do(VolumeAges{Node: "n1",
		Volumes: []CopiesAges{{UUID: volID, Epoch: 5, Ages: map[string]uint64{"n1": 7}}}}); err != nil {
		t.Fatal(err)
	}
	install, err := l.Restore(l.SectionVersion(2), strings.NewReader(section()))
	if err != nil {
		t.Fatal(err)
	}
	l.vol().Ages = nil
	if install(); l.SectionVersion(2) != 4 || l.vol().Ages["n1"] != 7 {
		t.Errorf("version %d brings back %v", l.SectionVersion(2), l.vol().Ages)
	}
}
