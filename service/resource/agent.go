package resource

import (
	"bytes"
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/secret"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

const (
	path = "/usr/sbin:/usr/bin:/sbin:/bin"
	// actionTime is the timeout of an action whose agent advertises a shorter timeout or none.
	actionTime = time.Minute
	// checkLevel is the parameter that selects the depth of an agent's check: 0, 10 or 20, as
	// described in its metadata.
	checkLevel = "OCF_CHECK_LEVEL"
	// reason is the prefix of the line in which an agent reports why it failed.
	reason = "ocf-exit-reason:"
)

// outcome converts the result of a program into an error. It returns nil if the program succeeded.
func outcome(what string, r supervisor.Result, err error) error {
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", what, err)
	case r.TimedOut:
		return fmt.Errorf("%s timed out and was killed%s", what, reasonSuffix(r.Output))
	case r.Exit != 0:
		return fmt.Errorf("%s failed (exit %d)%s", what, r.Exit, reasonSuffix(r.Output))
	}
	return nil
}

// reasonSuffix returns a suffix for an error message with the exit reason in a program's output, or
// else with its last line.
func reasonSuffix(output string) string {
	lines := strings.Split(strings.TrimSpace(output), "\n")
	for _, l := range slices.Backward(lines) {
		if _, why, ok := strings.Cut(l, reason); ok {
			return ": " + strings.TrimSpace(why)
		}
	}
	if l := strings.TrimSpace(lines[len(lines)-1]); l != "" {
		return ": " + l
	}
	return ""
}

// script is the resource type for an LSB init script, which the parameter `path` specifies.
type script struct{}

func (script) check(r placed) error { return absolute(r, "path") }

func (script) run(ctx context.Context, j job, action string) (supervisor.Result, error) {
	return j.supervisor.Run(ctx, j.timeout(action, actionTime), []string{"PATH=" + path, "LC_ALL=C"}, j.Params["path"], action)
}

func (s script) start(ctx context.Context, _ *Machine, j job) error {
	if err := runnable(j.Params["path"]); err != nil {
		return notRunError{err}
	}
	r, err := s.run(ctx, j, "start")
	return outcome("start", r, err)
}

func (s script) monitor(ctx context.Context, _ *Machine, j job) error {
	r, err := s.run(ctx, j, "status")
	if err == nil && r.Exit == 3 {
		return errStopped
	}
	return outcome("status", r, err)
}

func (s script) stop(ctx context.Context, _ *Machine, j job) error {
	r, err := s.run(ctx, j, "stop")
	return outcome("stop", r, err)
}

// agent is the resource type for an OCF resource agent.
type agent struct{ provider, name string }

func agentOf(kind string) (a agent, ok bool) {
	w := strings.Split(kind, ":")
	if len(w) != 3 || w[0] != "ocf" {
		return a, false
	}
	for _, x := range w[1:] {
		if x == "" || x[0] == '.' || strings.ContainsAny(x, "/ \x00") {
			return a, false
		}
	}
	return agent{w[1], w[2]}, true
}

func (agent) check(r placed) error {
	for k := range r.Params {
		if !variable.MatchString(k) {
			return fmt.Errorf("%s: invalid parameter name %q: must consist of letters, digits, '_', '-' and '.'", label(r), k)
		}
	}
	return nil
}

// variable matches the parameter names that are valid as the suffix of an environment variable's
// name.
var variable = regexp.MustCompile(`^[A-Za-z0-9_.-]+$`)

func (a agent) file(m *Machine) string {
	return filepath.Join(m.OCF, "resource.d", a.provider, a.name)
}

// env returns the environment that the OCF resource agent API 1.1 defines, plus the variables that
// Debian's agents expect.
func (a agent) env(m *Machine, j job, action string, limit time.Duration) []string {
	out := []string{
		"PATH=" + path, "LC_ALL=C", "HA_LOGFACILITY=none",
		"OCF_ROOT=" + m.OCF, "OCF_RA_VERSION_MAJOR=1", "OCF_RA_VERSION_MINOR=1", "OCF_EXIT_REASON_PREFIX=" + reason,
		"OCF_RESOURCE_INSTANCE=" + j.service + "_" + j.Name, "OCF_RESOURCE_TYPE=" + a.name,
		"OCF_RESOURCE_PROVIDER=" + a.provider,
		"OCF_RESKEY_CRM_meta_timeout=" + strconv.FormatInt(limit.Milliseconds(), 10),
	}
	switch action {
	case "monitor":
		out = append(out, "OCF_RESKEY_CRM_meta_interval="+strconv.FormatInt(Interval.Milliseconds(), 10))
	case probe:
		out = append(out, "OCF_RESKEY_CRM_meta_interval=0")
	}
	// The metadata is parsed, so it cannot be masked. An agent prints it without any parameter.
	metadata, secrets := action == "meta-data", secret.Names(j.Resource)
	for k, v := range j.Params {
		if metadata && slices.Contains(secrets, k) {
			continue
		}
		if k != checkLevel {
			k = "OCF_RESKEY_" + k
		}
		out = append(out, k+"="+v)
	}
	if slices.Sort(out); metadata {
		return out
	}
	return j.hiding(out)
}

// exits describes the OCF exit codes for hard errors, which a retry on the same node cannot fix.
var exits = map[int]string{
	2: "the agent reports an invalid parameter", 3: "the agent does not implement the action",
	4: "the agent has insufficient privileges", 5: "software that the agent needs is not installed",
	6: "the agent reports an invalid configuration",
}

// probe is a monitor action on a resource that may not be running. Agents recognize a probe by its
// interval of 0. In a regular monitor action, some agents report a stopped resource as failed.
const probe = "probe"

func (a agent) do(ctx context.Context, m *Machine, j job, action string) error {
	limit := j.timeout(action, a.limit(ctx, m, j, action))
	env := a.env(m, j, action, limit)
	if action == probe {
		action = "monitor"
	}
	r, err := j.supervisor.Run(ctx, limit, env, a.file(m), action)
	if err == nil && !r.TimedOut {
		switch {
		case r.Exit == 190 || r.Exit == 191: // OCF_DEGRADED: the resource works, but may fail soon
			if j.degraded != nil {
				*j.degraded = append(*j.degraded, label(j.placed)+" reports that it is degraded"+reasonSuffix(r.Output))
			}
			return nil
		case action == "monitor" && r.Exit == 7:
			return errStopped
		case exits[r.Exit] != "":
			return hardError{errors.New(strings.TrimPrefix(cmp.Or(reasonSuffix(r.Output), exits[r.Exit]), ": "))}
		}
	}
	return outcome(action, r, err)
}

func (a agent) start(ctx context.Context, m *Machine, j job) error {
	if _, err := os.Stat(a.file(m)); err != nil {
		return notRunError{fmt.Errorf("the resource agent is not installed on this node: %w", err)}
	}
	if err := runnable(a.file(m)); err != nil {
		return notRunError{err}
	}
	return a.do(ctx, m, j, "start")
}

func (a agent) monitor(ctx context.Context, m *Machine, j job) error {
	return a.do(ctx, m, j, "monitor")
}

func (a agent) stop(ctx context.Context, m *Machine, j job) error { return a.do(ctx, m, j, "stop") }

// external is implemented by third-party resource types. Only the agent or script itself can report
// what it has set up in the kernel.
type external interface {
	// remains runs the stop action after all processes of the service are gone. It returns an error
	// if part of the resource may be left. ran is true if the start had succeeded.
	remains(ctx context.Context, m *Machine, j job, ran bool) error
	// gone reports whether the resource reports that it is stopped, or its script has disappeared
	// along with a filesystem of the service.
	gone(ctx context.Context, m *Machine, j job) bool
}

// Remains checks the agents and scripts of a service whose stop has failed, after all its processes
// are gone. Kernel state that they set up, such as exports, mounts and volume groups, outlives
// those processes. Remains returns nil if each resource has now stopped or reports that it is not
// running. A resource whose state is unknown counts as a failure, because it may have left
// something behind.
func (m *Machine) Remains(ctx context.Context, h Holder, s *service.Spec, ran bool) *service.Failure {
	return m.remains(ctx, h, s, ran, false, nil)
}

// RemainsBut is like Remains, but skips the resources in unrun, as returned by Try.
func (m *Machine) RemainsBut(ctx context.Context, h Holder, s *service.Spec, ran bool,
	unrun []string) *service.Failure {
	return m.remains(ctx, h, s, ran, false, unrun)
}

// Outlives is like Remains, but for a service that was killed without running its stop actions. The
// service may be running on another node by now, so Outlives does not stop a resource that reports
// that it is not running.
func (m *Machine) Outlives(ctx context.Context, h Holder, s *service.Spec, ran bool) *service.Failure {
	return m.remains(ctx, h, s, ran, true, nil)
}

func (m *Machine) remains(ctx context.Context, h Holder, s *service.Spec, ran, killed bool,
	unrun []string) *service.Failure {
	for _, r := range slices.Backward(ordered(s.Resources, "")) {
		k, err := kindOf(r)
		if err != nil || slices.Contains(unrun, r.Name) {
			continue // the resource never ran
		}
		a, ok := k.(external)
		j := job{placed: r, service: s.Name, supervisor: h}
		if !ok || killed && a.gone(ctx, m, j) {
			continue
		}
		if err := a.remains(ctx, m, j, ran); err != nil {
			return failure(service.Stuck, r, err)
		}
	}
	return nil
}

func (a agent) gone(ctx context.Context, m *Machine, j job) bool {
	return errors.Is(a.do(ctx, m, j, probe), errStopped)
}

func (s script) gone(ctx context.Context, _ *Machine, j job) bool {
	if _, err := os.Stat(j.Params["path"]); errors.Is(err, os.ErrNotExist) {
		return true
	}
	r, err := s.run(ctx, j, "status")
	return err == nil && dead(r)
}

// dead reports whether the LSB status code of a script means "not running", with or without stale
// files.
func dead(r supervisor.Result) bool { return !r.TimedOut && r.Exit >= 1 && r.Exit <= 3 }

func (a agent) remains(ctx context.Context, m *Machine, j job, ran bool) error {
	if _, err := os.Stat(a.file(m)); err != nil && !ran {
		return nil // the agent never ran
	}
	failed := a.stop(ctx, m, j)
	if failed == nil {
		return nil
	}
	var cannot hardError
	switch says := a.do(ctx, m, j, probe); {
	case errors.Is(says, errStopped), !ran && errors.As(says, &cannot): // such as a program that is not installed
		return nil
	case says == nil:
		return fmt.Errorf("the resource reports that it is still running, although all its processes have exited: %w", failed)
	default:
		return fmt.Errorf("cannot determine whether the resource has stopped: %w; %w", failed, says)
	}
}

func (s script) remains(ctx context.Context, _ *Machine, j job, ran bool) error {
	if _, err := os.Stat(j.Params["path"]); err != nil && !ran {
		return nil
	}
	r, err := s.run(ctx, j, "stop")
	failed := outcome("stop", r, err)
	if failed == nil {
		return nil
	}
	r, err = s.run(ctx, j, "status")
	switch says := outcome("status", r, err); {
	case err == nil && dead(r):
		return nil
	case says == nil:
		return fmt.Errorf("the resource reports that it is still running, although all its processes have exited: %w", failed)
	default:
		return fmt.Errorf("cannot determine whether the resource has stopped: %w; %w", failed, says)
	}
}

// clear removes the mount or address that outlives the processes of an agent whose stop failed or
// never ran. A leftover filesystem would be corrupted when a second node mounts it.
func (a agent) clear(ctx context.Context, m *Machine, r placed, late bool) error {
	switch a.name {
	case "Filesystem":
		if r.Params["directory"] != "" {
			return fs{}.clear(ctx, m, r, late)
		}
	case "IPaddr", "IPaddr2":
		if ip, err := netip.ParseAddr(r.Params["ip"]); err == nil {
			return m.Addresses.Remove(ip)
		}
	}
	return nil
}

// limit returns the timeout of an action. That is the value in the agent's metadata, but at least
// actionTime.
func (a agent) limit(ctx context.Context, m *Machine, j job, action string) time.Duration {
	if action == probe {
		action = "monitor"
	}
	doc, known := m.metadata.Load(a)
	if !known {
		r, err := j.supervisor.Run(ctx, actionTime, a.env(m, j, "meta-data", actionTime), a.file(m), "meta-data")
		if err != nil || r.Exit != 0 {
			return actionTime
		}
		doc = r.Output
		m.metadata.Store(a, doc)
	}
	return max(actionTime, timeoutOf(doc.(string), action))
}

// timeoutOf returns an action's timeout (`20s` or `20`) from an agent's metadata. The tail of the
// metadata is sufficient, because all agents list their actions at the end.
func timeoutOf(metadata, action string) time.Duration {
	i := strings.Index(metadata, "<actions")
	if i < 0 {
		return 0
	}
	var doc struct {
		Actions []struct {
			Name    string `xml:"name,attr"`
			Timeout string `xml:"timeout,attr"`
		} `xml:"action"`
	}
	if err := xml.NewDecoder(bytes.NewReader([]byte(metadata[i:]))).Decode(&doc); err != nil {
		return 0
	}
	for _, x := range doc.Actions {
		if x.Name != action {
			continue
		}
		if n, err := strconv.Atoi(x.Timeout); err == nil {
			return time.Duration(n) * time.Second
		}
		d, _ := time.ParseDuration(x.Timeout) // an invalid timeout counts as none
		return d
	}
	return 0
}
