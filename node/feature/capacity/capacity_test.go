package capacity

import (
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

const gib = 1 << 30

// TestWarningHasHysteresis fills and empties a filesystem with 100 usable and 900 reserved blocks.
func TestWarningHasHysteresis(t *testing.T) {
	t.Parallel()
	filling := false
	for i, c := range []struct {
		occupied, deleted uint64
		warn              int
		want              bool
	}{
		{10, 0, 80, false}, {79, 0, 80, false}, {80, 0, 80, true}, {79, 0, 80, true}, {77, 0, 80, true},
		{76, 0, 80, false}, {79, 0, 80, false}, {95, 0, 80, true}, {95, 30, 80, false}, {95, 200, 80, false},
		{100, 0, 0, false}, {85, 0, 90, false}, {1, 0, 1, true}, {0, 0, 1, false},
	} {
		st := unix.Statfs_t{Bsize: gib, Blocks: 1000, Bfree: 1000 - c.occupied, Bavail: 100 - c.occupied}
		u := usageOf(&st, int64(c.deleted)*gib, c.warn, filling)
		if filling = u.Filling; filling != c.want || u.Size != 100*gib || u.Used < 0 || u.Used+u.Reclaimable+u.Free != u.Size {
			t.Errorf("step %d, %+v: %+v", i, c, u)
		}
	}
}

func TestProblems(t *testing.T) {
	t.Parallel()
	fine, filling := &api.DiskUsage{Size: 100 * gib}, &api.DiskUsage{Size: 100 * gib, Filling: true, WarnPercent: 80}
	full := lease.DiskSpace{Data: api.Space{Size: 100 * gib}}
	type codes = []api.ProblemCode
	for name, c := range map[string]struct {
		report Report
		room   lease.DiskSpace
		size   int64
		stale  bool
		want   codes
	}{
		"enough space":    {report: Report{Volumes: fine}, size: 100 * gib},
		"no report":       {size: 101 * gib},
		"overprovisioned": {report: Report{Volumes: fine}, size: 101 * gib, want: codes{api.ProblemNodeOverprovisioned}},
		"volumes":         {report: Report{Volumes: filling, Data: fine}, want: codes{api.ProblemNodeVolumeDiskFilling}},
		"data_dir":        {report: Report{Data: filling}, want: codes{api.ProblemNodeDataDirFilling}},
		"already full":    {report: Report{Volumes: filling}, room: full},
		"another disk is full": {report: Report{Volumes: filling, Data: filling}, room: full,
			want: codes{api.ProblemNodeVolumeDiskFilling}},
		"no quorum": {report: Report{Volumes: filling}, stale: true},
	} {
		seen := lease.Seen{Renewal: lease.Renewal{Room: c.room}, Renewed: true, Left: time.Second}
		seen.Renewal.Reports.Add(reportName, c.report)
		on := func(size int64) replica.Config { return replica.Config{Primary: "n1", ISR: []string{"n1"}, Size: size} }
		p := status.View{Stale: c.stale, Leases: map[string]lease.Seen{"n1": seen},
			Members: &members.State{Members: map[string]*members.Record{"n1": {Name: "n1", Status: members.Member}}},
			Storage: &storage.State{Volumes: map[string]*storage.Volume{
				"a": {Config: on(c.size)}, "b": {Config: on(500 * gib), Store: "file:///dev/sdb"}}}}
		var got codes
		for _, x := range problems(p) {
			got = append(got, x.Code)
			if x.Name != "n1" || (x.Severity == api.HealthOK) != (x.Code == api.ProblemNodeOverprovisioned) {
				t.Errorf("%s: %+v", name, x)
			}
			if strings.Contains(x.Action, "trim") && !strings.Contains(x.Action, "fstrim only on volumes that have no snapshots") {
				t.Errorf("%s: the advice recommends a trim that can evict snapshots: %s", name, x.Action)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
		if n := nodes(p)[0]; n.Replicas != 1 || n.Provisioned != c.size {
			t.Errorf("%s: %+v", name, n)
		}
	}
}

// The sizes in lease.DiskSpace include the blocks that are reserved for root.
func TestSummaryAgreesWithNodeCapacity(t *testing.T) {
	t.Parallel()
	p := status.View{Leases: map[string]lease.Seen{}, Members: &members.State{Members: map[string]*members.Record{}},
		Storage: &storage.State{}}
	for node, left := range map[string]time.Duration{"n1": time.Second, "n2": time.Second, "silent": 0} {
		seen := lease.Seen{Renewed: true, Left: left}
		seen.Room.Volumes = api.Space{Size: 100 * gib, Free: 40 * gib}
		seen.Renewal.Reports.Add(reportName, Report{Volumes: &api.DiskUsage{Size: 95 * gib, Free: 40 * gib}})
		p.Leases[node], p.Members.Members[node] = seen, &members.Record{Name: node, Status: members.Member}
	}
	var fresh, stale api.Summary
	summarize(p, &fresh)
	if want := (api.TotalSpace{Nodes: 2, Size: 190 * gib, Free: 80 * gib}); fresh.Space == nil || *fresh.Space != want {
		t.Errorf("got %+v, want %+v", fresh.Space, want)
	}
	p.Stale = true
	if summarize(p, &stale); stale.Space != nil {
		t.Errorf("without quorum: got %+v", stale.Space)
	}
}

func TestAViewIsNotProvisioned(t *testing.T) {
	config := replica.Config{Size: gib, Primary: "n1", ISR: []string{"n1"}}
	s := &storage.State{Volumes: map[string]*storage.Volume{
		"clone": {Config: config, Source: &storage.Source{}},
		"view":  {Config: config, Source: &storage.Source{Origin: storage.Origin{ReadOnly: true}}},
	}}
	if got := Provisioned(s)["n1"]; got != (Load{Replicas: 2, Bytes: gib}) {
		t.Errorf("the load is %+v", got)
	}
}
