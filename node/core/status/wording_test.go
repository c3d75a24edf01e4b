package status

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/blockhouse-san/blockhouse/api"
)

// The tests of this package assert codes and fields. The wording is kept in wordingFile, with one
// section for each call of checkWording. After changing a text, run "go test -update" and review
// the changes to that file.
const wordingFile = "testdata/wording.golden"

var update = flag.Bool("update", false, "rewrite "+wordingFile)

// wording holds the sections of wordingFile by name.
var wording = struct {
	sync.Mutex
	sections map[string]string
}{sections: map[string]string{}}

func TestMain(m *testing.M) {
	flag.Parse()
	// An update by all tests starts empty, which drops the sections that are no longer used.
	if !*update || flag.Lookup("test.run").Value.String() != "" {
		archive, err := txtar.ParseFile(wordingFile)
		exitOnError(err)
		for _, f := range archive.Files {
			wording.sections[f.Name] = string(f.Data)
		}
	}
	code := m.Run()
	if *update {
		var archive txtar.Archive
		for _, name := range slices.Sorted(maps.Keys(wording.sections)) {
			archive.Files = append(archive.Files, txtar.File{Name: name, Data: []byte(wording.sections[name])})
		}
		exitOnError(os.WriteFile(wordingFile, txtar.Format(&archive), 0o600))
	}
	os.Exit(code)
}

func exitOnError(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// checkWording compares text with the section of wordingFile for this test and label.
func checkWording(t *testing.T, label, text string) {
	t.Helper()
	name := strings.TrimSuffix(t.Name()+": "+label, ": ")
	if text == "" {
		text = "(none)"
	}
	text = strings.TrimSuffix(text, "\n") + "\n"
	wording.Lock()
	defer wording.Unlock()
	if *update {
		wording.sections[name] = text
	} else if want := wording.sections[name]; text != want {
		t.Errorf("%s: the wording differs from %s (-update rewrites it)\ngot:\n%swant:\n%s", name, wordingFile, text, want)
	}
}

// wantProblem holds the fields of a problem that do not depend on its wording.
type wantProblem struct {
	code     api.ProblemCode
	name     string
	severity api.Health
	command  string
}

func degraded(code api.ProblemCode, name, command string) wantProblem {
	return wantProblem{code, name, api.HealthDegraded, command}
}

func faulted(code api.ProblemCode, name, command string) wantProblem {
	return wantProblem{code, name, api.HealthFaulted, command}
}

// checkProblems checks that got has exactly the wanted problems, and then checks their wording.
func checkProblems(t *testing.T, label string, got []api.Problem, want ...wantProblem) {
	t.Helper()
	var fields []wantProblem
	var text strings.Builder
	for _, x := range got {
		fields = append(fields, wantProblem{x.Code, x.Name, x.Severity, x.Command})
		if !strings.HasPrefix(string(x.Code), x.Kind+".") || (x.Name == "") != (x.Kind == "cluster") {
			t.Errorf("%s: the object does not match the code: %+v", label, x)
		}
		// The CLI of release 0.2.0 merges volume problems by this form.
		if x.Kind == "volume" && (!strings.HasPrefix(x.What, "volume "+x.Name+" ") || !strings.Contains(x.What, " is ")) {
			t.Errorf("%s: %q does not have the form \"volume NAME ... is STATE\"", label, x.What)
		}
		fmt.Fprintf(&text, "%s: %s\n  cause: %s\n  action: %s\n", x.Code, x.What, x.Cause, x.Action)
		if x.Command != "" {
			fmt.Fprintf(&text, "  command: %s\n", x.Command)
		}
	}
	if !slices.Equal(fields, want) {
		t.Fatalf("%s: got %+v, want %+v\n%s", label, fields, want, &text)
	}
	if len(got) > 0 {
		checkWording(t, label, text.String())
	}
}

// checkVolumeProblem checks that the volumes in p have one problem, and returns it.
func checkVolumeProblem(t *testing.T, label string, p View, want wantProblem) api.Problem {
	t.Helper()
	got := volumeProblems(p, &api.Status{Volumes: Volumes(p)})
	checkProblems(t, label, got, want)
	return got[0]
}

// checkRefusal checks that err is a refusal that suggests the command next, and checks its wording.
func checkRefusal(t *testing.T, label string, err error, next string) {
	t.Helper()
	if err == nil {
		t.Fatalf("%s: not refused", label)
	}
	e := api.AsError(err)
	if e.Code != api.CodeRefused || e.Next != next {
		t.Errorf("%s: got %s with next %q, want a refusal with next %q", label, e.Code, e.Next, next)
	}
	checkWording(t, label, e.Message)
}
