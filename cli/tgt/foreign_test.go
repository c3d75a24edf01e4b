package tgt

import (
	"bytes"
	"context"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/printable/printabletest"
)

// fake starts an API server that returns a fixed response for each path, and returns its socket.
func fake(t *testing.T, answers map[string]any) (socket string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "tg") // a socket path must be short
	if err != nil {
		t.Fatal(err)
	}
	socket = filepath.Join(dir, "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		v := answers[r.URL.Path]
		if f, ok := v.(http.HandlerFunc); ok {
			f(w, r)
			return
		}
		if v == nil {
			e := api.Errorf(api.CodeRefused, "run"+printabletest.Foreign, "no"+printabletest.Foreign)
			w.WriteHeader(e.Code.HTTP())
			v = api.ErrorBody{APIVersion: api.Version, Error: e}
		}
		_ = json.NewEncoder(w).Encode(v)
	}))
	s.Listener.Close()
	s.Listener = l
	s.Start()
	t.Cleanup(func() { s.Close(); _ = os.RemoveAll(dir) })
	return socket
}

// Initiator names and aliases come from outside, so the tools must print them as harmless text.
func TestForeignNamesStayText(t *testing.T) {
	t.Parallel()
	const iqn = "iqn.2026-01.org.x:a"
	st := api.Status{APIVersion: api.Version, Health: api.HealthOK, Node: "n1",
		Nodes:   []api.Node{{Name: "n1", Index: 1, Portals: []string{"192.0.2.1:3260"}}},
		Volumes: []api.Volume{{Name: "v1", Size: 1 << 20, BlockSize: 512, LUNs: []string{iqn + "/1"}}},
		Targets: []api.Target{{IQN: iqn, TID: 1, Incoming: []string{"alice"}, Outgoing: "bob",
			Params: map[string]string{"MaxBurstLength": "1"}, LUNs: []api.LUN{{Target: iqn, LUN: 1, Volume: "v1"}},
			ACL: api.ACL{Initiators: []string{"iqn.host"}, Addresses: []string{"192.0.2.7/32"}}}}}
	keep := []string{iqn, "n1", "ok", "v1", "1"}
	socket := fake(t, map[string]any{
		api.PathStatus: printabletest.Spoil(t, st, keep...),
		api.PathSessions: printabletest.Spoil(t, api.List[api.Session]{Items: []api.Session{
			{Node: "n1", Target: iqn, Initiator: "iqn.host", Alias: "host", Address: "192.0.2.7:1", TSIH: 1,
				ISID: "00023d000001"}}}, keep...),
		api.PathAccounts: printabletest.Spoil(t, api.List[api.Account]{Items: []api.Account{
			{Name: "alice", Bindings: []api.Binding{{Target: "discovery", Direction: "incoming"}}}}}, "discovery", "incoming"),
	})
	tools := map[string]func(context.Context, []string, IO) int{}
	for _, f := range CompatCommands() {
		tools[f.Name] = f.Main
	}
	for _, line := range []string{
		"tgtadm --lld iscsi --op show --mode target", "tgtadm --lld iscsi --op show --mode target --tid 1",
		"tgtadm --lld iscsi --op show --mode account", "tgtadm --lld iscsi --op show --mode system",
		"tgtadm --lld iscsi --op show --mode portal", "tgtadm --lld iscsi --op show --mode conn --tid 1",
		"tgtadm --lld iscsi --op show --mode session --tid 1", "tgtadm --lld iscsi --op delete --mode target --tid 1",
		"tgt-admin --show", "tgt-admin --dump", "ietadm --op show --tid=1",
	} {
		args := strings.Fields(line)
		var out, errs bytes.Buffer
		tools[args[0]](t.Context(), args[1:], IO{Out: &out, Err: &errs, Socket: socket})
		if !printabletest.Check(t, line, out.String()+errs.String()) && !strings.Contains(line, "--tid") &&
			!strings.Contains(line, "portal") {
			t.Errorf("%s: no foreign name comes out, so that nothing is tested:\n%s%s", line, out.String(), errs.String())
		}
	}
}
