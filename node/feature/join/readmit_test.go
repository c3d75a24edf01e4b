package join

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// A node is refused a lease, finds its kernel clean and requests admission. The request is delayed.
// Another leader treats the node as a member, and the node mounts a filesystem and is evicted. Then
// the request arrives.
func TestAProofOlderThanTheEvictionProvesNothing(t *testing.T) {
	for _, c := range []struct {
		refusedIn uint64 // 0 if the leader does not report its epoch
		want      bool
	}{{0, true}, {6, false}, {7, true}, {9, true}} {
		m := &Joins{}
		m.mu.asking = true // a request is in progress, and this refusal must not redate it
		m.mu.refusedIn = c.refusedIn
		m.Denied(lease.Denial{Code: lease.Admit, Epoch: 20})

		r := httptest.NewRequest("POST", m.admitRequest(admission{}).URL(), nil)
		if r.URL.Path != PathAdmit {
			t.Errorf("asked at %s", r.URL.Path)
		}
		q := admission{Incarnation: 1, Proof: kernelstate.Proof{Checked: []string{"mounts"}}}
		httpapi.RawHandler(routeAdmit, func(_ http.ResponseWriter, _ *http.Request, req admissionRequest) {
			q.epoch = req.Epoch
		}).ServeHTTP(httptest.NewRecorder(), r)
		rec := members.Record{Name: "n1", Incarnation: 1, BootID: "b", Status: members.Evicted, EvictEpoch: 7}
		if got := q.clean(&rec); (got != "") != c.want {
			t.Errorf("refused in epoch %d, evicted in 7: %q", c.refusedIn, got)
		}
		if !c.want && !strings.Contains(q.ProofError, "evicted in epoch 7") {
			t.Errorf("refused without a reason: %q", q.ProofError)
		}
	}
}
