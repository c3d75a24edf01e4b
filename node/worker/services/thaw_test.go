package services

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/service/quiesce"
	"github.com/blockhouse-san/blockhouse/service/statefile"
)

func TestACheckThatOverlapsASnapshotDoesNotCount(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	must := func(err error) {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
	}
	r.change(func() { r.s.Interval = time.Millisecond })
	r.started(r.script("a", `if [ $1 = status ] && mv fail failing; then while [ -e failing ]; do sleep 0.01; done; exit 1; fi`))
	beginFailingCheck := func() {
		must(os.WriteFile(filepath.Join(r.dir, "fail"), nil, 0o600))
		r.until("a check is running", func() bool { return r.has("failing") })
	}

	beginFailingCheck()
	hold, err := quiesce.Begin(t.Context(), quiesce.Marker(filepath.Join(statefile.Dir(r.dir), "db")), quiesce.Plan{}, patience)
	must(err)
	checks := len(r.calls("status"))
	must(os.Remove(filepath.Join(r.dir, "failing")))
	if time.Sleep(5 * pause); len(r.calls("status")) != checks {
		t.Error("a check began during the hold")
	}
	must(hold.End())

	beginFailingCheck()
	r.says("1 started")
	must(os.Remove(filepath.Join(r.dir, "failing")))
	r.says("1 started", "1 failed")
}
