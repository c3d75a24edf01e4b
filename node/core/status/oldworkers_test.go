package status

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

func TestOnlyAWorkerBeforeThePreviousReleaseIsAProblem(t *testing.T) {
	for format, want := range map[uint32]int{0: 0, 1: 1, 3: 1, 4: 0} {
		var l lease.Seen
		l.Reports.Add(OldWorkersFeature, OldWorkersReport{OldWorkers: []string{"storage"}, StorageFormat: format})
		if got := oldWorkerProblems("n2", l); len(got) != want {
			t.Errorf("a worker with format %d gives the problems %+v", format, got)
		}
	}
}
