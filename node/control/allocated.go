package control

import (
	"maps"
	"math/bits"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// allocations adds the disk space of the local replicas to the reports of the storage worker.
type allocations struct {
	mu    sync.Mutex
	bytes map[string]int64 // by volume UUID
	// in and out are the last argument and result of addTo. An unchanged list must stay the same slice,
	// because lease renewals then need not compare its elements.
	in, out []ipc.VolumeReport
}

// set stores a measurement, which it rounds up, so that few writes change a report.
func (a *allocations) set(bytes map[string]int64) {
	for id, n := range bytes {
		step := max(int64(1)<<max(bits.Len64(uint64(n))-6, 0), 1<<20) // at most 1/32 of n, or 1 MiB
		bytes[id] = (n/step + 1) * step
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if !maps.Equal(a.bytes, bytes) {
		a.bytes, a.in, a.out = bytes, nil, nil
	}
}

// addTo returns the reports with the last measurement. It does not modify its argument.
func (a *allocations) addTo(reports []ipc.VolumeReport) []ipc.VolumeReport {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !ipc.Same(a.in, reports) {
		a.in, a.out = reports, slices.Clone(reports)
		for i := range a.out {
			a.out[i].Allocated = a.bytes[a.out[i].UUID]
		}
	}
	return a.out
}

// measureReplicas measures the disk space of the local replicas. The workers report that of the snapshots.
func (s *spaceMonitor) measureReplicas() {
	volumes := s.base.Storage().Volumes
	s.allocated.set(allocatedIn(s.cfg.VolumeDir(), func(id string) bool { return volumes[id] != nil }))
}
