package plan

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// indexConstraints records the constraints of a service under both services that each one binds.
func (p *picker) indexConstraints(s *service.Service) {
	for _, other := range s.Apart {
		p.apart[s.Name], p.apart[other] = append(p.apart[s.Name], other), append(p.apart[other], s.Name)
	}
	if s.With != "" {
		p.followers[s.With] = append(p.followers[s.With], s)
	}
}

// waitsForOther returns a Wait for the first required service that is not running. A frozen service
// counts as running while it has a node, because an operator is working on it.
func (p *picker) waitsForOther(s *service.Service) Wait {
	for _, name := range s.Requires() {
		other := p.c.Services.Services[name]
		if other == nil || other.Owner == nil || other.Owner.Stop != "" || !p.ownerIsUp(other.Owner) ||
			other.Owner.Phase != service.Started && (!other.Frozen || other.Owner.Phase != service.Failed) {
			return Wait{name + " must be running first", ForOther, advice.Run("service show %s", name)}
		}
	}
	return Wait{}
}

// requiredIsStopping reports whether a required service waits for this service to stop.
func (p *picker) requiredIsStopping(s *service.Service) bool {
	return slices.ContainsFunc(s.Requires(), func(name string) bool {
		other := p.c.Services.Services[name]
		return other != nil && other.Owner != nil && other.Owner.Stop != ""
	})
}

// violation returns the colocation constraint that forbids the service on the node, or "".
func (p *picker) violation(s *service.Service, node string) string {
	if s.With != "" && p.at[s.With] != node {
		return fmt.Sprintf("%s does not run service %s, which must be on the same node", node, s.With)
	}
	for _, name := range p.apart[s.Name] {
		other := p.c.Services.Services[name]
		if p.at[name] == node || other != nil && other.Owner != nil && other.Owner.Node == node {
			return fmt.Sprintf("%s runs service %s, which must be on a different node", node, name)
		}
	}
	return ""
}

// misplaced returns why a running service must leave its node, or "". Only an edit can cause
// that. If two services conflict, the first that can move does so, and the other one stays.
func (p *picker) misplaced(s *service.Service) string {
	node := s.Owner.Node
	stays := func(name string) bool {
		other := p.c.Services.Services[name]
		return name != s.Name && p.at[name] == node && (other.Owner == nil || other.Owner.Stop == "")
	}
	switch {
	case !s.Domain.Allows(node):
		return node + " is no longer one of the service's allowed nodes"
	case s.With != "" && p.c.Services.Services[s.With].Owner.Node != node:
		return "it must run on the same node as " + s.With
	case s.Exclusive && slices.ContainsFunc(p.all, func(other *service.Service) bool { return stays(other.Name) }):
		return node + " runs other services, and this service is exclusive"
	}
	if i := slices.IndexFunc(p.apart[s.Name], stays); i >= 0 {
		return "it must not run on the same node as " + p.apart[s.Name][i]
	}
	return ""
}

// strandedFollowers counts the enabled services that must run with s and could not run on the node.
func (p *picker) strandedFollowers(s *service.Service, node string) (n int) {
	for _, f := range p.followers[s.Name] {
		if f.Disabled {
			continue
		}
		conflicts := slices.ContainsFunc(p.apart[f.Name], func(name string) bool { return p.at[name] == node })
		if conflicts || !f.Domain.Allows(node) || p.ban(f, node) != nil || p.unready(f, node) != "" {
			n++
		}
		n += p.strandedFollowers(f, node)
	}
	return n
}
