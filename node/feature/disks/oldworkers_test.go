package disks

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A storage worker of release 0.2.0 can outlive the upgrade, and would accept the host's writes.
func TestReadOnlyDiskNeedsNewStorageWorkers(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	old := lease.Renewal{Node: "n1", Incarnation: 1}
	old.Reports.Add(status.OldWorkersFeature, status.OldWorkersReport{OldWorkers: []string{string(ipc.Storage)},
		StorageFormat: 2})
	l.leases.RecordRenewal(old, 1, nil)

	q := api.DiskAttach{Volume: "db", ReadOnly: true}
	if e := l.refused(web1, q, api.CodeRefused, ""); !strings.Contains(e.Message, "storage worker on n1") {
		t.Errorf("the refusal does not name the worker: %+v", e)
	}
	l.attach(web1, api.DiskAttach{Volume: "logs"})
	l.leases.RecordRenewal(lease.Renewal{Node: "n1", Incarnation: 1}, 1, nil)
	l.attach(web1, q)
}

// A new leader has no information about a node's storage worker until the node has renewed its
// lease.
func TestReadOnlyDiskNeedsALeaseReport(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.leases = lease.NewTable(detect.Config{TTL: time.Hour}, env.Real{})

	q := api.DiskAttach{Volume: "db", ReadOnly: true}
	if e := l.refused(web1, q, api.CodeConflict, ""); !strings.Contains(e.Message, "n1 has not reported") {
		t.Errorf("the refusal does not name the node: %+v", e)
	}
	l.report(math.MaxUint64, false)
	l.attach(web1, q)
}
