package fenceagent

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/xml"
	"errors"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile/textfiletest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// shape returns the set of element and attribute paths in a metadata document, such as
// "resource-agent>parameters>parameter@name".
func shape(t *testing.T, doc []byte) map[string]bool {
	t.Helper()
	out := map[string]bool{}
	var path []string
	d := xml.NewDecoder(bytes.NewReader(doc))
	for {
		tok, err := d.Token()
		if errors.Is(err, io.EOF) {
			return out
		}
		if err != nil {
			t.Fatalf("%v in\n%s", err, doc)
		}
		switch e := tok.(type) {
		case xml.StartElement:
			path = append(path, e.Name.Local)
			out[strings.Join(path, ">")] = true
			for _, a := range e.Attr {
				out[strings.Join(path, ">")+"@"+a.Name.Local] = true
			}
		case xml.EndElement:
			path = path[:len(path)-1]
		}
	}
}

// TestMetadataShape checks that the metadata uses only elements and attributes that ClusterLabs
// agents use, and includes all that those agents have in common.
func TestMetadataShape(t *testing.T) {
	t.Parallel()
	peers := []string{"fence_dummy", "fence_scsi", "fence_sbd", "fence_ipmilan"}
	testproc.Need(t, peers...)
	some, all := map[string]bool{}, map[string]int{}
	for _, p := range peers {
		cmd := exec.Command(p)
		cmd.Stdin = strings.NewReader("action=metadata\n")
		b, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s: %v", p, err)
		}
		for k := range shape(t, b) {
			some[k] = true
			all[k]++
		}
	}
	for _, s := range []*spec{&clusterd, &manual} {
		var out, errs bytes.Buffer
		if st := s.main(t.Context(), map[string]string{"action": "metadata"}, &out, &errs); st != 0 || errs.Len() > 0 {
			t.Fatalf("exit %d: %s", st, errs.String())
		}
		got := shape(t, out.Bytes())
		for k := range got {
			if !some[k] {
				t.Errorf("%s has %s, which no agent has", s.name, k)
			}
		}
		for k, n := range all {
			// Only the "on" action has the attribute "automatic".
			if n == len(peers) && !got[k] && (s != &manual || !strings.HasSuffix(k, "@automatic")) {
				t.Errorf("%s lacks %s", s.name, k)
			}
		}
		m, err := agent.ParseMetadata(out.Bytes())
		if err != nil || m.Name != s.name || !m.Advertises(agent.Off) || m.Spelling("port") != "plug" || len(m.Missing(nil)) > 0 {
			t.Errorf("%+v, %v", m, err)
		}
		if m.Power() {
			t.Errorf("%s switches no power", s.name)
		}
	}
}

func TestOptions(t *testing.T) {
	t.Parallel()
	got, err := Options(strings.NewReader("# a comment\naction=off\n\nport=a=b\nnonsense\naction=status\npower-timeout=3\n=x\n#plug=n3"))
	if err != nil || len(got) != 3 || got["action"] != "status" || got["port"] != "a=b" || got["power_timeout"] != "3" {
		t.Errorf("%v, %v", got, err)
	}
}

func TestForms(t *testing.T) {
	t.Parallel()
	textfiletest.Check(t, "# of n2\naction=off\nport=n2\n", "#", "", func(file []byte) (map[string]string, error) {
		return Options(bytes.NewReader(file))
	})
}

// daemon is a fake clusterd with a node n2 whose state the test sets.
type daemon struct {
	socket string
	mu     sync.Mutex
	node   api.Node
	stale  bool
	refuse *api.Error // response to POST requests
	posts  []string
	polls  int         // status requests so far
	onPoll func(n int) // called with mu held before the nth status response
}

// expiring is a context whose deadline expires when the embedded context is canceled.
type expiring struct{ context.Context }

// Value hides the embedded context, so that derived contexts take their error from Err.
func (expiring) Value(any) any { return nil }

func (c expiring) Err() error {
	if c.Context.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

func newDaemon(t *testing.T, state api.NodeState) *daemon {
	t.Helper()
	d := &daemon{socket: filepath.Join(t.TempDir(), "s"), node: api.Node{Name: "n2", State: state, Incarnation: 4}}
	l, err := net.Listen("unix", d.socket)
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: d}
	done := make(chan struct{})
	go func() { defer close(done); _ = srv.Serve(l) }()
	t.Cleanup(func() { _ = srv.Close(); <-done })
	return d
}

func (d *daemon) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	if r.Method == http.MethodGet {
		d.polls++
		if d.onPoll != nil {
			d.onPoll(d.polls)
		}
		_ = json.NewEncoder(w).Encode(api.Status{APIVersion: api.Version, Stale: d.stale,
			Quorum: api.Quorum{Quorate: !d.stale}, Nodes: []api.Node{{Name: "n1", State: api.NodeOnline}, d.node}})
		return
	}
	b, _ := io.ReadAll(r.Body)
	d.posts = append(d.posts, r.URL.Path+" "+string(b))
	if d.refuse != nil {
		w.WriteHeader(d.refuse.Code.HTTP())
		_ = json.NewEncoder(w).Encode(api.ErrorBody{APIVersion: api.Version, Error: d.refuse})
		if d.refuse.Code == api.CodeNoQuorum {
			d.refuse = nil // the election is over by the next request
		}
		return
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"apiVersion": api.Version, "ok": true})
}

func (d *daemon) run(t *testing.T, s *spec, limit time.Duration, params ...string) (int, string) {
	t.Helper()
	return d.runIn(t.Context(), t, s, limit, params...)
}

func (d *daemon) runIn(ctx context.Context, t *testing.T, s *spec, limit time.Duration, params ...string) (int, string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	p, err := Options(strings.NewReader(strings.Join(append(params, "socket="+d.socket), "\n")))
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	st := s.main(ctx, p, &out, &out)
	return st, out.String()
}

const long = 30 * time.Second

func TestStatus(t *testing.T) {
	t.Parallel()
	for state, want := range map[api.NodeState]int{api.NodeOnline: 0, api.NodeSuspect: 0, api.NodeFenced: 2,
		api.NodeLost: 1, api.NodeLeft: 1} {
		d := newDaemon(t, state)
		for _, s := range []*spec{&clusterd, &manual} {
			if st, out := d.run(t, s, long, "action=status", "nodename=n2"); st != want {
				t.Errorf("%s: %s: exit %d: %s", s.name, state, st, out)
			}
		}
	}
	d := newDaemon(t, api.NodeFenced)
	for _, c := range []struct {
		params string
		stale  bool
		want   int
		text   string
	}{
		{"action=status\nplug=n9", false, 1, `node "n9" not found`}, {"action=status", false, 1, "no node specified"},
		{"action=monitor", false, 0, ""}, {"action=list", false, 0, "n1,\nn2,\n"},
		{"action=list-status", false, 0, "n1,,on\nn2,,off\n"}, {"action=reboot\nplug=n2", false, 1, "unknown action"},
		{"action=validate-all\nplug=n2", false, 0, ""},
		// Without quorum, the agent must not report a node as off.
		{"action=status\nplug=n2", true, 1, "no quorum"}, {"action=monitor", true, 1, "no quorum"},
	} {
		d.mu.Lock()
		d.stale = c.stale
		d.mu.Unlock()
		if st, out := d.run(t, &clusterd, long, c.params); st != c.want || !strings.Contains(out, c.text) {
			t.Errorf("%q: exit %d: %s", c.params, st, out)
		}
	}
}

// TestClusterdOff checks that the off action succeeds only after the fence is confirmed, and that a
// leader election does not make it fail.
func TestClusterdOff(t *testing.T) {
	t.Parallel()
	began := time.Now()
	if st, out := newDaemon(t, api.NodeOnline).run(t, &clusterd, long, "nodename=n2", "power_timeout=0.2"); st != 1 ||
		time.Since(began) >= long {
		t.Errorf("power_timeout=0.2: exit %d after %v: %s", st, time.Since(began), out)
	}

	// The deadline expires only after the agent has seen the node online, however long that takes.
	ctx, expire := context.WithCancel(t.Context())
	defer expire()
	d := newDaemon(t, api.NodeOnline)
	d.refuse = api.Errorf(api.CodeNoQuorum, "", "n2 does not lead any more")
	d.onPoll = func(n int) {
		switch n {
		case 2:
			expire()
		case 4: // the second poll of the next run
			d.node.State = api.NodeFenced
		}
	}
	if st, out := d.runIn(expiring{ctx}, t, &clusterd, long, "nodename=n2", "power_timeout=60"); st != 1 ||
		!strings.Contains(out, "fencing of n2 was not confirmed within 1m0s: n2 is online") {
		t.Errorf("exit %d: %s", st, out)
	}
	if len(d.posts) != 2 || !strings.HasPrefix(d.posts[1],
		`/v1/fence/run {"node":"n2","reason":"off","confirm":"n2","keep_out":true`) {
		t.Errorf("%q", d.posts)
	}
	if st, out := d.run(t, &clusterd, long, "action=off", "port=n2"); st != 0 {
		t.Errorf("exit %d: %s", st, out)
	}
	d.refuse = api.Errorf(api.CodeRefused, "", "n2 does not fence itself")
	if st, out := d.run(t, &clusterd, long, "action=off", "port=n2"); st != 1 || !strings.Contains(out, "does not fence itself") {
		t.Errorf("exit %d: %s", st, out)
	}
	d.refuse = api.Errorf(api.CodeConflict, "", "nobody keeps it out")
	if st, out := d.run(t, &clusterd, long, "action=on", "port=n2"); st != 0 {
		t.Errorf("exit %d: %s", st, out)
	}
}

// TestManualOff checks that fence_manual waits for manual confirmation or for the node's next
// incarnation.
func TestManualOff(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for _, c := range []struct {
		then api.NodeState
		inc  uint64
		want int
	}{{api.NodeFenced, 4, 0}, {api.NodeOnline, 5, 0}, {api.NodeOnline, 4, 1}, {api.NodeLost, 4, 1}} {
		d := newDaemon(t, api.NodeLost)
		ctx, cancel := context.WithCancel(t.Context())
		d.onPoll = func(n int) {
			switch n {
			case 2:
				d.node.State, d.node.Incarnation = c.then, c.inc
			case 5: // the agent has seen the new state three times, and still waits
				cancel()
			}
		}
		st, out := d.runIn(ctx, t, &manual, long, "agent=fence_manual", "nodename=n2")
		cancel()
		if st != c.want || !strings.Contains(out, "clusteradm fence_manual n2") {
			t.Errorf("%s: exit %d: %s", c.then, st, out)
		}
	}
}
