package resource

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// Direct is a Holder for queries about a service that does not run on this node. It runs each
// action as a child of this process, and returns all of its output. It cannot run servers.
type Direct struct{}

// maxAnswer limits the output that Direct keeps. The largest metadata of Debian's agents has 30
// KiB.
const maxAnswer = 1 << 20

// Run implements Holder. It returns soon after the timeout even if the program cannot be killed.
func (Direct) Run(ctx context.Context, timeout time.Duration, env []string, args ...string) (supervisor.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	env, masker := supervisor.SplitSecrets(env)
	r, err := run.Program{Args: append([]string{"/bin/sh", "-c", `exec "$@"`, "sh"}, args...), Dir: "/", Env: env,
		Group: run.NewSession, KeepLocale: true, Combined: true, MaxOutput: maxAnswer}.Run(ctx)
	switch {
	case !r.Started:
		return supervisor.Result{}, fmt.Errorf("run %s: %w", args[0], err)
	case r.Stopped:
		return supervisor.Result{Exit: 128 + int(syscall.SIGKILL), TimedOut: true}, nil
	}
	return supervisor.Result{Exit: r.Exit, Output: masker.Mask(r.Stdout)}, nil
}

// Serve implements Holder.
func (Direct) Serve(context.Context, supervisor.Server) error { return errors.ErrUnsupported }

// Await implements Holder.
func (Direct) Await(context.Context, string, time.Duration) (supervisor.Result, error) {
	return supervisor.Result{}, errors.ErrUnsupported
}

// Quit implements Holder.
func (d Direct) Quit(ctx context.Context, server string, limit time.Duration) (supervisor.Result, error) {
	return d.Await(ctx, server, limit)
}

// Running returns the resources of a service that run on this node although the cluster has not
// started the service here. It skips those that one of the services in here could account for.
func (m *Machine) Running(ctx context.Context, s *service.Spec, here []*service.Spec) (labels []string) {
	var accounted []placed
	for _, other := range here {
		accounted = append(accounted, ordered(other.Resources, "")...)
	}
	for _, r := range ordered(s.Resources, "") {
		if !slices.ContainsFunc(accounted, r.resembles) && m.runs(ctx, job{placed: r, service: s.Name, supervisor: Direct{}}) {
			labels = append(labels, label(r))
		}
	}
	return labels
}

// unitTypes are the suffixes of systemd units. systemctl appends .service to any other name.
var unitTypes = []string{".service", ".socket", ".target", ".device", ".mount", ".automount", ".swap", ".timer",
	".path", ".slice", ".scope"}

// unitOf returns the full name of the systemd unit that a resource runs, or "".
func unitOf(r placed) string {
	switch unit := r.Params["unit"]; {
	case r.Type != "ocf:blockhouse:systemd":
		return ""
	case slices.Contains(unitTypes, filepath.Ext(unit)):
		return unit
	default:
		return unit + ".service"
	}
}

// resembles reports whether a probe for r might find the instance of other.
func (r placed) resembles(other placed) bool {
	return r.Type == other.Type && unitOf(r) == unitOf(other) &&
		!slices.ContainsFunc([]string{"path", "address"}, func(key string) bool {
			return r.Params[key] != other.Params[key]
		})
}

// runs reports whether a resource is known to run on this node. Taken covers mounts and volumes.
func (m *Machine) runs(ctx context.Context, j job) bool {
	a, isAgent := agentOf(j.Type)
	switch {
	case j.Mounts() || m.cannotRun(j.placed):
		return false
	case j.Type == "ip":
		return m.configuredByHand(j.placed) != nil
	case j.Type == "script":
		// Only scripts are probed, because a binary such as /bin/true succeeds for any argument.
		return len(interpreter(j.Params["path"])) > 0 && script{}.monitor(ctx, m, j) == nil
	case !isAgent:
		return false
	}
	if unit := unitOf(j.placed); unit != "" { // its agent reports a unit that it has not started as failed
		return query(ctx, "systemctl", "is-active", "--", unit) == "active"
	}
	return a.do(ctx, m, j, probe) == nil
}

// Stopped returns an error unless the scripts and agents of a service report that they do not run.
func (m *Machine) Stopped(ctx context.Context, h Holder, s *service.Spec) error {
	for _, r := range ordered(s.Resources, "") {
		k, _ := kindOf(r) // a resource of an unknown type never started
		if a, ok := k.(external); ok && !a.gone(ctx, m, job{placed: r, service: s.Name, supervisor: h}) {
			return fmt.Errorf("%s does not report that it has stopped", label(r))
		}
	}
	return nil
}
