// Command vulngate runs govulncheck and decides whether its findings fail the build:
//
//	vulngate [-release FILE] -- govulncheck -format json -db file:///… ./…
//
// A known vulnerability in a required module is a failure even if the vulnerable function is not
// called, because the project can require another version. A vulnerability in the Go standard
// library is printed but is not a failure, because the build machine determines the Go version.
// FILE contains the oldest Go version with which packages may be released (packaging/build-package).
// The command fails if that version has a vulnerability that our code reaches.
//
// The exit status is 0 if no module has a finding, 1 if a module has one or govulncheck failed, and
// 2 for a usage error. The Makefile runs this command.
package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"go/version"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
)

func main() {
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr))
}

// run implements main and returns the exit status.
func run(args []string, stdout, stderr io.Writer) int {
	release := ""
	if len(args) > 1 && args[0] == "-release" {
		b, err := os.ReadFile(args[1])
		if err != nil {
			_, _ = fmt.Fprintf(stderr, "vulngate: read the version of Go for releases: %v\n", err)
			return 1
		}
		release, args = strings.TrimSpace(string(b)), args[2:]
	}
	if len(args) > 0 && args[0] == "--" {
		args = args[1:]
	}
	if len(args) == 0 {
		_, _ = fmt.Fprintln(stderr, "vulngate: no command given; run: vulngate -- govulncheck -format json ./...")
		return 2
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stderr = stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		_, _ = fmt.Fprintf(stderr, "vulngate: start %s: %v\n", args[0], err)
		return 1
	}
	found, readErr := parse(out)
	if err := errors.Join(readErr, cmd.Wait()); err != nil {
		_, _ = fmt.Fprintf(stderr, "vulngate: %s: %v\n", strings.Join(args, " "), err)
		return 1
	}
	return max(report(found, stdout), checkRelease(found, release, stdout))
}

// checkRelease returns 1 if our code reaches a vulnerability in the Go version release, and 0 if it
// does not or release is empty.
func checkRelease(all []*finding, release string, w io.Writer) int {
	if release == "" {
		return 0
	}
	need := "go" + release
	for _, f := range all {
		fixed := "go" + strings.TrimPrefix(f.fixed, "v")
		if f.standard() && f.level == called && version.Compare(fixed, need) > 0 {
			need = fixed
		}
	}
	if need != "go"+release {
		_, _ = fmt.Fprintf(w,
			"FAIL  packages may be released with go%s, which has findings that our code reaches; write %s into "+
				"packaging/go-version\n", release, strings.TrimPrefix(need, "go"))
		return 1
	}
	return 0
}

// message is one value of govulncheck's JSON stream (golang.org/x/vuln,
// protocol v1.0.0); exactly one field is set.
type message struct {
	SBOM    *struct{ Modules []struct{ Path string } }
	OSV     *struct{ ID, Summary string }
	Finding *struct {
		OSV          string `json:"osv"`
		FixedVersion string `json:"fixed_version"`
		Trace        []struct{ Module, Version, Package, Receiver, Function string }
	}
}

// level is how closely a vulnerability affects our code.
type level int

const (
	required level = iota // in a module of the build list
	imported              // in a package that we compile in
	called                // in a function that our code can call
)

func (l level) String() string { return [...]string{"required", "imported", "called"}[l] }

// finding is one vulnerability in one module, at its worst level.
type finding struct {
	id, summary, module, version, fixed, where string
	level                                      level
}

// standard reports whether the finding is in Go itself.
func (f *finding) standard() bool { return f.module == "stdlib" || f.module == "toolchain" }

// parse reads a stream of messages. A stream without a list of modules is an error, because nothing
// was scanned and the absence of findings would be meaningless.
func parse(r io.Reader) ([]*finding, error) {
	summaries := make(map[string]string)
	byKey := make(map[string]*finding)
	scanned := false
	dec := json.NewDecoder(r)
	for {
		var m message
		if err := dec.Decode(&m); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			_, _ = io.Copy(io.Discard, r)
			return nil, fmt.Errorf("read findings: %w", err)
		}
		switch {
		case m.SBOM != nil:
			scanned = len(m.SBOM.Modules) > 0
		case m.OSV != nil:
			summaries[m.OSV.ID] = m.OSV.Summary
		case m.Finding != nil && len(m.Finding.Trace) > 0:
			// Trace[0] is the vulnerable symbol, and the last entry is our code.
			at := m.Finding.Trace[0]
			f := &finding{id: m.Finding.OSV, module: at.Module, version: at.Version, fixed: m.Finding.FixedVersion}
			switch {
			case at.Function != "":
				f.level, f.where = called, at.Package+"."+at.Function
			case at.Package != "":
				f.level, f.where = imported, at.Package
			}
			key := f.id + " " + f.module
			if old := byKey[key]; old == nil || f.level > old.level {
				byKey[key] = f
			}
		}
	}
	if !scanned {
		return nil, errors.New("govulncheck named no module: nothing was scanned")
	}
	all := make([]*finding, 0, len(byKey))
	for _, f := range byKey {
		f.summary = summaries[f.id]
		all = append(all, f)
	}
	slices.SortFunc(all, func(a, b *finding) int {
		return cmp.Or(cmp.Compare(b.level, a.level), cmp.Compare(a.module, b.module), cmp.Compare(a.id, b.id))
	})
	return all, nil
}

// report prints the findings and returns the exit status.
func report(all []*finding, w io.Writer) int {
	bad := 0
	for _, f := range all {
		verdict := "FAIL"
		if f.standard() {
			verdict = "note"
		} else {
			bad++
		}
		fix := "no fixed version"
		if f.fixed != "" {
			fix = "fixed in " + f.fixed
		}
		where := ""
		if f.where != "" {
			where = " " + f.where
		}
		_, _ = fmt.Fprintf(w, "%s  %s  %s@%s (%s): %s%s: %s\n", verdict, f.id, f.module, f.version, fix, f.level, where,
			f.summary)
	}
	_, _ = fmt.Fprintf(w, "vulnerabilities: %d in modules, %d in the standard library\n", bad, len(all)-bad)
	if bad > 0 {
		_, _ = fmt.Fprintln(w, "require the fixed versions in go.mod (go get MODULE@VERSION)")
		return 1
	}
	return 0
}
