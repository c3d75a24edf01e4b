package netcheck

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// An address that follows the volumes is not probed at the node to which it was assigned. If
// another node has it, or none does, that is not a firewall problem.
func TestPortsOfAddressesThatMove(t *testing.T) {
	t.Parallel()
	r := &members.Record{Name: "n1", Roles: members.Roles{Storage: true},
		Addresses: members.Addresses{ISCSI: []string{"10.0.0.1:3260"}}, Portals: []string{"10.0.0.8:3260", "10.0.0.9:3260"},
		Takeover: map[string]string{"10.0.0.1": members.TakeoverReset, "10.0.0.9": members.TakeoverServe}}

	got := probedPortals(oneTarget, r)
	if want := []string{"10.0.0.1:3260", "10.0.0.8:3260"}; !slices.Equal(got, want) {
		t.Errorf("tried are %v, want %v", got, want)
	}
}

// A portal that is closed because there is no target must not be reported as blocked by a firewall.
func TestPortalsAreNotProbedWithoutATarget(t *testing.T) {
	t.Parallel()
	r := &members.Record{Name: "n1", Roles: members.Roles{Storage: true},
		Addresses: members.Addresses{ISCSI: []string{"10.0.0.1:3260"}}}
	if got := probedPortals(&storage.State{}, r); len(got) > 0 {
		t.Errorf("without a target, the probed portals are %v", got)
	}
	if got, want := probedPortals(oneTarget, r), r.Addresses.ISCSI; !slices.Equal(got, want) {
		t.Errorf("with a target, the probed portals are %v, want %v", got, want)
	}
}

var oneTarget = &storage.State{Targets: map[string]*storage.Target{"iqn.2026-11.test:disks": {}}}

func probedPortals(st *storage.State, r *members.Record) (addresses []string) {
	for _, p := range portsOf(st, r) {
		if p.What == "iscsi" {
			addresses = append(addresses, p.Address)
		}
	}
	return addresses
}
