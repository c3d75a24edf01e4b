package upgrade

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestOnlyAnOldServicesWorkerDelaysAFormat(t *testing.T) {
	t.Parallel()
	u := api.Upgrade{Nodes: []api.UpgradeNode{{Name: "n1", OldWorkers: []string{"storage", "locks"}}}}
	if err := oldServicesWorker(u); err != nil {
		t.Error(err)
	}
	u.Nodes = append(u.Nodes, api.UpgradeNode{Name: "n2", OldWorkers: []string{"services"}})
	if err := oldServicesWorker(u); err == nil || !strings.Contains(err.Error(), "n2 still runs") {
		t.Errorf("with an old worker on n2: %v", err)
	}
}
