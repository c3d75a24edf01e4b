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

// serveFilesystems stands in for a clusterd that lists the given filesystems.
func serveFilesystems(t *testing.T, socket string, all ...api.Filesystem) {
	t.Helper()
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(api.List[api.Filesystem]{Items: all})
	})}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
}

func TestSmallDevices(t *testing.T) {
	t.Parallel()
	a := &App{Socket: filepath.Join(t.TempDir(), "s")}
	if err := a.awaitDeviceSize(t.Context(), "demo:fs", 200, 0); err != nil {
		t.Errorf("without clusterd: %v", err)
	}
	serveFilesystems(t, a.Socket, api.Filesystem{Table: "demo:other", DeviceSizes: map[string]int64{"h3": 1}},
		api.Filesystem{Table: "demo:fs", DeviceSizes: map[string]int64{"h1": 200, "h2": 100}})
	if err := a.awaitDeviceSize(t.Context(), "demo:fs", 200, 0); err == nil || !strings.Contains(err.Error(), "on h2,") {
		t.Errorf("got %v, want a refusal that names h2", err)
	}
	if err := a.awaitDeviceSize(t.Context(), "demo:fs", 100, 0); err != nil {
		t.Errorf("with a size that all hosts have: %v", err)
	}
}
