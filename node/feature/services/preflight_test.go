package services

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// Missing packages are detected when a service is added, not when its node is lost.
func TestMissingPackages(t *testing.T) {
	t.Parallel()
	if err := missingPackagesError("db", nil); err != nil {
		t.Errorf("nothing is missing: %v", err)
	}
	e := api.AsError(missingPackagesError("db", map[string][]string{"n3": {"mariadb-server", "open-iscsi"},
		"n1": {"mariadb-server"}}))
	if e.Message != "service db: n1 is missing mariadb-server, n3 is missing mariadb-server and open-iscsi" ||
		e.Next != "apt install mariadb-server open-iscsi, on n1 and n3; or restrict the service to other nodes with --nodes" {
		t.Errorf("%s\nnext: %s", e.Message, e.Next)
	}
}
