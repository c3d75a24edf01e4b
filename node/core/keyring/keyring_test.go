package keyring

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

func TestNeedsAuthority(t *testing.T) {
	t.Parallel()
	full := members.Roles{Storage: true, Host: true, Voter: true}
	witness, store := members.Roles{Witness: true, Voter: true}, members.Roles{Storage: true}
	state := func(roles ...members.Roles) *members.State {
		s := &members.State{Members: map[string]*members.Record{}}
		for i, r := range roles {
			n := string(rune('a' + i))
			s.Members[n] = &members.Record{Name: n, Index: i + 1, Roles: r, Status: members.Member}
		}
		return s
	}
	for _, c := range []struct {
		name  string
		state *members.State
		of    string
		keeps bool
		bar   bool // the node may not leave
	}{
		{"a node among equals", state(full, full), "a", true, false},
		{"a witness beside one that signs", state(full, witness), "b", false, false},
		{"who signs for a witness and a store", state(full, witness, store), "a", true, true},
		{"a store", state(full, store), "b", false, false},
		{"a witness that nobody else can sign for", state(store, witness), "b", true, false},
		{"the last node", state(full), "a", true, false},
	} {
		if got := needsAuthority(c.state, c.of); got != c.keeps {
			t.Errorf("%s: keeps it: %v", c.name, got)
		}
		if err := RefuseLastSigner(c.state, c.of); (err != nil) != c.bar {
			t.Errorf("%s: leaves: %v", c.name, err)
		}
	}

	s := state(full, witness)
	s.Members["a"].Status = members.Fenced
	if !needsAuthority(s, "b") {
		t.Error("the only node that could sign is away, and the witness gives its key up")
	}
}

func TestRotationWaitsForNodes(t *testing.T) {
	t.Parallel()
	c := identity.Change{Number: 2, Phase: identity.Use}
	r := members.Record{Name: "n2", Index: 2}
	for _, x := range []struct {
		name  string
		k     lease.Keys
		there bool
		waits bool
		has   bool
		away  bool
	}{
		{"it has done its part", lease.Keys{Change: 2, Phase: "use"}, true, false, true, false},
		{"it has done the part before", lease.Keys{Change: 2, Phase: "spread"}, true, true, true, false},
		{"it did so in a change that began again", lease.Keys{Change: 1, Phase: "use"}, true, true, false, false},
		{"it is away; what it said may be long ago", lease.Keys{Change: 2, Phase: "use"}, false, true, false, true},
		{"it has reported no rotation", lease.Keys{}, true, true, false, false},
	} {
		w, waits := awaits(c, &r, x.k, x.there)
		if waits != x.waits || w.has != x.has || w.Away != x.away {
			t.Errorf("%s: %+v, waits %v", x.name, w, waits)
		}
	}
}
