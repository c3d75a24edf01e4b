//go:build kubernetes

package test

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// These environment variables control TestKubernetesSuite. "make csi-kubernetes" sets them.
const (
	specsEnv   = "SUITE_SPECS"   // a regular expression that selects specs by their names
	workersEnv = "SUITE_WORKERS" // how many specs run at once
	resultsEnv = "SUITE_RESULTS" // the directory in which the results accumulate
)

// specPrefix starts the name of every spec.
const specPrefix = "External Storage [Driver: csi.blockhouse.io] "

// exclusions has the specs that cannot run here, although the suite would not skip them.
var exclusions = []struct {
	specs  *regexp.Regexp
	reason string
}{
	{regexp.MustCompile(`remount stale subpath`), "The spec needs crictl, which the lab's nodes lack."},
	{regexp.MustCompile(`any volume data source`), "The spec needs the images of a volume populator."},
	{regexp.MustCompile(`\((default fs|ext4|xfs|filesystem volmode)\).*single volume from pods on different node`),
		"The driver supports ReadWriteMany only for block volumes, which the suite cannot express."},
}

// expectedSkips matches the reasons for which the suite may skip a spec. Any other skip counts as a failure.
var expectedSkips = regexp.MustCompile(strings.Join([]string{
	// The suite combines each spec with all kinds of volumes, and skips the combinations that make no sense.
	`^volume type "\w+" is (not )?ephemeral$`,
	`^Filesystem volume case should be covered by block volume case`,
	`^Block volumes do not support mount options`,
	`^Test is not valid for Block volume mode`,
	`^raw block volumes cannot be read-only$`,
	`^skipping multiple PV mount test for block mode$`,
	`^Multiple generic ephemeral volumes with immediate binding `,
	// Despite its text, this reason means that the pattern "filesystem volmode" has no type of snapshot.
	`^Driver "csi\.blockhouse\.io" does not support snapshots - skipping$`,
	// The speed of the lab says nothing about the driver.
	`doesn't specify performance test options`,
}, "|"))

// specOrder puts the most informative specs first. The specs that match nothing come last.
var specOrder = []*regexp.Regexp{
	regexp.MustCompile(`Dynamic PV.*(\] volumes |\] volumeMode |single read-only volume|while pod is using it)`),
	regexp.MustCompile(`\] (provisioning|volume-expand) `),
	regexp.MustCompile(`\] snapshottable `),
	regexp.MustCompile(`\] (volume-modify|read-write-once-pod) |volmode\).*\] multiVolume `),
	regexp.MustCompile(`Dynamic PV`),
}

// TestKubernetesSuite runs the selected specs of Kubernetes' external-storage suite that have neither
// passed nor been skipped in an earlier run with the same inputs.
func TestKubernetesSuite(t *testing.T) {
	s := newStorageSuite(t)
	if pending := s.pending(); len(pending) > 0 {
		k := newKubeCluster(t)
		s.run(k.kubeAdmin, pending)
		k.expectClean()
		must(t, s.results.markClean(pending))
	}
	t.Logf("PROOF %s", s.results.summary())
}

// storageSuite runs each spec in a process of its own, and keeps its log and its result.
type storageSuite struct {
	t       *testing.T
	results *suiteResults
	// command starts the suite with the driver's description, and with images from localRepository.
	command []string
}

func newStorageSuite(t *testing.T) *storageSuite {
	testproc.Need(t, "storagesuite")
	repositories := filepath.Join(t.TempDir(), "repositories.yaml")
	must(t, os.WriteFile(repositories, []byte("promoterE2eRegistry: "+localRepository+"\n"), 0o644))
	s := &storageSuite{t: t, command: []string{"storagesuite", "-storage.testdriver=" + kubeData + "driver.yaml",
		"-kube-test-repo-list=" + repositories, "-provider=local", "-ginkgo.no-color"}}
	var specs []string
	for line := range strings.Lines(output(t, append(s.command, "-list-tests")...)) {
		if _, name, found := strings.Cut(strings.TrimSpace(line), specPrefix); found {
			specs = append(specs, name)
		}
	}
	s.results = openSuiteResults(t, filepath.Join(cmp.Or(os.Getenv(resultsEnv), t.TempDir()), suiteInputs(t)), specs)
	for _, name := range specs {
		for _, x := range exclusions {
			if x.specs.MatchString(name) {
				must(t, s.results.add(specResult{Name: name, State: specExcluded, Reason: x.reason}))
			}
		}
	}
	return s
}

// suiteInputs returns a hash of the programs and files on which the results depend.
func suiteInputs(t *testing.T) string {
	const script = `find "$@" -type f | xargs -d '\n' sha256sum | cut -c-64 | sort | sha256sum`
	return output(t, "bash", "-o", "pipefail", "-c", script, "-", driver(t), filepath.Join(cluster.Bin(t), "clusterd"),
		chartDir, kubeData, "csi/test/sidecars")[:12]
}

// pending returns the selected specs that must run, in the order of specOrder.
func (s *storageSuite) pending() []string {
	selection, err := regexp.Compile(os.Getenv(specsEnv))
	must(s.t, err)
	specs := slices.DeleteFunc(slices.Clone(s.results.specs), func(name string) bool { return !selection.MatchString(name) })
	if len(specs) == 0 {
		s.t.Fatalf("no spec matches %q; their names are in %s", selection, s.results.reportFile())
	}
	rank := func(name string) uint { // the index -1 becomes the highest rank
		return uint(slices.IndexFunc(specOrder, func(r *regexp.Regexp) bool { return r.MatchString(name) }))
	}
	slices.SortStableFunc(specs, func(a, b string) int { return cmp.Compare(rank(a), rank(b)) })
	return slices.DeleteFunc(specs, s.results.settled)
}

// run runs several specs at once, and then the serial specs one by one.
func (s *storageSuite) run(a *kubeAdmin, specs []string) {
	a.sh("kubectl apply -f " + kubeData + "classes.yaml")
	queue, serial := make(chan string), []string{}
	var wg sync.WaitGroup
	for range max(testproc.Number(s.t, workersEnv, 4), 1) {
		wg.Go(func() {
			for name := range queue {
				s.runSpec(a, name)
			}
		})
	}
	for _, name := range specs {
		if strings.Contains(name, "[Serial]") || strings.Contains(name, "[Disruptive]") {
			serial = append(serial, name)
		} else {
			queue <- name
		}
	}
	close(queue)
	wg.Wait()
	for _, name := range serial {
		s.runSpec(a, name)
	}
}

// runSpec runs one spec, and records its result. It may be called from any goroutine.
func (s *storageSuite) runSpec(a *kubeAdmin, name string) {
	began, log, report := time.Now(), s.results.file(name, ".log"), s.results.file(name, ".ginkgo")
	args := a.inside(slices.Concat(s.command, []string{"-ginkgo.v", "-ginkgo.silence-skips", "-ginkgo.timeout=1h",
		"-ginkgo.focus=" + regexp.QuoteMeta(specPrefix+name) + "$", "-ginkgo.json-report=" + report})...)
	c := exec.CommandContext(s.t.Context(), args[0], args[1:]...)
	c.Env = append(os.Environ(), a.environment()...)
	c.Env = append(c.Env, "GOGC=400", "KUBE_SSH_USER=root", "LOCAL_SSH_KEY=id_ed25519")
	out, exit := c.CombinedOutput()
	r, err := readSpecReport(report)
	if err != nil || exit != nil && r.State != specFailed {
		r = specResult{State: specFailed, Reason: errors.Join(exit, err).Error()}
	}
	r.Name = name
	if err := errors.Join(os.WriteFile(log, out, 0o644), os.RemoveAll(report), s.results.add(r)); err != nil {
		s.t.Error(err)
	}
	if r.State == specFailed {
		s.t.Errorf("failed: %s: %.1000s\nsee %s", name, r.Reason, log)
	} else {
		s.t.Logf("%s after %v: %s", r.State, time.Since(began).Round(time.Second), name)
	}
}

// readSpecReport returns the state and the reason of the only spec that has run, from Ginkgo's JSON report.
func readSpecReport(path string) (r specResult, err error) {
	var suites []struct {
		SpecReports []struct {
			LeafNodeType, State string
			NumAttempts         int
			Failure             struct{ Message string }
		}
	}
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &suites)
	}
	if err != nil {
		return r, err
	}
	ran := 0
	for _, suite := range suites {
		for _, spec := range suite.SpecReports {
			if spec.LeafNodeType == "It" && spec.NumAttempts > 0 {
				r, ran = specResult{State: specState(spec.State), Reason: spec.Failure.Message}, ran+1
			}
		}
	}
	if ran != 1 {
		return r, fmt.Errorf("%d specs have run instead of one", ran)
	}
	// Ginkgo has more states, such as panicked and timedout.
	if r.State != specPassed && (r.State != specSkipped || !expectedSkips.MatchString(r.Reason)) {
		r.State = specFailed
	}
	return r, nil
}
