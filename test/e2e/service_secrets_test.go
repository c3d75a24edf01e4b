package e2e

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// talkativeScript is an OCF agent that prints its parameters in every action. It also appends its
// starts and stops to the file DIR/calls. It rejects the parameter fail.
const talkativeScript = `#!/bin/sh
if [ $1 = meta-data ]; then
	echo '<resource-agent><parameters><parameter name="passwd"/><parameter name="license"/><parameter name="dsn"/>
		<parameter name="fail"/></parameters><actions><action name="validate-all"/></actions></resource-agent>'
	exit
fi
said="$OCF_RESKEY_passwd $OCF_RESKEY_license" on=DIR/$OCF_RESOURCE_INSTANCE.on
echo "ocf-exit-reason:cannot log in with $said ${OCF_RESKEY_dsn#*:*:}"
[ "$OCF_RESKEY_fail" != $1 ] || exit 6
case $1 in
start) echo "start $said" >>DIR/calls; touch $on
	(until [ -e DIR/speak ]; do sleep 0.2; done; echo "the daemon uses $said") & ;;
stop) [ ! -e $on ] || echo "stop $said" >>DIR/calls; rm -f $on ;;
monitor) [ -e $on ] || exit 7 ;;
esac
`

// talkativeAgent is an installed talkativeScript.
type talkativeAgent struct {
	name string // as --ocf takes it; the resource is called "talk"
	dir  string
}

func installTalkativeAgent(t *testing.T) talkativeAgent {
	t.Helper()
	testproc.NeedRoot(t, "because the test installs an OCF agent")
	const agents = "/usr/lib/ocf/resource.d"
	if err := os.MkdirAll(agents, 0o755); err != nil {
		t.Fatal(err)
	}
	provider, err := testreaper.MkdirTemp(agents, "test")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(provider) })
	a := talkativeAgent{filepath.Base(provider) + ":talk", t.TempDir()}
	syscall.ForkLock.RLock() // a child that inherits the open file would keep it from being executed
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(filepath.Join(provider, "talk"), []byte(strings.ReplaceAll(talkativeScript, "DIR", a.dir)),
		0o755); err != nil {
		t.Fatal(err)
	}
	return a
}

// wantCalls fails unless the agent has been started and stopped exactly as listed.
func (a talkativeAgent) wantCalls(t *testing.T, when string, want ...string) {
	t.Helper()
	b, _ := os.ReadFile(filepath.Join(a.dir, "calls")) // it is missing before the first start
	var got []string
	for line := range strings.Lines(string(b)) {
		got = append(got, strings.TrimSpace(line))
	}
	if !slices.Equal(got, want) {
		t.Fatalf("%s, the agent has had the calls %q, want %q", when, got, want)
	}
}

func writeTemp(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, []byte(text+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// TestServiceSecretsSurvive checks that a secret reaches the agent unchanged, and that nothing but a
// new value restarts the service.
func TestServiceSecretsSurvive(t *testing.T) {
	t.Parallel()
	agent := installTalkativeAgent(t)
	c := cluster.New(t, 1, cluster.Profile("wan")).Up() // a lease that expires on a busy machine would add calls
	n := c.Nodes[0]
	admOn(t, n, "service", "add", "db", "--ocf", agent.name+",passwd=first", "--secret-file",
		"talk:license="+writeTemp(t, "ABC-1"))
	calls := []string{"start first ABC-1"}

	for _, step := range [][]string{
		{"cluster", "rotate-keys", "--yes"},
		{"service", "edit", "db", "--stop-timeout", "2m"},
		{"service", "edit", "db", "--set", "talk:passwd=first", "--set", "talk:license=***", "--priority", "1"},
		{"config", "export"},
		{"config", "export", "--secrets"},
	} {
		out := string(admOn(t, n, step...))
		if step[0] == "config" { // an import that would change a running service is refused
			admOn(t, n, "config", "import", writeTemp(t, out))
			if shown := strings.Contains(out, `"ABC-1"`) && strings.Contains(out, `"first"`); shown != (len(step) == 3) {
				t.Errorf("%s prints\n%s", step, out)
			}
		}
		agent.wantCalls(t, fmt.Sprint("after ", step), calls...)
	}

	// The next worker finds a state file that was sealed with a key that no longer exists.
	admOn(t, n, "cluster", "rotate-keys", "--yes")
	worker, err := n.Worker("services")
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(worker.PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	out := admOn(t, n, "service", "edit", "db", "--set", "talk:license=ABC-2", "-o", "json")
	if strings.Contains(string(out), "ABC") {
		t.Errorf("a new value has made the parameter public:\n%s", out)
	}
	calls = append(calls, "stop first ABC-1", "start first ABC-2")
	agent.wantCalls(t, "after the change of a secret", calls...)

	// Random parameters make the saved cluster larger than any other request may be.
	admOn(t, n, "service", "stop", "db")
	for i := range 20 {
		params := map[string]string{}
		for j := range 15 {
			value := make([]byte, 12000)
			rand.Read(value)
			params[fmt.Sprint("p", j)] = base64.RawURLEncoding.EncodeToString(value)
		}
		q := api.ServiceAdd{Name: fmt.Sprint("large", i), Disabled: true,
			Settings:  api.ServiceEdit{Policy: api.ServicePolicy{NoProbe: new(true)}},
			Resources: []api.ServiceResource{{Type: "ocf:none:none", Name: "r", Params: params}}}
		for key := range params {
			q.Resources[0].Secret = append(q.Resources[0].Secret, key)
		}
		if _, err := api.Post[api.Service](t.Context(), n.API(), api.PathServices, q); err != nil {
			t.Fatal(err)
		}
	}
	saved, passphrase := filepath.Join(t.TempDir(), "saved"), writeTemp(t, "a long passphrase")
	admOn(t, n, "cluster", "save", saved, "--passphrase-file", passphrase)
	if info, err := os.Stat(saved); err != nil || info.Size() <= 3<<20 {
		t.Fatalf("the saved cluster is too small for this test: %v, %v", info, err)
	}
	admOn(t, n, "cluster", "rotate-keys", "--yes")
	calls = append(calls, "stop first ABC-2")
	lostFiles := []string{"data/raft", "data"}
	if !testproc.Selected(t, testproc.Soak) {
		lostFiles = lostFiles[:1] // the node then has newer keys than the saved cluster
	}
	for _, lost := range lostFiles {
		n.Stop()
		if err := os.RemoveAll(filepath.Join(n.Dir, lost)); err != nil {
			t.Fatal(err)
		}
		n.Start()
		admOn(t, n, "init", "--restore", saved, "--passphrase-file", passphrase, "--yes-i-reset-them", "n1")
		allOnline(c, n)
		admOn(t, n, "service", "start", "db")
		admOn(t, n, "service", "stop", "db")
		calls = append(calls, "start first ABC-2", "stop first ABC-2")
		agent.wantCalls(t, "after the loss of "+lost, calls...)
	}
}

// TestMigrationSealsServiceSecrets migrates a stopped node on which release 0.2.0 has run a service with a password.
func TestMigrationSealsServiceSecrets(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Soak) // it runs an older release
	const password = "Tr0ub4dor"
	old := release.Find(t, "0.2.0").Bin(t)
	agent := installTalkativeAgent(t)
	cluster.Bin(t) // compile now, so that no deadline below includes the compilation
	c := cluster.New(t, 1, cluster.Profile("wan"))
	n := c.Nodes[0]
	n.Programs = old
	n.UseRealBootID()
	c.Up()
	admOn(t, n, "service", "add", "db", "--ocf", agent.name+",passwd="+password)
	if _, err := api.Post[api.Service](t.Context(), n.API(), api.PathServices,
		api.ServiceAdd{Name: "failing", Resources: []api.ServiceResource{
			{Type: "ocf:" + agent.name, Name: "talk", Params: map[string]string{"passwd": password,
				"fail": "start"}}}}); err != nil {
		t.Fatal(err)
	}
	c.Wait("the release has recorded the password in a failure", time.Minute, func() (bool, string) {
		s, err := api.Get[api.Service](t.Context(), n.API(), api.PathServices+"/failing")
		return strings.Contains(fmt.Sprint(s.Failures), password), fmt.Sprint(err, cluster.JSON(s))
	})

	n.Stop()
	n.Programs = ""
	n.Start()
	// Until the node has a lease, status names that as the cause instead of the failure.
	c.Wait("status reports the failed service", time.Minute, func() (bool, string) {
		s, err := n.Status()
		text := cluster.JSON(s)
		if strings.Contains(text, password) {
			t.Fatalf("while the node starts, its status is\n%s", text)
		}
		return err == nil && strings.Contains(text, "***"), fmt.Sprint(err, text)
	})
	allOnline(c, n)
	admOn(t, n, "service", "add", "other", "--no-start", "--ocf", agent.name+",passwd="+password)
	for _, command := range []string{"service list -o json", "config export", "status -o json"} {
		if out := string(admOn(t, n, strings.Fields(command)...)); strings.Contains(out, password) ||
			!strings.Contains(out, "***") {
			t.Errorf("after the migration, %s prints\n%s", command, out)
		}
	}
	passphrase, saved := writeTemp(t, "a long passphrase"), filepath.Join(t.TempDir(), "saved")
	c.Wait("the password is in neither the cluster state nor the state file", time.Minute, func() (bool, string) {
		admOn(t, n, "cluster", "save", saved, "--passphrase-file", passphrase)
		local, err := os.ReadFile(filepath.Join(n.Run, "services.d", ".memory.json"))
		all := string(local) + string(savedState(t, saved, "a long passphrase"))
		return err == nil && !strings.Contains(all, password), fmt.Sprint(err, string(local))
	})
	admOn(t, n, "service", "start", "db")
	admOn(t, n, "service", "edit", "db", "--stop-timeout", "2m")
	calls := []string{"start " + password, "stop " + password, "start " + password}
	agent.wantCalls(t, "after the migration", calls...)
	admOn(t, n, "service", "restart", "db")
	agent.wantCalls(t, "after a restart", append(calls, "stop "+password, "start "+password)...)
}
