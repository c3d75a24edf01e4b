package problems

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

const (
	maxComment = 256 // bytes
	listHint   = "clusteradm problem list"
)

// quorumCodes are the problems that cannot be acknowledged.
var quorumCodes = []api.ProblemCode{api.ProblemClusterNoQuorum, api.ProblemClusterSplitBrain,
	api.ProblemClusterSuperseded, api.ProblemNodeRaftLogMissing}

func (ac *Acks) routes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteListProblems, ac.list)
	httpapi.Change(mux, api.RouteAcknowledgeProblem, ac.acknowledge)
	httpapi.Change(mux, api.RouteUnacknowledgeProblem, ac.unacknowledge)
}

func (ac *Acks) list(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.Problem], error) {
	acks := ac.load()
	sn, now := ac.fullSnapshot(ctx), ac.Clock.Wall()
	acks = ac.withoutEnded(acks, sn)
	s := applyAcks(sn, acks, now)
	items := append([]api.Problem{}, entries(&s)...)
	for _, a := range acks {
		if !a.expired(now) && !a.inEffect(sn, now) {
			a.Suspended = true
			items = append(items, api.Problem{Severity: a.Extent.Severity, Code: a.Code, Kind: a.Kind,
				Name: sn.currentName(a.Ref), Acknowledgment: &a.Acknowledgment,
				What: "the acknowledgment has no effect while the state is worse or unknown"})
		}
	}
	return httpapi.List("ProblemList", s, items), nil
}

// currentName returns the name of an object, which may have been renamed.
func (sn *Snapshot) currentName(r Ref) string {
	if v := sn.byUUID[r.ID]; v != nil {
		return v.Name
	}
	return r.Name
}

func checkAck(q *api.ProblemAck) error {
	switch {
	case slices.Contains(quorumCodes, q.Code):
		return api.Errorf(api.CodeRefused, "clusteradm status",
			"acknowledge %s: a loss of quorum or a split brain cannot be acknowledged", q.Code)
	case q.For < 0:
		return api.Errorf(api.CodeUsage, "", "acknowledge %s: invalid duration %v: must be positive", q.Code, q.For)
	case len(q.Comment) > maxComment:
		return api.Errorf(api.CodeUsage, "", "acknowledge %s: the comment has %d bytes, and the limit is %d",
			q.Code, len(q.Comment), maxComment)
	case printable.Line(q.Comment) != q.Comment:
		return api.Errorf(api.CodeUsage, "", "acknowledge %s: the comment must be one line of printable text", q.Code)
	}
	return nil
}

// selectRefs returns the candidates that q selects, or an error if there is none. The argument verb
// is the command, and state describes the candidates, for example "acknowledged".
func selectRefs(candidates []Ref, q api.ProblemSelector, verb, state string) ([]Ref, error) {
	if q.Code == "" || q.All && q.Name != "" {
		return nil, api.Errorf(api.CodeUsage, advice.Run("problem %s --help", verb),
			"problem %s: give a code, and either the name of one object or --all", verb)
	}
	var out []Ref
	var names []string
	for _, r := range candidates {
		if r.Code != q.Code {
			continue
		}
		names = append(names, r.Name)
		if q.All || r.Name == q.Name {
			out = append(out, r)
		}
	}
	switch {
	case len(out) > 0:
		return out, nil
	case len(names) == 0:
		return nil, api.Errorf(api.CodeNotFound, listHint, "problem %s: no %s problem has the code %q", verb, state, q.Code)
	case names[0] == "":
		return nil, api.Errorf(api.CodeUsage, advice.Run("problem %s %s", verb, q.Code),
			"problem %s: the problem %s has no object name", verb, q.Code)
	case len(names) > 5:
		names = append(names[:5], fmt.Sprintf("and %d more", len(names)-5))
	}
	if q.Name == "" {
		return nil, api.Errorf(api.CodeUsage, listHint, "problem %s: %s needs --all or the name of an object: %s",
			verb, q.Code, strings.Join(names, ", "))
	}
	return nil, api.Errorf(api.CodeNotFound, listHint, "problem %s: %q has no %s problem %s; these objects have it: %s",
		verb, q.Name, state, q.Code, strings.Join(names, ", "))
}

// newAcks returns the acknowledgments for the current problems that q selects.
func newAcks(sn *Snapshot, q api.ProblemSelector, by api.Acknowledgment) ([]ack, error) {
	var current []Ref
	for _, key := range sn.Keys() {
		current = append(current, sn.Ref(sn.Get(key)[0]))
	}
	refs, err := selectRefs(current, q, "ack", "current")
	var out []ack
	for _, r := range refs {
		out = append(out, ack{Ref: r, Acknowledgment: by, Occurrence: sn.occurrence(r), Extent: sn.extent(r)})
	}
	return out, err
}

func (ac *Acks) acknowledge(ctx context.Context, who api.Principal, q api.ProblemAck) (api.Done, error) {
	if err := checkAck(&q); err != nil {
		return api.Done{}, err
	}
	sn := ac.fullSnapshot(ctx)
	if sn.Status.Health == api.HealthNoQuorum {
		return api.Done{}, api.Errorf(api.CodeNoQuorum, "clusteradm status", "acknowledge %s: the cluster has no quorum", q.Code)
	}
	by := api.Acknowledgment{By: who.String(), Time: ac.Clock.Wall(), Comment: q.Comment}
	if q.For > 0 {
		by.Expires = by.Time.Add(q.For)
	}
	added, err := newAcks(sn, api.ProblemSelector{Code: q.Code, Name: q.Name, All: q.All}, by)
	if err != nil {
		return api.Done{}, err
	}
	var refs []Ref
	for _, a := range added {
		refs = append(refs, a.Ref)
	}
	err = ac.update(ctx, func(acks []ack) ([]ack, error) { return append(without(acks, refs), added...), nil })
	if err != nil {
		return api.Done{}, err
	}
	return ac.done("problem.acknowledged", "acknowledged "+describe(refs), refs), nil
}

func (ac *Acks) unacknowledge(ctx context.Context, _ api.Principal, q api.ProblemSelector) (api.Done, error) {
	sn := ac.fullSnapshot(ctx)
	var refs []Ref
	err := ac.update(ctx, func(acks []ack) (_ []ack, err error) {
		var known []Ref
		for _, a := range acks {
			a.Name = sn.currentName(a.Ref)
			known = append(known, a.Ref)
		}
		refs, err = selectRefs(known, q, "unack", "acknowledged")
		return without(acks, refs), err
	})
	if err != nil {
		return api.Done{}, err
	}
	return ac.done("problem.unacknowledged", "removed the acknowledgment of "+describe(refs), refs), nil
}

// without returns the acknowledgments that belong to none of refs.
func without(acks []ack, refs []Ref) []ack {
	drop := map[string]bool{}
	for _, r := range refs {
		drop[r.Key()] = true
	}
	return slices.DeleteFunc(acks, func(a ack) bool { return drop[a.Key()] })
}

// describe names problems that have the same code.
func describe(refs []Ref) string {
	switch r := refs[0]; {
	case len(refs) > 1:
		return fmt.Sprintf("%s for %d objects", r.Code, len(refs))
	case r.Name != "":
		return fmt.Sprintf("%s for %s %s", r.Code, r.Kind, r.Name)
	}
	return string(refs[0].Code)
}

func (ac *Acks) done(event, text string, refs []Ref) api.Done {
	ac.Event(event, text, map[string]any{"code": refs[0].Code, "objects": len(refs)})
	return api.Done{APIVersion: api.Version, Index: ac.Cluster().Index(), Message: text}
}
