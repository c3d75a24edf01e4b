package lab

import (
	"runtime"
	"testing"
)

func TestGuestsAreSpreadOverTheCPUs(t *testing.T) {
	t.Parallel()
	u, releases := cpuUse{guests: map[int]int{}}, map[int]func(){}
	for range runtime.NumCPU() {
		cpu, release, err := u.take()
		if err != nil || releases[cpu] != nil {
			t.Fatalf("got CPU %d, error %v; want an unused CPU", cpu, err)
		}
		releases[cpu] = release
	}
	for freed, release := range releases {
		release()
		if cpu, _, err := u.take(); err != nil || cpu != freed {
			t.Errorf("got CPU %d, error %v; want the free CPU %d", cpu, err, freed)
		}
	}
}
