package access

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// A credential that exhausts its budget affects no other credential.
func TestBudgets(t *testing.T) {
	t.Parallel()
	a := New(feature.Deps{}, nil)
	greedy, other := api.Principal{Kind: api.KindHost, Name: "web1"}, api.Principal{Kind: api.KindHost, Name: "web2"}
	admin := api.Principal{Kind: api.KindUser, Name: "ann", Role: api.RoleAdmin}

	var releases []func()
	for range maxConcurrent {
		release, err := a.admit(greedy, false)
		if err != nil {
			t.Fatal(err)
		}
		releases = append(releases, release)
	}
	if _, err := a.admit(greedy, false); err == nil || api.AsError(err).Reason != api.ReasonRateLimit {
		t.Errorf("one request more than the limit: %v", err)
	}
	for _, release := range releases {
		release()
	}

	admitted := func(p api.Principal) (n int) {
		for ; n < 10*changeBurst; n++ {
			release, err := a.admit(p, true)
			if err != nil {
				break
			}
			release()
		}
		return n
	}
	for _, p := range []api.Principal{greedy, other} {
		if n := admitted(p); n < changeBurst || n == 10*changeBurst {
			t.Errorf("%v made %d changes at once", p, n)
		}
	}
	if _, err := a.admit(greedy, false); err != nil {
		t.Errorf("a read after too many changes: %v", err)
	}
	if n := admitted(admin); n != 10*changeBurst {
		t.Errorf("an administrator was stopped after %d changes", n)
	}
}
