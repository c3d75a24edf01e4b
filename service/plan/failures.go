package plan

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

const (
	// DefaultRestarts is how often a service without a restart limit is restarted on one node
	// within Retry before it moves. If no other node can take it, it keeps restarting.
	DefaultRestarts = 2
	// firstRetry is the delay before a failed start is retried if no other node can take the
	// service. The delay doubles with each failure, up to Retry.
	firstRetry = time.Minute
)

// recover returns the step that applies the recovery policy to a service whose check has failed.
func (p *picker) recover(s *service.Service) *Step {
	o := s.Owner
	out := &Step{Do: Stop, Seq: o.Seq, Node: o.Node, Why: "a health check failed on " + lastFailure(s)}
	over := p.exceededRestarts(s, o.Node)
	switch {
	case s.Recovery == service.Disable, s.Recovery == service.RestartDisable && over:
		out.Disable = true
	case s.Recovery == service.Relocate, over:
		// The next node is chosen after the service has stopped. The failures exclude this node.
	default:
		out.To = cmp.Or(p.fallbackNode(s), o.Node)
	}
	return out
}

// exceededRestarts reports whether a service has exceeded its restart limit on a node.
func (p *picker) exceededRestarts(s *service.Service, node string) bool {
	n, most := 0, s.MaxRestarts
	for i := range s.Failures {
		f := &s.Failures[i]
		if f.Node == node && f.During == service.Started && (s.Window == 0 || p.recent(f, s.Window)) {
			n++
		}
	}
	return most > 0 && n > most
}

// recent reports whether a failure is less than limit old. A failure dated further than limit in
// the future does not count either, because it was recorded with a wrong clock.
func (p *picker) recent(f *service.Failure, limit time.Duration) bool {
	return p.c.Now.Sub(f.At).Abs() < limit
}

// failed reports whether a service has failed on a node in the node's current incarnation. The
// service does not fail back to such a node, because it would be interrupted repeatedly.
func (p *picker) failed(s *service.Service, node string) bool {
	return slices.ContainsFunc(s.Failures, func(f service.Failure) bool {
		return f.Node == node && f.Incarnation == p.nodes[node].Incarnation
	})
}

// recentlyLeft reports whether a service recently moved off a node because it failed there.
func (p *picker) recentlyLeft(s *service.Service, node string) bool {
	if s.Owner != nil && s.Owner.Node == node || len(s.Failures) == 0 {
		return false
	}
	f := &s.Failures[len(s.Failures)-1]
	return f.Node == node && f.During == service.Started && p.recent(f, Retry) &&
		(s.Recovery == service.Relocate || p.exceededRestarts(s, node))
}

// Retry is how long a failed start excludes a node before the node is tried again.
const Retry = 10 * time.Minute

// RecentFailures returns the failed checks of a service within the last Retry, oldest first.
func RecentFailures(s *service.Service, now time.Time) []service.Failure {
	return slices.DeleteFunc(slices.Clone(s.Failures), func(f service.Failure) bool {
		return f.During != service.Started || now.Sub(f.At).Abs() >= Retry
	})
}

// fallbackNode returns the node to which a failed service without a restart limit moves, or "" if
// the service restarts where it is.
func (p *picker) fallbackNode(s *service.Service) string {
	failures := map[string]int{}
	for _, f := range RecentFailures(s, p.c.Now) {
		failures[f.Node]++
	}
	if s.MaxRestarts > 0 || failures[s.Owner.Node] <= DefaultRestarts {
		return ""
	}
	nodes, _ := p.candidates(s)
	for _, n := range nodes {
		if failures[n] <= DefaultRestarts {
			return n
		}
	}
	return ""
}

// ban returns the failure that excludes a node for now, or nil.
func (p *picker) ban(s *service.Service, node string) *service.Failure {
	var last *service.Failure
	var delay time.Duration
	backoff := retry.Backoff{First: firstRetry, Max: Retry}
	for i := range s.Failures {
		if f := &s.Failures[i]; f.Node == node && (f.Hard || f.During != service.Started) && p.recent(f, time.Hour) {
			last, delay = f, backoff.Next()
		}
	}
	if !p.lastResort {
		delay = Retry
	} else if last != nil && takesAddress(last) {
		delay = firstRetry
	}
	if last == nil || !p.recent(last, delay) {
		return nil
	}
	return last
}

// takesAddress reports whether the failed resource takes an address. Such a resource fails on every node while a
// switch is down, and the service must return soon after the switch.
func takesAddress(f *service.Failure) bool {
	kind, _, _ := strings.Cut(f.Resource, ":")
	return kind == "ip" || kind == service.TypeNAS
}

// retryNode returns a node on which the start has failed and is due to be repeated, or "". The
// caller has found no other node for the service.
func (p *picker) retryNode(s *service.Service) string {
	if len(s.Failures) == 0 {
		return ""
	}
	p.lastResort = true
	defer func() { p.lastResort = false }()
	node, _ := p.pick(s)
	return node
}

// LostStandby returns, by service, why a running service could not fail over now. It covers
// only services with a standby node that is unready, or that has recently failed to start them.
func LostStandby(c Cluster) map[string]string {
	out, p := map[string]string{}, newPicker(c)
	for _, s := range p.all {
		if s.Owner == nil || s.With != "" {
			continue
		}
		unfit := slices.ContainsFunc(c.Nodes, func(n Node) bool {
			return n.Name != s.Owner.Node && (p.ban(s, n.Name) != nil || p.unready(s, n.Name) != "")
		})
		if node, why := p.pick(s); unfit && node == "" {
			out[s.Name] = why
		}
	}
	return out
}
