package locks

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// A node that has a cluster certificate but is not an active host must not connect for locks.
func TestWhichNodesMayConnect(t *testing.T) {
	t.Parallel()
	host := members.Roles{Host: true}
	s := &members.State{Members: map[string]*members.Record{
		"host":    {Index: 1, Status: members.Member, Roles: host},
		"evicted": {Index: 2, Status: members.Evicted, Roles: host},
		"storage": {Index: 3, Status: members.Member, Roles: members.Roles{Storage: true}},
		"witness": {Index: 4, Status: members.Member, Roles: members.Roles{Witness: true, Voter: true}},
	}}
	for _, n := range []string{"host", "evicted", "storage", "witness", "removed"} {
		if id, ok := caller(s, n); ok != (n == "host") || ok && id != 1 {
			t.Errorf("%s: %d, %v", n, id, ok)
		}
	}
}
