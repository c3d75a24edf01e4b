package web

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// scenarioLimit ends a scenario that hangs. Each step of a scenario has a much shorter limit.
const scenarioLimit = time.Hour

// setup describes the system under test to the scenarios. scenarios/harness.ts has the same types.
type setup struct {
	Suite     string     `json:"suite"`
	Chromium  string     `json:"chromium"`
	Artifacts string     `json:"artifacts"`
	Bin       string     `json:"bin"`
	Nodes     []nodeInfo `json:"nodes"`
	Routes    []route    `json:"routes"`
	// Output is the directory for the screenshots, or for the files that a guest needs.
	Output string `json:"output"`

	// start, if it is set, starts the browser in the network namespace of the nodes.
	start func(testproc.Spec) *testproc.Proc
}

type nodeInfo struct {
	Name   string `json:"name"`
	Origin string `json:"origin"`
	Socket string `json:"socket"`
}

type route struct {
	Method string  `json:"method"`
	Path   string  `json:"path"`
	Who    api.Who `json:"who"`
}

// message is one line from the scenarios' process. It is either a request or the end of a step.
type message struct {
	Request   *request           `json:"request"`
	Scenarios []string           `json:"scenarios"`
	Error     string             `json:"error"`
	Metrics   map[string]float64 `json:"metrics"`
}

// handler performs a request of a scenario.
type handler func(t testing.TB, r request) (result any, err error)

// driver controls the Node.js process that owns the browser.
type driver struct {
	scenarios []string
	handle    handler
	in        *json.Encoder
	out       *json.Decoder
	outPipe   *os.File
}

// startDriver starts the browser for one suite. The browser ends with the test.
func startDriver(t testing.TB, s setup, handle handler) *driver {
	t.Helper()
	testproc.Need(t, "chromium", "node")
	root, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	modules := filepath.Join(root, ".cache", "ui", "node_modules")
	if _, err := os.Stat(filepath.Join(modules, "playwright-core")); err != nil {
		t.Fatalf("%v; run tools/ui/install", err)
	}
	if s.Chromium, err = testproc.Find("chromium"); err != nil {
		t.Fatal(err)
	}
	s.Artifacts = testproc.ArtifactDir(t)
	for _, r := range api.Routes {
		s.Routes = append(s.Routes, route{r.Method, r.Path, r.Who})
	}

	script := filepath.Join(s.Artifacts, "scenarios.cjs")
	bundle := exec.CommandContext(t.Context(), "go", "tool", "-modfile=tools/go.mod", "esbuild", "test/web/scenarios/main.ts",
		"--bundle", "--platform=node", "--packages=external", "--tsconfig-raw={}", "--sourcemap", "--outfile="+script)
	bundle.Dir = root
	if out, err := bundle.CombinedOutput(); err != nil {
		t.Fatalf("bundle the scenarios: %v\n%s", err, out)
	}

	pipe := func() (r, w *os.File) {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		return r, w
	}
	childIn, in := pipe()
	out, childOut := pipe()
	if s.start == nil {
		s.start = func(spec testproc.Spec) *testproc.Proc { return testproc.Start(t, spec) }
	}
	process := s.start(testproc.Spec{Name: "browser", Args: []string{"node", "--enable-source-maps", script},
		Env: []string{"NODE_PATH=" + modules, "NO_PROXY=*", "no_proxy=*"}, Stdin: childIn, ExtraFiles: []*os.File{childOut}})
	childIn.Close()
	childOut.Close()
	t.Cleanup(func() {
		in.Close() // the process closes the browser and exits
		_ = process.Wait(time.Minute)
		out.Close()
	})
	d := &driver{handle: handle, in: json.NewEncoder(in), out: json.NewDecoder(out), outPipe: out}
	d.scenarios = d.exchange(t, s).Scenarios
	if len(d.scenarios) == 0 {
		t.Fatalf("the suite %q has no scenarios", s.Suite)
	}
	return d
}

// exchange sends a command, and handles requests until the command has finished.
func (d *driver) exchange(t testing.TB, command any) message {
	t.Helper()
	if err := d.outPipe.SetReadDeadline(time.Now().Add(scenarioLimit)); err != nil {
		t.Fatal(err)
	}
	for {
		var m message
		if err := d.in.Encode(command); err != nil {
			t.Fatalf("write to the browser's process: %v", err)
		}
		if err := d.out.Decode(&m); err != nil {
			t.Fatalf("read from the browser's process: %v", err)
		}
		if m.Request == nil {
			if m.Error != "" {
				t.Error(m.Error)
			}
			return m
		}
		result, err := d.handle(t, *m.Request)
		command = map[string]any{"result": result}
		if err != nil {
			command = map[string]any{"error": err.Error()}
		}
	}
}

// runTests runs the scenarios in order, as subtests.
func (d *driver) runTests(t *testing.T) {
	for _, name := range d.scenarios {
		t.Run(name, func(t *testing.T) { d.exchange(t, map[string]string{"run": name}) })
	}
}

// runBenchmarks runs each scenario once, and reports what it has measured.
func (d *driver) runBenchmarks(b *testing.B) {
	for _, name := range d.scenarios {
		b.Run(name, func(b *testing.B) {
			var metrics map[string]float64
			for b.Loop() {
				metrics = d.exchange(b, map[string]string{"run": name}).Metrics
			}
			b.ReportMetric(0, "ns/op")
			for unit, value := range metrics {
				b.ReportMetric(value, unit)
			}
		})
	}
}
