package verbs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func forced() map[string]any {
	return map[string]any{
		"GET /v1/quorum/force": api.ForcePlan{APIVersion: api.Version, Node: "n1", Lost: []string{"n2", "n3"},
			Survivors: []string{"n4"}, Warning: "the arbiter is not responding"},
		"POST /v1/quorum/force":   api.Done{APIVersion: api.Version, Message: "quorum forced"},
		"POST /v1/quorum/arbiter": api.Done{APIVersion: api.Version, Message: "set"},
		"POST /v1/quorum/expected": api.Errorf(api.CodeRefused, "clusteradm quorum expected-votes 3",
			"4 votes would cause an incorrect quorum"),
	}
}

func sent(f *fake, line string) (out []request) {
	for _, r := range f.requests() {
		if r.Line == line {
			out = append(out, r)
		}
	}
	return out
}

func TestForceQuorumOnTerminal(t *testing.T) {
	t.Parallel()
	for typed, code := range map[string]int{"absolutely\n": 0, "yes\n": 1, "n2,n3\n": 1, "\x04": 1} {
		f := newFake(t, forced())
		got, seen := f.onTerminal(t, nil, typed, "cluster", "force-quorum", "--reason", "fire")
		if got != code || !strings.Contains(seen, "About to override fencing for n2,n3.\n") ||
			!strings.Contains(seen, prompt) ||
			!strings.Contains(seen, "warning: the arbiter is not responding") || !strings.Contains(seen, "surviving nodes: n4") {
			t.Errorf("%q: exit %d, want %d; seen %q", typed, got, code, seen)
		}
		r := sent(f, "POST /v1/quorum/force")
		if (len(r) == 1) != (code == 0) {
			t.Errorf("%q: sent %v", typed, r)
		}
		if len(r) == 1 && (r[0].Body["confirm"] != "absolutely" || r[0].Body["reason"] != "fire" ||
			r[0].Body["operator"] == "") {
			t.Errorf("%q: sent %v", typed, r[0].Body)
		}
	}
}

func TestQuorumCommands(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		args string
		code int
		text string
		body string // a value in the request body
	}{
		{"cluster force-quorum", 9, "next: clusteradm cluster force-quorum --yes-i-reset-them n2,n3", ""},
		{"cluster force-quorum --yes", 9, "not a terminal", ""},
		{"cluster force-quorum --yes-i-reset-them n2", 9, "do not respond: n2,n3", ""},
		{"cluster force-quorum --yes-i-reset-them n2,n3", 0, "quorum forced", "n2,n3"},
		{"quorum two-node", 2, "specify either --arbiter or --off", ""},
		{"quorum two-node --off --arbiter h", 2, "specify either --arbiter or --off", ""},
		{"quorum two-node --arbiter h --token-file -", 0, "set", "secret"},
		{"quorum two-node --arbiter h", 2, "--token-file is required", ""},
		{"quorum two-node --off", 0, "set", ""},
		{"quorum expected-votes x", 2, "invalid number", ""},
		{"quorum expected-votes 4", 9, "next: clusteradm quorum expected-votes 3", ""},
	} {
		f := newFake(t, forced())
		got := f.run(t, "secret\n", strings.Fields(c.args)...)
		if got.code != c.code || !strings.Contains(got.err, c.text) {
			t.Errorf("%s: %+v", c.args, got)
		}
		found := c.body == ""
		for _, r := range f.requests() {
			found = found || r.Body["confirm"] == c.body || r.Body["secret"] == c.body
		}
		if !found {
			t.Errorf("%s: sent %v", c.args, f.requests())
		}
	}
}

// The command that init --restore suggests includes all arguments that the user gave.
func TestRestoreAgain(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "saved")
	if err := os.WriteFile(file, []byte("x\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	f := newFake(t, map[string]any{"POST " + api.PathRestorePlan: api.RestorePlan{
		ForcePlan: api.ForcePlan{APIVersion: api.Version, Node: "n1", Lost: []string{"n2"}}, Cluster: "demo"}})
	got := f.run(t, "", "init", "--restore", file, "--passphrase-file", file)
	want := "next: clusteradm init --restore " + file + " --passphrase-file " + file + " --yes-i-reset-them n2\n"
	if got.code != api.CodeRefused.Exit() || !strings.HasSuffix(got.err, want) {
		t.Errorf("%+v", got)
	}
}

func TestRestoreExplainsARejoinThatTimesOut(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "saved")
	if err := os.WriteFile(file, []byte("x\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	f := newFake(t, map[string]any{
		"POST " + api.PathRestorePlan: api.RestorePlan{ForcePlan: api.ForcePlan{APIVersion: api.Version}, Lives: "h1"},
		"POST " + api.PathRestore:     &api.Error{Code: api.CodeTimeout, Message: "no lease"}})
	got := f.run(t, "", "init", "--restore", file, "--passphrase-file", file)
	if got.code != api.CodeTimeout.Exit() || !strings.Contains(got.err, "nothing was restored, because h1") {
		t.Errorf("%+v", got)
	}
}
