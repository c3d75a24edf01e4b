package services

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
)

// change modifies the cluster state under the rig's lock, and sends it to the worker.
func (r *rig) change(f func()) {
	r.mu.Lock()
	f()
	r.mu.Unlock()
	r.tell(1)
}

// edit gives the running service new resources.
func (r *rig) edit(resources ...service.Resource) {
	r.change(func() {
		previous := r.s.Spec
		r.s.Owner.Previous, r.s.Resources = &previous, resources
		r.s.Version++
	})
}

// script returns a resource that logs its actions to the file calls, and then runs body.
func (r *rig) script(name, body string) service.Resource {
	r.t.Helper()
	file := filepath.Join(r.dir, name)
	text := "#!/bin/sh\ncd " + r.dir + "\necho " + name + " $1 >>calls\n" + body + `
case $1 in start) touch $0.on;; stop) rm -f $0.on;; status) test -e $0.on || exit 3;; esac`
	if err := writeScript(file, []byte(text)); err != nil {
		r.t.Fatal(err)
	}
	return service.Resource{Type: "script", Name: name, Params: map[string]string{"path": file}}
}

// calls returns the logged actions that end with suffix.
func (r *rig) calls(suffix ...string) []string {
	b, _ := os.ReadFile(filepath.Join(r.dir, "calls")) // it is missing before the first action
	return slices.DeleteFunc(strings.Split(string(b), "\n"), func(line string) bool {
		return !slices.ContainsFunc(suffix, func(s string) bool { return strings.HasSuffix(line, s) })
	})
}

func (r *rig) started(resources ...service.Resource) {
	r.t.Helper()
	r.change(func() { r.s.Resources = resources })
	r.lease(10 * patience)
	r.own(1, "")
	r.says("1 started")
}

func TestAnEditRestartsFromTheFirstChange(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	a, b, c, d := r.script("a", ""), r.script("b", ""), r.script("c", ""), r.script("d", "")
	r.started(a, b, c)
	a.Timeouts.Stop = time.Hour
	r.edit(a, b, c)
	r.says("1 started", "edited")
	r.edit(a, d, c)
	r.says("1 started", "edited", "edited")
	want := []string{"a start", "b start", "c start", "c stop", "b stop", "d start", "c start"}
	if got := r.calls("start", "stop"); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Only the stop of the whole service proves that nothing of a resource is left.
func TestAnEditStopsEverythingIfAResourceStays(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	a := r.script("a", "")
	r.started(a, r.script("liar", `[ $1 != stop ] || exit 0`))
	r.edit(a)
	r.says("1 started", "1 stopped")
	if got := r.calls("a stop"); len(got) != 1 {
		t.Errorf("a was stopped %d times", len(got))
	}
}

func TestAConfiguredTimeoutEndsAnAction(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	slow := r.script("slow", `[ $1 != start ] || sleep 55`)
	slow.Timeouts.Start = 100 * time.Millisecond
	r.change(func() { r.s.Resources = []service.Resource{slow} })
	r.lease(10 * patience)
	r.own(1, "")
	r.says("1 stopped")
}

func TestAFrozenServiceMayBeRepaired(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.change(func() { r.s.Interval = time.Millisecond })
	r.started(r.script("a", ""))
	on := filepath.Join(r.dir, "a.on")
	checks := func(n int) {
		n += len(r.calls("status"))
		r.until("more checks", func() bool { return len(r.calls("status")) >= n })
	}
	breakIt := func() {
		if err := os.Remove(on); err != nil {
			t.Fatal(err)
		}
	}
	breakIt()
	r.says("1 started", "1 failed")
	r.change(func() { r.s.Frozen = true })
	if err := os.WriteFile(on, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r.says("1 started", "1 failed", "1 started")
	breakIt()
	checks(3)
	r.says("1 started", "1 failed", "1 started")
	r.change(func() { r.s.Frozen = false })
	r.says("1 started", "1 failed", "1 started", "1 failed")
}

func TestTheFailureOfAFrozenServiceIsReported(t *testing.T) {
	t.Parallel()
	r := &runner{w: &worker{}, degraded: map[string]string{}}
	failed := reconcile.Local{}.Unwell(&service.Failure{Resource: "mariadb:sql", Why: "the server exited"})
	for _, next := range []*reconcile.Local{failed, nil} {
		r.recordCondition(&work{name: "db", do: check, frozen: true, next: next})
		if got := r.degraded["db"]; (got != "") != (next != nil) {
			t.Errorf("after the result %+v, the warning is %q", next, got)
		}
	}
}

// The leader may leave a failure alone for a long time, for example while a volume is down.
func TestAFailedServiceIsCheckedAgain(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.change(func() { r.s.Interval = time.Millisecond })
	r.started(r.script("a", ""))
	on := filepath.Join(r.dir, "a.on")
	if err := os.Remove(on); err != nil {
		t.Fatal(err)
	}
	r.says("1 started", "1 failed")
	r.until("the worker reports that the failure recurs", func() bool {
		var d Detail
		report := r.report.Load()
		return report != nil && json.Unmarshal(report.Detail, &d) == nil && d.FailedAttempts[r.s.Name] >= 3
	})
	if err := os.WriteFile(on, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r.says("1 started", "1 failed", "1 started")
}

func TestDependentsStopFirst(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.change(func() { r.s.Interval = time.Millisecond })
	r.started(r.script("a", ""))
	web := &service.Service{Spec: service.Spec{Name: "web", Depend: "db", Resources: []service.Resource{{Type: "mariadb"}}},
		Owner: &service.Owner{Node: "n2", Phase: service.Started, Stop: "db has to run first"}}
	r.change(func() { r.others, r.s.Owner.Stop = map[string]*service.Service{"web": web}, "it moves" })
	n := len(r.calls("status")) + 5
	r.until("it keeps running", func() bool { return len(r.calls("status")) >= n || len(r.calls("stop")) > 0 })
	if len(r.calls("stop")) > 0 {
		t.Fatal("the service has stopped before its dependent")
	}
	r.change(func() { web.Owner = nil })
	r.says("1 started", "1 stopped")
}

func TestADegradedAgentIsAWarning(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	agent, mended := filepath.Join(r.dir, "resource.d/test/weak"), filepath.Join(r.dir, "mended")
	body := "#!/bin/sh\n[ $1 != monitor -o -e " + mended + " ] || { echo ocf-exit-reason:one disk is left; exit 190; }\n"
	if err := errors.Join(os.MkdirAll(filepath.Dir(agent), 0o755), writeScript(agent, []byte(body))); err != nil {
		t.Fatal(err)
	}
	warns := func() bool {
		report := r.report.Load()
		return report != nil &&
			strings.Contains(string(report.Detail), "ocf:test:weak:raid reports that it is degraded: one disk is left")
	}
	r.change(func() { r.s.Interval = 50 * time.Millisecond })
	r.started(service.Resource{Type: "ocf:test:weak", Name: "raid"})
	r.until("the worker warns", warns)
	if err := os.WriteFile(mended, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r.until("the warning ends", func() bool { return !warns() })
	r.says("1 started")
}
