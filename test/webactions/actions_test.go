package webactions

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/verbs"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// request is a request that changes the cluster.
type request struct {
	Method, Path string
	Body         json.RawMessage
}

// action is one case of testdata/cases.ts after the console's code has performed it.
type action struct {
	Name     string
	Role     api.Role
	Command  string
	Requests []request
	// Replies has the documents with which the server responds, by method and path.
	Replies map[string]json.RawMessage
	// Typed is what the user enters at the command's prompts, and Files has the files that it reads.
	Typed string
	Files map[string]string
	// Secrets has the values of the password fields.
	Secrets []string
	// AdminOnly is set if the server requires an administrator although the route does not.
	AdminOnly bool
}

// runScript bundles a script in testdata, runs it with Node.js, and returns its output.
func runScript(t *testing.T, name string) []byte {
	t.Helper()
	testproc.Need(t, "node")
	root, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	bundle := filepath.Join(t.TempDir(), "bundle.mjs")
	build := exec.CommandContext(t.Context(), "go", "tool", "-modfile=tools/go.mod", "esbuild", "--bundle",
		"--platform=node", "--format=esm", "--keep-names", "--outfile="+bundle, "test/webactions/testdata/"+name)
	build.Dir = root
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("bundle %s: %v\n%s", name, err, out)
	}
	var stderr bytes.Buffer
	node := exec.CommandContext(t.Context(), "node", bundle)
	node.Stderr = &stderr
	out, err := node.Output()
	if err != nil {
		t.Fatalf("run %s: %v\n%s%s", name, err, out, &stderr)
	}
	return out
}

func TestFormsValidateAndResume(t *testing.T) { runScript(t, "forms.ts") }

func TestHostsWithMissingPaths(t *testing.T) { runScript(t, "hosts.ts") }

func TestStreamClientMarksOldData(t *testing.T) { runScript(t, "stream.ts") }

func TestActionsRefuseAReplacedObject(t *testing.T) { runScript(t, "subjects.ts") }

func TestVolumesAreSharedOnlyOnPurpose(t *testing.T) { runScript(t, "sharing.ts") }

func TestProblemsAreMergedAsInStatus(t *testing.T) { runScript(t, "problems.ts") }

func TestSeveralObjectsAreRemovedTogether(t *testing.T) { runScript(t, "batch.ts") }

// TestAdviceOpensItsForm also checks that the console highlights no button whose form is dangerous enough
// for a typed confirmation.
func TestAdviceOpensItsForm(t *testing.T) {
	var confirmed []string
	if err := json.Unmarshal(runScript(t, "advice.ts"), &confirmed); err != nil || len(confirmed) == 0 {
		t.Fatalf("read the commands: %d commands, %v", len(confirmed), err)
	}
	for _, command := range confirmed {
		if a, _ := api.ActionOf(command).Unpack(); !a.LastResort {
			t.Errorf("%s must be a last resort in internal/text/advice/lastresort.go", command)
		}
	}
}

func TestCommandsSendTheSameRequests(t *testing.T) {
	var actions []action
	if err := json.Unmarshal(runScript(t, "run.ts"), &actions); err != nil || len(actions) == 0 {
		t.Fatalf("read the cases: %d cases, %v", len(actions), err)
	}
	for _, a := range actions {
		t.Run(a.Name, func(t *testing.T) {
			for _, secret := range a.Secrets {
				if strings.Contains(a.Command, secret) {
					t.Errorf("the command contains the secret %q: %s", secret, a.Command)
				}
			}
			sent, output := runCommand(t, &a)
			got, want := canonical(t, sent), canonical(t, a.Requests)
			if len(want) == 0 || !slices.Equal(got, want) {
				t.Errorf("%s\nsends:\n%s\nbut the console sends:\n%s\noutput:\n%s", a.Command,
					strings.Join(got, "\n"), strings.Join(want, "\n"), output)
			}
			if role := requiredRole(t, &a); a.Role != role {
				t.Errorf("the action has the role %s, but its requests need %s", a.Role, role)
			}
		})
	}
}

// runCommand runs the command of an action on a terminal. It returns the changes that the server
// has accepted, and the command's output. A command that waits for the effect of its change stops
// with an error, because the server knows only the documents in Replies.
func runCommand(t *testing.T, a *action) ([]request, string) {
	t.Helper()
	t.Chdir(t.TempDir())
	for name, text := range a.Files {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const socket = "api.sock"
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &recorder{replies: a.Replies}
	running := &httptest.Server{Listener: listener, Config: &http.Server{Handler: server}}
	running.Start()
	defer running.Close()

	var output bytes.Buffer
	env := map[string]string{verbs.EnvSocket: socket}
	streams := verbs.IO{In: terminal(t, a.Typed), Out: &output, Err: &output, Env: func(k string) string { return env[k] }}
	for _, args := range shellArguments(t, a.Command) {
		server.nextCommand()
		if status := verbs.Run(t.Context(), "clusteradm", args, streams); status == api.CodeUsage.Exit() {
			t.Errorf("clusteradm rejects the arguments %q: %s", args, &output)
		}
	}
	server.mu.Lock()
	defer server.mu.Unlock()
	return server.changes, output.String()
}

// shellArguments returns the arguments that a real shell passes to each clusteradm in a script.
func shellArguments(t *testing.T, script string) (commands [][]string) {
	t.Helper()
	const stub = `clusteradm() { printf '%s\0' "$@"; printf '\1'; }` + "\n"
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", stub+script).CombinedOutput()
	if err != nil {
		t.Fatalf("run %s: %v\n%s", script, err, out)
	}
	for command := range strings.SplitSeq(strings.TrimSuffix(string(out), "\x00\x01"), "\x00\x01") {
		commands = append(commands, strings.Split(command, "\x00"))
	}
	return commands
}

// terminal returns a pseudo-terminal on which the user has typed a text.
func terminal(t *testing.T, typed string) *os.File {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("open a pseudo-terminal: %v", err)
		}
	}
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	check(err)
	t.Cleanup(func() { keyboard.Close() })
	check(unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(keyboard.Fd()), unix.TIOCGPTN)
	check(err)
	tty, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	check(err)
	t.Cleanup(func() { tty.Close() })
	_, err = keyboard.WriteString(typed)
	check(err)
	return tty
}

// recorder is an API server that records changes. A reply of null, and a GET without a reply, is
// the error not_found.
type recorder struct {
	replies map[string]json.RawMessage
	mu      sync.Mutex
	changes []request
	earlier int // the number of changes that earlier commands have made
}

// nextCommand makes the replies available again, which the first change of a command hides.
func (s *recorder) nextCommand() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.earlier = len(s.changes)
}

func (s *recorder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	reply, known := s.replies[r.Method+" "+r.URL.Path]
	reads := r.Method == http.MethodGet
	if string(reply) == "null" || reads && (!known || len(s.changes) > s.earlier) {
		w.WriteHeader(http.StatusNotFound)
		_ = json.NewEncoder(w).Encode(api.ErrorBody{Error: api.Errorf(api.CodeNotFound, "", "%s not found", r.URL.Path)})
		return
	}
	if !reads {
		body, _ := io.ReadAll(r.Body) // an incomplete body fails the comparison
		s.changes = append(s.changes, request{r.Method, r.URL.RequestURI(), body})
	}
	if !known {
		reply = []byte("{}")
	}
	_, _ = w.Write(reply)
}

// match returns the route of a request, and the request with its unescaped path values.
func match(t *testing.T, q request) (api.Route, *http.Request) {
	t.Helper()
	var found api.Route
	mux := http.NewServeMux()
	for _, route := range api.Routes {
		mux.HandleFunc(route.Pattern(), func(http.ResponseWriter, *http.Request) { found = route })
	}
	r := httptest.NewRequest(q.Method, q.Path, nil)
	if mux.ServeHTTP(httptest.NewRecorder(), r); found.Path == "" {
		t.Fatalf("%s %s is not a route of the API", q.Method, q.Path)
	}
	return found, r
}

// canonical returns each request as its handler sees it.
func canonical(t *testing.T, requests []request) (lines []string) {
	t.Helper()
	for _, q := range requests {
		route, r := match(t, q)
		line := fmt.Sprintf("%s %q ?%s", route.Pattern(), r.URL.Path, r.URL.RawQuery)
		if route.In != nil {
			typed := reflect.New(reflect.TypeOf(route.In)).Interface()
			decoder := json.NewDecoder(bytes.NewReader(q.Body))
			decoder.DisallowUnknownFields()
			if err := decoder.Decode(typed); err != nil {
				t.Fatalf("%s %s: %v: %s", q.Method, q.Path, err, q.Body)
			}
			line += " " + comparableBody(t, typed)
		}
		lines = append(lines, line)
	}
	return lines
}

// comparableBody returns a request's document without the values that differ between callers.
func comparableBody(t *testing.T, document any) string {
	t.Helper()
	var fields map[string]any
	text, err := json.Marshal(document)
	if err == nil {
		// An empty list means the same as a missing list.
		err = json.Unmarshal(bytes.ReplaceAll(text, []byte(`":[]`), []byte(`":null`)), &fields)
	}
	if err != nil {
		t.Fatal(err)
	}
	delete(fields, "operator") // the server sets these two for a browser
	delete(fields, "by")
	if id, ok := fields["request_id"].(string); ok && id != "" {
		fields["request_id"] = "set"
	}
	if csr, ok := fields["csr"].(string); ok {
		if _, err := pki.KeyOfCSR([]byte(csr)); err != nil {
			t.Errorf("the certificate request is invalid: %v\n%s", err, csr)
		}
		fields["csr"] = "valid"
	}
	if text, err = json.Marshal(fields); err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// requiredRole returns the least role that may make all requests of an action.
func requiredRole(t *testing.T, a *action) api.Role {
	t.Helper()
	for _, q := range a.Requests {
		if route, _ := match(t, q); a.AdminOnly || route.Who == api.ForAdmins || route.Who == api.ForAdminsAndTenants {
			return api.RoleAdmin
		}
	}
	return api.RoleOperator
}
