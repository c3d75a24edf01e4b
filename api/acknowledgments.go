package api

import (
	"slices"
	"time"
)

// Paths of the cluster's problems.
const (
	PathProblems      = "/v1/problems"
	PathProblemsAck   = PathProblems + "/ack"
	PathProblemsUnack = PathProblems + "/unack"
)

// These are the routes for problems and their acknowledgments.
var (
	RouteListProblems = declare[None, List[Problem]]("GET", PathProblems, ForReaders, watched,
		"lists the problems and the advice of status, including the acknowledged entries")
	RouteAcknowledgeProblem = declare[ProblemAck, Done]("POST", PathProblemsAck, ForOperators, routine,
		"the problem must exist now")
	RouteUnacknowledgeProblem = declare[ProblemSelector, Done]("POST", PathProblemsUnack, ForOperators, routine, "")
)

// Acknowledgment records that an operator knows of a problem and accepts it.
type Acknowledgment struct {
	By      string    `json:"by" yaml:"by"`
	Time    time.Time `json:"time" yaml:"time"`
	Expires time.Time `json:"expires,omitzero" yaml:"expires,omitempty"`
	Comment string    `json:"comment,omitempty" yaml:"comment,omitempty"`
	// Suspended reports that the acknowledgment has no effect now, because the state of its object
	// is worse than the acknowledged state or is unknown. Only PathProblems lists such entries.
	Suspended bool `json:"suspended,omitempty" yaml:"suspended,omitempty"`
}

// ProblemSelector selects problems by their code and object.
type ProblemSelector struct {
	Code ProblemCode `json:"code" audit:"show"`
	// Name is the name of the object. It is empty for a problem of the whole cluster.
	Name string `json:"name,omitempty" audit:"show"`
	// All selects every object that has the problem now, instead of one name.
	All bool `json:"all,omitempty"`
}

// ProblemAck acknowledges a problem, or replaces its acknowledgment.
type ProblemAck struct {
	Code    ProblemCode `json:"code" audit:"show"`
	Name    string      `json:"name,omitempty" audit:"show"` // as in ProblemSelector
	All     bool        `json:"all,omitempty"`               // as in ProblemSelector
	Comment string      `json:"comment,omitempty" audit:"show"`
	// For is the time after which the acknowledgment expires. With 0, it lasts until the problem
	// clears.
	For time.Duration `json:"for_ns,omitempty"`
}

// AllProblems returns the problems including the acknowledged ones, but without advice. A check
// that decides whether an operation is safe must use AllProblems instead of Problems or Health.
func (s *Status) AllProblems() []Problem {
	out := slices.Clone(s.Problems)
	for _, p := range s.Acknowledged {
		if p.Severity != HealthOK {
			out = append(out, p)
		}
	}
	return out
}
