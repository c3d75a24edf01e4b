package services

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// Missing packages are detected when a service is added, not when its node is lost.
func TestMissingPackages(t *testing.T) {
	t.Parallel()
	if err := missingPackagesError("db", nil); err != nil {
		t.Errorf("nothing is missing: %v", err)
	}
	e := api.AsError(firstPreflightError("db", map[string]preflightReport{
		"n3": {Packages: []string{"mariadb-server", "open-iscsi"}}, "n1": {Packages: []string{"mariadb-server"}}}))
	if e.Message != "service db: n1 is missing mariadb-server, n3 is missing mariadb-server and open-iscsi" ||
		e.Next != "apt install mariadb-server open-iscsi, on n1 and n3; or restrict the service to other nodes with --nodes" {
		t.Errorf("%s\nnext: %s", e.Message, e.Next)
	}
	// The advice is for the node's distribution, and not for that of the leader.
	e = api.AsError(firstPreflightError("db", map[string]preflightReport{"n2": {Packages: []string{"xfsprogs"}, Family: "rhel"}}))
	if !strings.HasPrefix(e.Next, "dnf install xfsprogs, on n2;") {
		t.Errorf("next: %s", e.Next)
	}
}
