package recovery

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func replicaOf(epoch uint64, primary string, isr ...string) Metadata {
	return Metadata{Config: core.Config{UUID: "u", Epoch: epoch, Primary: primary, ISR: isr, Size: int64(epoch)}, Age: 10}
}

func without(c Metadata, node string, since uint64) Metadata {
	c.Config.Others = []core.Other{{Node: node, Since: since}}
	return c
}

func TestAnOldCopyOfADataDiskDoesNotReturn(t *testing.T) {
	t.Parallel()
	disk := replicaOf(5, "n3", "n3")
	for recorded, want := range map[uint64]bool{disk.Age: true, disk.Age + 1: false} {
		record := &storage.Volume{Config: disk.Config, Ages: map[string]uint64{"n3": recorded}}
		if _, got := Returned(record, map[string]Metadata{"n9": disk}); got != want {
			t.Errorf("data generation %d is recorded, and the disk with %d returns: %t", recorded, disk.Age, got)
		}
	}
	if _, got := Returned(&storage.Volume{Config: replicaOf(6, "n3", "n3").Config}, map[string]Metadata{"n9": disk}); got {
		t.Error("a disk returns that has missed an epoch")
	}
}

func TestChoose(t *testing.T) {
	t.Parallel()
	all := []string{"n1", "n2", "n3"}
	with := func(c Metadata, change func(*Metadata)) Metadata {
		change(&c)
		return c
	}
	for name, c := range map[string]struct {
		seen  map[string]Metadata
		node  string
		waits string
		best  string
	}{
		"all were in sync": {map[string]Metadata{"n1": replicaOf(5, "n2", all...), "n2": replicaOf(5, "n2", all...),
			"n3": replicaOf(5, "n2", all...)}, "n2", "", "n2"},
		// The other replicas may have continued without it.
		"one is there": {map[string]Metadata{"n1": replicaOf(5, "n1", all...)}, "", "n2,n3", "n1"},
		// The metadata on disk is newer than the saved record.
		"n1 fell behind since": {map[string]Metadata{"n1": replicaOf(5, "n1", all...), "n2": replicaOf(6, "n2", "n2")},
			"n2", "", "n2"},
		"who fell behind knows who did not": {map[string]Metadata{"n1": with(replicaOf(6, "n2", "n2", "n3"),
			func(c *Metadata) { c.Config.Others = []core.Other{{Node: "n1"}} })}, "", "n2,n3", ""},
		"a disk returns under another name": {map[string]Metadata{"n9": replicaOf(6, "n2", "n2")}, "n9", "", "n9"},
		"two replicas were served without each other": {map[string]Metadata{
			"n1": without(replicaOf(8, "n1", "n1"), "n2", 6), "n2": without(replicaOf(7, "n2", "n2"), "n1", 6)}, "", "n2", "n1"},
		"a higher epoch that could not be written": {map[string]Metadata{
			"n1": replicaOf(7, "n1", "n1", "n2"), "n2": without(replicaOf(7, "n2", "n2"), "n1", 6)}, "n2", "", "n2"},
		"two nodes have exchanged their disks": {map[string]Metadata{
			"n1": without(replicaOf(7, "n2", "n2"), "n1", 6), "n2": replicaOf(5, "n2", "n1", "n2")}, "", "n1", "n2"},
		"a disk was cloned": {map[string]Metadata{"n8": replicaOf(6, "n2", "n2"), "n9": replicaOf(6, "n2", "n2")}, "", "n2", ""},
		"nobody":            {nil, "", "n1,n2,n3", ""},
		"a lost disk":       {map[string]Metadata{"n1": replicaOf(5, "n1", "n1", "n2"), "n2": {Error: "gone"}}, "", "n2", "n1"},
		"put back to an older state": {map[string]Metadata{"n1": replicaOf(5, "n1", "n1", "n2"),
			"n2": with(replicaOf(5, "n1", "n1", "n2"), func(c *Metadata) {
				c.Ages = map[string]uint64{"n1": 11}
			})}, "", "n1", "n2"},
		"one lost its power": {map[string]Metadata{
			"n1": with(replicaOf(5, "n1", "n1", "n2"), func(c *Metadata) { c.Suspect, c.Commit.N = true, 9 }),
			"n2": replicaOf(5, "n1", "n1", "n2")}, "n2", "", "n2"},
		"all lost their power": {map[string]Metadata{
			"n1": with(replicaOf(5, "n1", "n1", "n2"), func(c *Metadata) { c.Suspect, c.Commit.N = true, 8 }),
			"n2": with(replicaOf(5, "n1", "n1", "n2"), func(c *Metadata) { c.Suspect, c.Commit.N = true, 9 })}, "n2", "", "n2"},
		"a copy that the record does not know": {map[string]Metadata{"n1": replicaOf(5, "n1", "n1"),
			"n4": replicaOf(7, "n4", "n4")},
			"n4", "", "n4"},
		"a copy of a discarded history": {map[string]Metadata{"n1": replicaOf(5, "n1", "n1"),
			"n4": with(replicaOf(7, "n4", "n4"), func(c *Metadata) { c.Error = DiscardedError })}, "n1", "", "n1"},
		"the only member is of a discarded history": {map[string]Metadata{"n2": {Error: "gone"}, "n3": {Error: "gone"},
			"n1": with(replicaOf(7, "n1", "n1"), func(c *Metadata) { c.Error = DiscardedError })}, "", "n1,n2,n3", "n1"},
		"a copy of a discarded history is seen first": {map[string]Metadata{
			"n4": with(replicaOf(7, "n4", "n4"), func(c *Metadata) { c.Error = DiscardedError })}, "", "n1,n2,n3", ""},
		"a copy of a discarded history is the only one": {map[string]Metadata{"n1": {Error: "gone"}, "n2": {Error: "gone"},
			"n3": {Error: "gone"},
			"n4": with(replicaOf(7, "n4", "n4"), func(c *Metadata) { c.Error = DiscardedError })}, "", "n1,n2,n3", "n4"},
	} {
		v := Choose(all, c.seen)
		var waits []string
		for n := range v.Waits {
			waits = append(waits, n)
		}
		slices.Sort(waits)
		if v.Node != c.node || v.Best != c.best || strings.Join(waits, ",") != c.waits {
			t.Errorf("%s: %+v", name, v)
		}
	}
}

// TestMutation checks that, without the rule, the first replica seen is served however old it is.
func TestMutation(t *testing.T) {
	t.Parallel()
	if os.Getenv(testproc.MutationEnv) != "" {
		if v := Choose([]string{"n1", "n2"}, map[string]Metadata{"n1": replicaOf(5, "n1", "n1", "n2")}); v.Node != "" {
			fmt.Println("MISSED", v.Node, "is served, and n2 may be newer")
		}
		return
	}
	out, err := testproc.Mutated(t)(string(mutation.RestoredHearsCopies), "^TestMutation$")
	if err != nil || !strings.Contains(string(out), "n2 may be newer") {
		t.Fatalf("%s is off and nobody notices: %v\n%s", mutation.RestoredHearsCopies, err, out)
	}
}

func TestRivalsThatNeedEachOtherInACircleWaitForAnOperator(t *testing.T) {
	t.Parallel()
	seen := map[string]Metadata{}
	for node, needed := range map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"} {
		seen[node] = Metadata{Config: core.Config{Epoch: 3, Primary: node, ISR: []string{node, needed}}}
	}
	if v := Choose([]string{"n1", "n2", "n3"}, seen); v.Node != "" || !v.Forked || v.Best == "" {
		t.Errorf("the verdict must offer a replica and leave the choice to an operator: %+v", v)
	}
}
