package problems

import (
	"slices"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// ack is a stored acknowledgment.
type ack struct {
	Ref
	api.Acknowledgment
	// Occurrence is the result of Snapshot.occurrence when the problem was acknowledged.
	Occurrence string `json:"occurrence,omitempty"`
	Extent     extent `json:"extent"`
}

// extent measures how bad a problem is. An acknowledgment has no effect while the problem is worse
// in any measure than it was when the operator saw it.
type extent struct {
	Severity api.Health `json:"severity"`
	Count    int        `json:"count"` // entries with the same code and object
	// The following fields are set only for a volume.
	InSync  int    `json:"in_sync,omitempty"` // replicas
	Damaged int    `json:"damaged,omitempty"` // blocks
	Differ  uint64 `json:"differ,omitempty"`  // bytes
}

func (e extent) worseThan(o extent) bool {
	return status.Worse(e.Severity, o.Severity) || e.Count > o.Count || e.InSync < o.InSync ||
		e.Damaged > o.Damaged || e.Differ > o.Differ
}

func (sn *Snapshot) extent(r Ref) (e extent) {
	found := sn.Get(r.Key())
	e.Severity, e.Count = status.HealthOf(found), len(found)
	if v := sn.byUUID[r.ID]; v != nil && r.Kind == "volume" {
		e.InSync = len(v.ISR)
		if v.Checksums != nil {
			e.Damaged = v.Checksums.Damaged
		}
		if v.Compared != nil {
			e.Differ = v.Compared.Differ
		}
	}
	return e
}

// outageCodes are the problems of a node that its next admission ends.
var outageCodes = []api.ProblemCode{api.ProblemNodeSuspect, api.ProblemNodeLost, api.ProblemNodeFenced,
	api.ProblemNodeStopped, api.ProblemNodeKeptOut, api.ProblemNodeFlapping, api.ProblemNodeHoldsResources}

// occurrence returns a text that changes if a current problem has ended and started again, or has
// another object, even if no status was computed in between.
func (sn *Snapshot) occurrence(r Ref) string {
	switch {
	case slices.Contains(outageCodes, r.Code):
		return strconv.FormatUint(sn.nodes[r.Name].Incarnation, 10)
	case r.Kind == "service": // a service has no ID, but the version of its configuration is never reused
		return strconv.FormatUint(sn.services[r.Name], 10)
	case r.Kind != "cluster" && r.Name == "": // only the text of a summary names its objects
		return sn.Get(r.Key())[0].What
	}
	return ""
}

// over reports whether an acknowledgment has ended permanently.
func (a *ack) over(sn *Snapshot, now time.Time) bool {
	return a.expired(now) || sn.Cleared(a.Ref, a.Extent.Severity) ||
		sn.Settled && sn.Get(a.Key()) != nil && sn.occurrence(a.Ref) != a.Occurrence
}

func (a *ack) expired(now time.Time) bool { return !a.Expires.IsZero() && !now.Before(a.Expires) }

// inEffect reports whether an acknowledgment applies to a problem in the snapshot.
func (a *ack) inEffect(sn *Snapshot, now time.Time) bool {
	return !a.expired(now) && sn.Get(a.Key()) != nil && sn.occurrence(a.Ref) == a.Occurrence &&
		!sn.extent(a.Ref).worseThan(a.Extent)
}

// applyAcks returns the status of the snapshot with the acknowledged entries moved to Acknowledged,
// and with the health of the remaining problems.
func applyAcks(sn *Snapshot, acks []ack, now time.Time) api.Status {
	byKey := map[string]*api.Acknowledgment{}
	for i := range acks {
		if a := &acks[i]; a.inEffect(sn, now) {
			byKey[a.Key()] = &a.Acknowledgment
		}
	}
	s := sn.Status
	remaining := func(list []api.Problem) []api.Problem {
		out := []api.Problem{}
		for _, p := range list {
			if p.Acknowledgment = byKey[sn.Ref(p).Key()]; p.Acknowledgment != nil {
				s.Acknowledged = append(s.Acknowledged, p)
			} else {
				out = append(out, p)
			}
		}
		return out
	}
	s.Problems = remaining(s.Problems)
	s.Advice = remaining(s.Advice)
	s.Health = status.HealthOf(s.Problems)
	return s
}
