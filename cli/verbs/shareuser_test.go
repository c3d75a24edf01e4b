package verbs

import (
	"encoding/json"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestOnlyARevocationWaitsForTheScanOfAShare(t *testing.T) {
	t.Parallel()
	alice := api.ShareUser{Name: "alice", Groups: []string{"staff"}}
	for args, waits := range map[string]bool{
		"create alice --groups staff --no-password": false,
		"edit alice --groups staff,sales":           false,
		"edit alice --quota 1G":                     false,
		"edit alice --groups sales":                 true,
		"edit alice --groups none":                  true,
	} {
		var polls atomic.Int32
		f := newFake(t, map[string]any{"POST " + api.PathShareUsers: alice, "POST " + api.PathShareUsers + "/alice": alice,
			"GET " + api.PathShareUsers: api.List[api.ShareUser]{Items: []api.ShareUser{alice}},
			"GET " + api.PathShares: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				share := api.Share{Name: "office", State: api.ShareOnline}
				if polls.Add(1) == 1 {
					share.Pending = "the files are being updated"
				}
				w.Header().Set("Content-Type", "application/json")
				_ = json.NewEncoder(w).Encode(api.List[api.Share]{Items: []api.Share{share}})
			})})
		if got := f.run(t, "", strings.Fields("share user "+args)...); got.code != 0 || (polls.Load() > 1) != waits {
			t.Errorf("%s has polled %d times: %+v", args, polls.Load(), got)
		}
	}
}
