package cli

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"

	"github.com/rogpeppe/go-internal/testscript"
)

var doubt = regexp.MustCompile(`may differ|was not written|keeps the|no replica on|have the label`)

// twice ARG... runs clusteradm twice with -o json. The first run must report a change, and the second must
// report none, without doubting that the object is the requested one.
func twice(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) == 0 {
		ts.Fatalf("usage: twice ARG...")
	}
	for _, want := range []bool{true, false} {
		ts.Check(ts.Exec("clusteradm", slices.Concat(args, []string{"--yes", "-o", "json"})...))
		var got struct {
			Changed *bool
			Warning string
		}
		ts.Check(json.Unmarshal([]byte(ts.ReadFile("stdout")), &got))
		if got.Changed == nil || *got.Changed != want || doubt.MatchString(got.Warning) {
			ts.Fatalf("want changed to be %v, and no warning about a repetition", want)
		}
	}
}

// webhook starts a server that accepts all notifications. It sets $WEBHOOK to its URL, which it also
// writes to the file webhook.url.
func webhook(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) > 0 {
		ts.Fatalf("usage: webhook")
	}
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	ts.Defer(server.Close)
	ts.Setenv("WEBHOOK", server.URL)
	ts.Check(os.WriteFile(ts.MkAbs("webhook.url"), []byte(server.URL), 0o600))
}
