package notify

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestEveryNodeReportsAFailingReceiver checks that a follower passes on the leader's error. It must
// neither take that error for an unreachable leader nor repeat the request.
func TestEveryNodeReportsAFailingReceiver(t *testing.T) {
	t.Parallel()
	var requests atomic.Int32
	broken := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusInternalServerError)
	}))
	defer broken.Close()
	s := newSite(t, 3)
	s.adm("notify add webhook broken --delay 1h --url-file %s", s.file(broken.URL))
	for _, n := range s.Nodes {
		_, err := api.Post[api.Done](t.Context(), n.API(), api.PathReceivers+"/broken/test", nil)
		if err == nil || api.AsError(err).Code != api.CodeUnreachable {
			t.Errorf("the test on %s returned %v, want the code %s", n.Name, err, api.CodeUnreachable)
		}
		if got := requests.Swap(0); got != 1 {
			t.Errorf("the test on %s sent %d notifications, want 1", n.Name, got)
		}
	}
}
