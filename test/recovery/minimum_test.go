package recovery

import (
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// After the save, two volumes get a minimum of in-sync replicas. The restore finds both replicas of the
// first volume, and an operator must promote the only remaining replica of the second.
func TestMinInSyncSurvivesARestore(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n3 := w.Nodes[0], w.Nodes[2]
	w.iqn = n1.OpenTarget(t.Context(), "disks")
	w.must(n1, "lun create v --target disks --size 4M --lun 1 --replicas 2 --node n1,n3")
	w.must(n1, "volume create half --size 4M --replicas 2 --node n1,n2")
	w.save()
	for _, name := range []string{"v", "half"} {
		w.eventually("the volume has a minimum", func() error {
			_, err := w.run(n1, "volume min-in-sync %s --replicas 2", name)
			return err
		})
		w.awaitLabel(n1, name, func(l *storage.LabelState) bool { return l.Settings.MinInSync == 2 })
	}
	w.awaitLabel(n3, "v", func(l *storage.LabelState) bool { return l.Settings.MinInSync == 2 })
	w.rewrite("v")

	w.powerOff(w.Nodes...)
	for _, n := range w.Nodes {
		w.lose(n, "raft")
	}
	n1.Start()
	w.confirmed(n1, w.restoreCommand())
	w.powerOn(n3)
	w.rewrite("v")
	if v := w.volume(n1, "v"); v.MinInSync != 2 {
		t.Errorf("the volume has lost its minimum: %+v", v)
	}

	w.must(n1, "volume force-promote half --node n1 --confirm half")
	w.eventually("writes to the promoted replica wait", func() error {
		s, err := n1.Status()
		for _, p := range s.Problems {
			if p.Code == api.ProblemVolumeBelowMinimum && p.Name == "half" {
				return err
			}
		}
		return fmt.Errorf("the problems are %+v", s.Problems)
	})
	w.must(n1, "volume min-in-sync half --replicas 1")
	w.volume(n1, "half")
}
