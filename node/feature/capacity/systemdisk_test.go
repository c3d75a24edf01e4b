package capacity

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func TestAdviceAboutReplicasOnTheSystemDisk(t *testing.T) {
	t.Setenv(NoWarningEnv, "")
	for name, c := range map[string]struct {
		dir     string
		storage bool
		warn    int
		format  uint32
		want    bool
	}{
		"root filesystem":     {"/", true, 80, clusterformat.SystemDisk, true},
		"filesystem of /var":  {"/var", true, 80, clusterformat.SystemDisk, true},
		"another filesystem":  {"/dev/shm", true, 80, clusterformat.SystemDisk, false},
		"not a storage node":  {"/", false, 80, clusterformat.SystemDisk, false},
		"warnings are off":    {"/", true, 0, clusterformat.SystemDisk, false},
		"the previous format": {"/", true, 80, clusterformat.SystemDisk - 1, false},
	} {
		cfg := config.Config{DataDir: "/"}
		cfg.Storage.Dir, cfg.Storage.WarnPercent, cfg.Roles.Storage = c.dir, c.warn, c.storage
		var meter Meter
		meter.Measure(&cfg, 0)
		p := status.View{Leases: map[string]lease.Seen{}, Members: &members.State{Members: map[string]*members.Record{}},
			Storage: &storage.State{}}
		for _, node := range []string{"n1", "n2"} {
			seen := lease.Seen{Renewed: true, Left: time.Second}
			seen.Renewal.Reports.Add(reportName, meter.Report().in(c.format))
			p.Leases[node], p.Members.Members[node] = seen, &members.Record{Name: node, Status: members.Member}
		}
		var got []api.Problem
		for _, x := range problems(p) {
			if x.Code == api.ProblemClusterReplicasOnSystemDisk {
				got = append(got, x)
			}
		}
		if c.want && (len(got) != 1 || got[0].Severity != api.HealthOK || !strings.HasSuffix(got[0].What, "n1, n2")) ||
			!c.want && len(got) > 0 {
			t.Errorf("%s: got %+v", name, got)
		}
	}
}
