package disks

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

func TestTrimEvictsNoSnapshot(t *testing.T) {
	t.Parallel()
	withFree := func(bytes int64) lease.Seen {
		return lease.Seen{Renewal: lease.Renewal{Room: lease.DiskSpace{Volumes: api.Space{Free: bytes, Size: 1 << 40}}}}
	}
	leases := map[string]lease.Seen{"empty": withFree(1 << 40), "full": withFree(50 << 30)}
	for name, c := range map[string]struct {
		snapshots int
		quota     int64
		node      string
		want      bool
	}{
		"no snapshot on a full disk":  {0, 0, "full", true},
		"snapshot with free space":    {1, 0, "empty", true},
		"snapshot on a full disk":     {1, 0, "full", false},
		"snapshot on an unknown disk": {1, 0, "silent", false},
		"quota":                       {0, 1 << 30, "empty", false},
		"quota none":                  {1, storage.NoSnapshotQuota, "empty", true},
	} {
		v := &storage.Volume{Snapshots: make([]storage.Snapshot, c.snapshots), SnapshotQuota: c.quota,
			Config: replica.Config{Size: 100 << 30, ISR: []string{"empty", c.node}}}
		if got := safeToTrim(v, leases); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestListReportsThatATrimIsSafe(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.attach(web1, api.DiskAttach{Volume: "db"})
	if got := l.list(web1); len(got) != 1 || !got[0].Access.SafeToTrim {
		t.Errorf("got %+v, want SafeToTrim", got)
	}
}
