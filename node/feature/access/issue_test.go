package access

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

func TestTokensListBothAddresses(t *testing.T) {
	t.Parallel()
	got := strings.Join(apiAddresses([]members.Record{
		{Addresses: members.Addresses{API: "10.0.1.9:7420", Alt: "10.0.2.9"}},
		{Addresses: members.Addresses{API: "10.0.1.1:7430", Alt: "10.0.2.1"}, Roles: members.Roles{Storage: true}},
		{Addresses: members.Addresses{API: "10.0.1.2:7420"}, Roles: members.Roles{Host: true}},
	}), " ")
	if got != "10.0.1.1:7430 10.0.2.1:7430 10.0.1.2:7420 10.0.1.9:7420 10.0.2.9:7420" {
		t.Error(got)
	}
}
