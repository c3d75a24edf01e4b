package services

import (
	"crypto/rand"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// An agent that ran with a mask for its password would fail, or lock the account.
func TestAServiceWaitsForTheKeyOfItsSecrets(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	key, _ := seal.New(rand.Reader)
	part := r.script("a", "")
	part.Params["passwd"] = "x"
	sealed, err := secret.Seal(&service.Spec{Name: "db", Resources: []service.Resource{part}}, nil, key)
	if err != nil {
		t.Fatal(err)
	}
	r.change(func() { r.s.Spec = sealed })
	r.lease(10 * patience)
	r.own(1, "")
	r.until("the node reports the missing key", func() bool {
		report := r.report.Load()
		return report != nil && strings.Contains(string(report.Detail), lockedWarning)
	})
	if calls := r.calls("start"); len(calls) > 0 || len(r.words()) > 0 {
		t.Fatalf("without the key, the calls are %q and the reports %q", calls, r.words())
	}
	r.change(func() { r.key = key })
	r.says("1 started")
}
