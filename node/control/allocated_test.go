package control

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestAllocationsChangeReportsRarely(t *testing.T) {
	t.Parallel()
	var a allocations
	reports := []ipc.VolumeReport{{UUID: "empty"}, {UUID: "large"}, {UUID: "unknown"}}
	a.set(map[string]int64{"empty": 0, "large": 64<<30 + 1})
	first := a.addTo(reports)
	if first[0].Allocated != 1<<20 || first[1].Allocated != 66<<30 || first[2].Allocated != 0 || reports[1].Allocated != 0 {
		t.Errorf("got %+v from %+v", first, reports)
	}
	a.set(map[string]int64{"empty": 4096, "large": 65 << 30})
	if !ipc.Same(first, a.addTo(reports)) {
		t.Error("a small growth has changed the reports")
	}
	a.set(map[string]int64{"empty": 5 << 20})
	if got := a.addTo(reports); got[0].Allocated != 6<<20 {
		t.Errorf("a large growth is not reported: %+v", got)
	}
}
