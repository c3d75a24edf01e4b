package placement

import (
	"math"
	"testing"
)

func TestCapacity(t *testing.T) {
	t.Parallel()
	spots := []StorageNode{
		{Node: "n1", Online: true, Space: 1000},
		{Node: "n2", Online: true, Space: 100, Largest: 700},
		{Node: "n3", Online: true, Space: 50, Largest: 500},
		{Node: "n4", Space: 9000},
	}
	for n, want := range map[int][2]int64{1: {1150, math.MaxInt64}, 2: {150, 700}, 3: {50, 500}, 4: {0, 0}} {
		if online, free, largest := Capacity(spots, n); online != 3 || [2]int64{free, largest} != want {
			t.Errorf("%d replicas: %d nodes, free %d, largest %d, want %v", n, online, free, largest, want)
		}
	}
	spots[0].Space, spots[2].Space = 100, 100
	if _, free, _ := Capacity(spots, 2); free != 150 {
		t.Errorf("three nodes of 100 bytes hold %d bytes twice, want 150", free)
	}
}
