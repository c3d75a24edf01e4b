package cman

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/user"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

const clusvcadmUsage = `usage: clusvcadm [command]

Resource Group Control Commands:
  -v                     Display version and exit
  -d <group>             Disable <group>.  It stays off until it is enabled
  -e <group>             Enable <group>
  -e <group> -F          Enable <group> according to its failover domain
  -e <group> -m <member> Enable <group> on <member>
  -r <group> -m <member> Relocate <group> [to <member>]
  -M <group> -m <member> Migrate <group> to <member> (not supported)
  -q                     Quiet operation
  -R <group>             Restart a group in place.
  -s <group>             Stop <group>.  As with -d, it stays off until it is enabled
  -Z <group>             Freeze resource group: ignore its failures and do not move it
  -U <group>             Unfreeze (thaw) resource group
  -c <group>             Convalesce: clear the recorded failures of <group>
Resource Group Locking (for cluster Shutdown / Debugging):
  -l                     Lock resource groups: prevent them from starting
  -S                     Show lock state
  -u                     Unlock resource groups
`

// result is the outcome of a clusvcadm operation. Its value modulo 256 is the exit status.
type result int

// The result codes that scripts expect.
const (
	done           result = 0
	failure        result = -1
	aborted        result = -2
	noService      result = -4
	tryAgain       result = -6
	dependency     result = -7
	invalid        result = -8
	noQuorum       result = -9
	alreadyRunning result = -10 // its exit status is 0
	isFrozen       result = -11
	noNode         result = -12
	fencing        result = -13
	notRunnable    result = -15
	notPermitted   result = -18
	notRelocated   result = -17
)

var results = map[result]string{
	done: "Success", failure: "Failure", aborted: "Aborted; service failed", noService: "Service does not exist",
	tryAgain: "Temporary failure; try again", dependency: "Operation violates dependency rule",
	invalid: "Invalid operation for resource", noQuorum: "Operation requires quorum",
	alreadyRunning: "Service is already running", isFrozen: "Failure: Service is frozen",
	noNode: "Target node dead / nonexistent", fencing: "Fencing operation pending; try again later",
	notRunnable: "Service not runnable", notPermitted: "Permission denied",
	notRelocated: "Failed; service running on original owner",
}

// actions maps each service option to the wording that describes it in the output.
var actions = map[byte]string{'e': "trying to enable", 'd': "disabling", 's': "stopping", 'R': "trying to restart",
	'Z': "freezing", 'U': "unfreezing", 'c': "convalescing", 'r': "relocate", 'M': "migrate"}

// clusvcadm implements clusvcadm(8).
func (a *App) clusvcadm(args []string) int {
	opts, err := a.parseOptions("lSue:M:d:r:n:c:m:FvR:s:Z:U:qh?", args)
	if err != nil {
		fmt.Fprintln(a.Err, err)
	}
	var q request
	for _, o := range opts {
		switch o.Short {
		case 'l', 'u', 'S':
			return a.lockGroups(o.Short)
		case 'v':
			fmt.Fprintln(a.Out, version.String())
			return 0
		case 'q':
			a.Out = io.Discard
		case 'F', 'm', 'n':
			q.domain = q.domain || o.Short == 'F'
			if o.Short != 'F' {
				q.node = o.Arg
			}
			if q.domain && q.node != "" {
				fmt.Fprintln(a.Err, "Cannot use '-F' with '-n' or '-m'")
				return 1
			}
		case 'h', '?':
			fmt.Fprint(a.Out, clusvcadmUsage)
			return 1 // as in the original
		case 0: // the original ignores operands
		default:
			q.do, q.name = o.Short, o.Arg
		}
	}
	if err != nil || q.name == "" {
		fmt.Fprint(a.Out, clusvcadmUsage)
		return 1
	}
	if q.do == 'M' && q.node == "" {
		fmt.Fprintln(a.Out, "Migration requires a target cluster member")
		return 1
	}
	return a.operate(q)
}

// request is an operation on one service.
type request struct {
	do     byte
	name   string // as given on the command line
	node   string // -m
	domain bool   // -F
}

func (a *App) operate(q request) int {
	c, err := a.cluster()
	if err != nil || c.Health == api.HealthUninit {
		fmt.Fprintln(a.Out, "Could not connect to cluster service")
		return 1
	}
	target := ""
	if q.node != "" {
		if target = a.closest(c, q.node); target == "" {
			return 1
		}
	}

	shown := clean(qualifiedName(q.name))
	switch {
	case q.do == 'r' || q.do == 'M':
		fmt.Fprintf(a.Out, "Trying to %s %s", actions[q.do], shown)
		if target != "" {
			fmt.Fprintf(a.Out, " to %s", target)
		}
	case target != "":
		fmt.Fprintf(a.Out, "Member %s %s %s", target, actions[q.do], shown)
	default:
		fmt.Fprintf(a.Out, "Local machine %s %s", actions[q.do], shown)
	}
	fmt.Fprint(a.Out, "...")
	r, on := a.change(c, q, target)
	fmt.Fprintln(a.Out, results[r])
	if r == done && (q.do == 'e' || q.do == 'r') {
		warn := ""
		if target != "" && on != target {
			warn = "Warning: "
		}
		fmt.Fprintf(a.Out, "%s%s is now running on %s\n", warn, shown, clean(on))
	}
	if r == alreadyRunning {
		return 0
	}
	return int(r) & 255
}

// closest finds a member by its full name or by the first DNS label. This is stricter than the
// original, which acts on any member with a similar prefix.
func (a *App) closest(c cluster, name string) string {
	var hits []string
	for _, n := range c.Nodes {
		if n.Name == name {
			return name
		}
		label, _, _ := strings.Cut(n.Name, ".")
		given, _, _ := strings.Cut(name, ".")
		if label == given && (label == n.Name || given == name) {
			hits = append(hits, n.Name)
		}
	}
	fmt.Fprintf(a.Out, "'%s' not in membership list\n", clean(name))
	if len(hits) != 1 {
		fmt.Fprintf(a.Out, "No matches for '%s' found\n", clean(name))
		return ""
	}
	fmt.Fprintf(a.Out, "Closest match: '%s'\n", clean(hits[0]))
	return hits[0]
}

// resultOf prints an error from clusterd and returns the corresponding clusvcadm result.
func (a *App) resultOf(err error) result {
	e := api.AsError(err)
	if e.Next != "" {
		defer fmt.Fprintf(a.Err, "next: %s\n", clean(e.Next))
	}
	fmt.Fprintf(a.Err, "%s: %s\n", a.name, clean(e.Message))
	switch e.Code {
	case api.CodeNotFound:
		return noService
	case api.CodeNoQuorum:
		return noQuorum
	case api.CodeDenied:
		return notPermitted
	case api.CodeTimeout, api.CodeConflict:
		return tryAgain
	}
	return failure
}

// change performs the request and returns the result and the node that now runs the service.
func (a *App) change(c cluster, q request, target string) (result, string) {
	all, err := a.groups()
	if err != nil {
		return a.resultOf(err), ""
	}
	g := find(all, q.name)
	if g == nil {
		return noService, ""
	}
	if g.Frozen && q.do != 'U' && q.do != 'Z' {
		return isFrozen, ""
	}
	if target != "" && !slices.ContainsFunc(c.Nodes, func(n api.Node) bool { return n.Name == target && c.member(n) }) {
		return noNode, ""
	}
	if (q.do == 'e' || q.do == 'c' || q.do == 'r' || q.do == 'R') && (g.For == api.ForPerson || g.For == api.ForFence) {
		// Send no request, because it would take effect later, once the node is fenced.
		a.explain(g.Service)
		return blockedResult(g.Service, 0), g.Node
	}
	yes, no := true, false
	switch q.do {
	case 'M':
		fmt.Fprintf(a.Err, "next: clusvcadm -r %s -m %s, which stops the service and starts it on that node\n",
			clean(q.name), clean(target))
		return invalid, ""
	case 'Z', 'U':
		freeze := q.do == 'Z'
		return a.applyAndWait(g, api.ServiceChange{Frozen: &freeze}, func(api.Service) bool { return true })
	case 'd', 's':
		if q.do == 's' {
			fmt.Fprintf(a.Err, "%s: the service stays stopped until you run clusvcadm -e %s\n", a.name, clean(q.name))
		}
		return a.applyAndWait(g, api.ServiceChange{Disabled: &yes}, func(s api.Service) bool { return s.Node == "" })
	case 'c':
		// Refuse, because the service would start while the operator who disabled it may be working
		// on its data.
		if g.State == api.ServiceDisabled {
			fmt.Fprintf(a.Err, "%s: the service is disabled\nnext: clusvcadm -e %s, which enables and starts it\n",
				a.name, clean(q.name))
			return invalid, ""
		}
		return a.applyAndWait(g, api.ServiceChange{Disabled: &no}, func(s api.Service) bool {
			return s.State == api.ServiceStarted
		})
	case 'R':
		if g.Node == "" {
			return invalid, ""
		}
		return a.applyAndWait(g, api.ServiceChange{Restart: true},
			func(s api.Service) bool { return s.Run != g.Run && s.State == api.ServiceStarted })
	case 'r':
		return a.relocate(g, target)
	}
	if g.State == api.ServiceStarted {
		return alreadyRunning, ""
	}
	if target == "" && !q.domain && c.serves(c.self()) {
		target = c.Node
	}
	return a.applyAndWait(g, api.ServiceChange{Disabled: &no, To: target},
		func(s api.Service) bool { return s.State == api.ServiceStarted })
}

// relocate moves a service to target, or to the best other node if target is empty.
func (a *App) relocate(g *group, target string) (result, string) {
	if g.State == api.ServiceDisabled {
		return invalid, ""
	}
	if target == "" && g.Node != "" {
		l, err := call(a, api.RoutePlanServices, api.ServicePlanQuery{If: g.Node + " standby"})
		if err != nil {
			return a.resultOf(err), ""
		}
		for _, p := range l.Items {
			if p.Service == g.Name {
				target = p.Then
			}
		}
		if target == "" || target == g.Node {
			return notRelocated, ""
		}
	}
	if target != "" && target == g.Node { // stay here, even if a move was pending
		return a.applyAndWait(g, api.ServiceChange{To: target}, func(s api.Service) bool { return s.State == api.ServiceStarted })
	}
	r, on := a.applyAndWait(g, api.ServiceChange{To: target},
		func(s api.Service) bool { return s.Run != g.Run && s.State == api.ServiceStarted })
	if r == done && on == g.Node {
		return notRelocated, on // it failed to start on the target and moved back
	}
	if r == notRunnable && g.State == api.ServiceStarted && on == g.Node {
		// Cancel the move, so that it does not happen unexpectedly later.
		_, _ = call(a, api.RouteChangeService, api.Named[api.ServiceChange]{Name: g.Name, Body: api.ServiceChange{To: g.Node}})
		r = notRelocated
	}
	return r, on
}

// outageLimit is how long applyAndWait tolerates a cluster that is unavailable.
const outageLimit = 30 * time.Second

// applyAndWait applies a change to a service and waits, without a timeout, until ok returns true or
// the service can no longer reach the requested state.
func (a *App) applyAndWait(g *group, change api.ServiceChange, ok func(api.Service) bool) (result, string) {
	s, err := call(a, api.RouteChangeService, api.Named[api.ServiceChange]{Name: g.Name, Body: change})
	before, r := len(s.Failures), done
	ended := func(now api.Service) (bool, error) {
		s = now
		if ok(s) {
			return true, nil
		}
		r = blockedResult(s, before)
		return r != done, nil
	}
	if err == nil {
		if already, _ := ended(s); !already {
			_, err = poll.Until(a.ctx, poll.Loop{Interval: a.Poll, Patience: outageLimit},
				func(context.Context) (api.Service, error) {
					return call(a, api.RouteGetService, api.ByName{Name: g.Name})
				}, ended)
		}
	}
	switch {
	case err == nil:
		if r != done {
			a.explain(s)
		}
		return r, s.Node
	case poll.AsExpired(err) != nil:
		return tryAgain, s.Node
	case api.AsError(err).Code == api.CodeRefused && a.groupsLocked():
		return tryAgain, ""
	}
	r = a.resultOf(err)
	if api.AsError(err).Code == api.CodeRefused && g.Node == "" && change.To != "" && change.Disabled == nil {
		r = notRunnable // the target node cannot run the service
	}
	return r, ""
}

// explain prints what a service is waiting for.
func (a *App) explain(s api.Service) {
	fmt.Fprintf(a.Err, "%s: %s\n", a.name, clean(s.Why))
	if s.Next != "" {
		fmt.Fprintf(a.Err, "next: %s\n", clean(s.Next))
	}
}

// blockedResult returns the reason why a service will not reach the requested state without
// intervention, or done if it still can. before is the number of failures that the service had
// before the request.
func blockedResult(s api.Service, before int) result {
	switch s.For {
	case api.ForFence:
		return fencing
	case api.ForPerson:
		return aborted
	case api.ForStart:
		return aborted // its recovery policy has disabled it
	case api.ForThaw:
		return isFrozen
	case api.ForUnlock:
		return tryAgain
	case api.ForOther:
		return dependency
	case api.ForNode:
		if len(s.Failures) > before {
			return failure
		}
		return notRunnable
	}
	return done
}

func (a *App) groupsLocked() bool {
	l, err := get(a, api.RouteGetServiceLock)
	return err == nil && l.Locked
}

// lockGroups implements clusvcadm -l, -u and -S.
func (a *App) lockGroups(do byte) int {
	var l api.ServiceLock
	var err error
	if do == 'S' {
		l, err = get(a, api.RouteGetServiceLock)
	} else {
		by := "clusvcadm"
		if u, err := user.Current(); err == nil {
			by = u.Username + " (clusvcadm)"
		}
		l, err = call(a, api.RouteSetServiceLock, api.ServiceLock{Locked: do == 'l', By: by})
	}
	if err != nil {
		var e *api.Error
		if errors.As(err, &e) && e.Code == api.CodeUnreachable {
			fmt.Fprintln(a.Out, "Could not connect to cluster service")
		} else {
			a.resultOf(err)
		}
		fmt.Fprintln(a.Out, map[byte]string{'l': "Lock operation failed", 'u': "Unlock operation failed",
			'S': "Query operation failed"}[do])
		return 1
	}
	if l.Locked {
		fmt.Fprintln(a.Out, "Resource groups locked")
	} else {
		fmt.Fprintln(a.Out, "Resource groups unlocked")
	}
	return 0
}
