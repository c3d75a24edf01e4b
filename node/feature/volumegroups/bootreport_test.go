package volumegroups

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

func TestReportsAFailingMountOfFstab(t *testing.T) {
	t.Parallel()
	files, start := failureFilesIn(t.TempDir()), env.Boot(time.Hour)
	var w bootWatch
	problemsAfter := func(d time.Duration, failure error) []api.Problem {
		t.Helper()
		if err := files.set("/srv/my data", failure); err != nil {
			t.Fatal(err)
		}
		w.update(files.read(), start.Add(d))
		seen := lease.Seen{Left: time.Second}
		seen.Reports.Add(reportKey, w.report())
		return bootProblems(map[string]lease.Seen{"n2": seen})
	}
	if found := problemsAfter(0, errors.New("no quorum")); len(found) > 0 {
		t.Errorf("the first attempt is reported: %+v", found)
	}
	found := problemsAfter(unmountedAfter, errors.New("lvchange: LV locked by other host: vg0/data"))
	if len(found) != 1 || found[0].Severity != api.HealthDegraded || !strings.Contains(found[0].What, "/srv/my data") ||
		!strings.Contains(found[0].Cause, "vg0/data") || !strings.Contains(found[0].Action, "lvchange -asy") {
		t.Errorf("a lasting failure gives %+v", found)
	}
	if found := problemsAfter(2*unmountedAfter, nil); len(found) > 0 {
		t.Errorf("the failure is reported after the mount: %+v", found)
	}
}
