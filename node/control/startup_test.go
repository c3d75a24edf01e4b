package control

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
)

// TestRequestsDuringStartupAndAfterShutdown checks that a request during startup waits until the
// node's membership is known, and that a request after shutdown is told about the shutdown. Neither
// may get "this node does not belong to a cluster", with the hint to create one.
func TestRequestsDuringStartupAndAfterShutdown(t *testing.T) {
	d := &Daemon{cfg: config.Config{Name: "n1"}, known: make(chan struct{})}
	status := func() *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		d.local(w, httptest.NewRequestWithContext(t.Context(), "GET", api.PathStatus, nil))
		return w
	}
	early := make(chan *httptest.ResponseRecorder, 1)
	go func() { early <- status() }()
	select {
	case w := <-early:
		t.Fatalf("an answer before clusterd knows what this node is: %s", w.Body)
	case <-time.After(50 * time.Millisecond):
	}
	d.mu.Lock()
	close(d.known)
	d.m = &member{handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("a member")) })}
	d.mu.Unlock()
	if w := <-early; w.Body.String() != "a member" {
		t.Errorf("asked while clusterd starts: %s", w.Body)
	}

	d.m = nil
	if w := status(); w.Code != http.StatusOK || !strings.Contains(w.Body.String(), string(api.ProblemNodeNoCluster)) {
		t.Errorf("asked without a cluster: %d %s", w.Code, w.Body)
	}
	if err := d.shutdown(false, nil); err != nil {
		t.Fatal(err)
	}
	if w := status(); w.Code == http.StatusOK || strings.Contains(w.Body.String(), "clusteradm init") ||
		!strings.Contains(w.Body.String(), string(api.CodeUnreachable)) {
		t.Errorf("asked at the end: %d %s", w.Code, w.Body)
	}
}
