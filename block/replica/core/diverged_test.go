package core

import "testing"

func TestDiverged(t *testing.T) {
	stale := func(node string, since uint64) Other { return Other{Node: node, State: "stale", Since: since} }
	// stored returns the metadata of n1 in epoch 9. Every replica in behind has missed a write.
	stored := func(isr []string, behind ...Other) Durable {
		d := Durable{Boot: "b", Config: Config{UUID: "v", Epoch: 9, Lineage: "l1", ISR: isr, Others: behind}}
		for _, o := range behind {
			d.Dirty = append(d.Dirty, Dirty{Peer: o.Node, Since: o.Since, Map: []uint64{1}})
		}
		return d
	}
	record := func(lineage string, others ...Other) Config {
		return Config{UUID: "v", Epoch: 101, Lineage: lineage, ISR: []string{"n3"}, Others: others}
	}
	ahead, together := stored([]string{"n1", "n2"}, stale("n3", 9)), stored([]string{"n1", "n2", "n3"})
	idle, logged, blank := stored([]string{"n1"}, stale("n3", 9)), ahead, ahead
	idle.Dirty[0].Map[0] = 0
	logged.Dirty, logged.Active, blank.Boot = idle.Dirty, []uint32{0}, ""
	forced := func(parent string, from uint64) Config {
		return record(ForcedLineage("id", parent, from), Other{Node: "n1", State: NewCopy, Since: 101})
	}
	rolledBack := record(RollbackLineage(7), stale("n1", 101), stale("n2", 101))

	for _, c := range []struct {
		name   string
		known  Durable
		record Config
		want   bool
	}{
		{"newer than the promoted replica", ahead, forced("l1", 8), true},
		{"as new as the promoted replica, whose disk may be older", together, forced("l1", 9), true},
		{"older than the promoted replica", ahead, forced("l1", 10), false},
		{"resynchronizing, but newer", stored([]string{"n2"}, stale("n1", 9)), forced("l1", 5), true},
		{"resynchronizing, and older", stored([]string{"n2"}, stale("n1", 5)), forced("l1", 5), false},
		{"a restore found the newest replica", together, forced("l1", NoEpoch), false},
		{"it has missed two promotions", ahead, forced("l2", NoEpoch), true},
		{"promoted by an earlier release", together, record("l2"), true},
		{"never complete", blank, forced("l1", 1), false},
		{"the disk of another node", stored([]string{"n9"}), forced("l1", 10), true},
		{"written without the survivor", ahead, rolledBack, true},
		{"the write is only in the activity log", logged, rolledBack, true},
		{"not written without the survivor", idle, rolledBack, false},
		{"lost together with the survivor", together, rolledBack, false},
		{"written only without another loser", stored([]string{"n1", "n3"}, stale("n2", 9)), rolledBack, false},
		{"stale before the forced quorum", ahead, record(RollbackLineage(7), stale("n1", 10)), false},
		{"replaced after the forced quorum", ahead, record(RollbackLineage(7)), true},
		{"it has missed a promotion and a forced quorum", together,
			record(RollbackLineage(7), Other{Node: "n1", State: NewCopy, Since: 10}), true},
	} {
		if got := c.known.Diverged("n1", &c.record); got != c.want {
			t.Errorf("%s: diverged = %v, want %v", c.name, got, c.want)
		}
	}
}
