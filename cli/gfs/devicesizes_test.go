package gfs

import (
	"encoding/json"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestSmallDevices(t *testing.T) {
	t.Parallel()
	a := &App{Socket: filepath.Join(t.TempDir(), "s")}
	if err := a.awaitDeviceSize(t.Context(), "demo:fs", 200, 0); err != nil {
		t.Errorf("without clusterd: %v", err)
	}
	l, err := net.Listen("unix", a.Socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(api.List[api.Filesystem]{Items: []api.Filesystem{
			{Table: "demo:other", DeviceSizes: map[string]int64{"h3": 1}},
			{Table: "demo:fs", DeviceSizes: map[string]int64{"h1": 200, "h2": 100}}}})
	})}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	if err := a.awaitDeviceSize(t.Context(), "demo:fs", 200, 0); err == nil || !strings.Contains(err.Error(), "on h2,") {
		t.Errorf("got %v, want a refusal that names h2", err)
	}
	if err := a.awaitDeviceSize(t.Context(), "demo:fs", 100, 0); err != nil {
		t.Errorf("with a size that all hosts have: %v", err)
	}
}
