package core_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// Each write on one disk waits behind the reads of another volume.
func TestReadsOfOtherVolumesDropNoReplica(t *testing.T) {
	for _, node := range []string{"a", "c"} {
		for _, wait := range []time.Duration{400 * time.Millisecond, 6 * time.Second} {
			t.Run(fmt.Sprint(node, "/", wait), func(t *testing.T) {
				d := slowLab(t, &node, core.Write, wait, "a", "b", "c")
				d.node(node).m.SetReadLoad(core.ReadLoad{Latency: wait, PerSecond: 100})
				for range 40 {
					d.run(time.Second, 1, d.nextWrite)
					d.expect(3)
				}
			})
		}
	}
}

func TestReadsExcuseNoFailingDisk(t *testing.T) {
	for name, c := range map[string]struct {
		write time.Duration
		load  core.ReadLoad
	}{
		"hung writes": {forever, core.ReadLoad{Latency: time.Minute, PerSecond: 100}},
		"few reads":   {400 * time.Millisecond, core.ReadLoad{Latency: 4 * time.Second, PerSecond: 10}},
		"fast reads":  {400 * time.Millisecond, core.ReadLoad{Latency: time.Millisecond, PerSecond: 50000}},
	} {
		slow := "c"
		d := slowLab(t, &slow, core.Write, c.write, "a", "b", "c")
		d.node(slow).m.SetReadLoad(c.load)
		if d.run(15*time.Second, 1, d.nextWrite); d.rec.InSync(slow) {
			t.Errorf("%s: the replica is still in sync", name)
		}
	}
}
