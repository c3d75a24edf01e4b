package overview

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Limits of a summary.
const (
	maxSummary  = 9900 // bytes of indented JSON
	maxProblems = 50
	maxText     = 400 // bytes of each text of a problem
)

// summarize returns the summary of the status s. The view p supplies what a status does not contain.
func summarize(s *api.Status, p status.View, features []feature.Feature) (api.Summary, error) {
	out := api.Summary{APIVersion: api.Version, Health: s.Health, Stale: s.Stale || p.Stale, Index: s.Index,
		Cluster: s.Cluster, UUID: s.UUID, Node: s.Node, Version: s.Version, Quorum: s.Quorum, Format: s.Format,
		AdviceCount: len(s.Advice), AcknowledgedCount: len(s.Acknowledged), Targets: len(s.Targets), Fences: len(s.Fences)}
	if out.Stale { // leadership may have been lost after s was computed
		out.Health = api.HealthNoQuorum
	}
	for i := range s.Problems {
		out.ProblemCount.Add(string(s.Problems[i].Severity))
	}
	for i := range s.LUNs {
		out.LUNs.Add(string(s.LUNs[i].State))
	}
	for i := range s.Volumes {
		v := &s.Volumes[i]
		out.Volumes.Add(string(v.Health))
		if v.Clone == nil || v.Clone.State != api.CloneView {
			out.Provisioned += v.Size
		}
		switch {
		case len(v.ISR) != 1 || v.LV != "": // any node that reaches its disks can serve a logical volume
		case len(v.Replicas) > 1:
			out.LastReplica++
		default:
			out.Unreplicated++
		}
	}
	for i := range s.Nodes {
		out.Nodes.Add(string(s.Nodes[i].State))
	}
	for _, t := range tasksOf(p, s.Volumes, features) {
		out.Tasks.Add(string(t.State))
	}
	if !out.Stale {
		out.Sessions, out.Initiators = countSessions(p)
	}
	for _, f := range features {
		if f.Summarize != nil {
			f.Summarize(p, &out)
		}
	}
	err := addProblems(&out, s.Problems)
	return out, err
}

// countSessions counts the sessions on the nodes that hold a lease.
func countSessions(p status.View) (sessions, initiators *int) {
	n, names := 0, map[string]bool{}
	for _, l := range p.Leases {
		if l.Left <= 0 {
			continue
		}
		for i := range l.Sessions {
			if s := &l.Sessions[i]; s.Target != "" {
				n, names[s.Initiator] = n+1, true
			}
		}
	}
	return &n, new(len(names))
}

// addProblems adds as many problems to the summary as fit, in their order. It takes the first
// problem of each code before the second of any code, so that hundreds of degraded volumes hide no
// other problem.
func addProblems(out *api.Summary, problems []api.Problem) error {
	type candidate struct{ index, round int }
	var candidates []candidate
	rounds := map[api.ProblemCode]int{}
	for i := range problems {
		code := problems[i].Code
		if rounds[code]++; rounds[code] <= maxProblems {
			candidates = append(candidates, candidate{i, rounds[code]})
		}
	}
	slices.SortStableFunc(candidates, func(a, b candidate) int {
		return cmp.Or(a.round-b.round, problems[b.index].Severity.Rank()-problems[a.index].Severity.Rank())
	})

	out.Problems = []api.Problem{}
	document, err := json.MarshalIndent(out, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the summary: %w", err)
	}
	const indent = "    "
	size := len(document)
	var chosen []int
	for _, c := range candidates[:min(len(candidates), maxProblems)] {
		b, err := json.MarshalIndent(shortened(problems[c.index]), indent, "  ")
		if err != nil {
			return fmt.Errorf("encode the summary: %w", err)
		}
		if size += len(",\n"+indent) + len(b); size > maxSummary {
			break
		}
		chosen = append(chosen, c.index)
	}
	slices.Sort(chosen)
	for _, i := range chosen {
		out.Problems = append(out.Problems, shortened(problems[i]))
	}
	return nil
}

// shortened returns p with the middle of each long text left out. A part of a command could do
// harm, so a long command is left out completely.
func shortened(p api.Problem) api.Problem {
	for _, text := range []*string{&p.What, &p.Cause, &p.Action} {
		if len(*text) > maxText {
			*text = strings.ToValidUTF8((*text)[:maxText*3/4]+" … "+(*text)[len(*text)-maxText/4:], "")
		}
	}
	if len(p.Command) > maxText {
		p.Command, p.CommandAction = "", ""
	}
	return p
}
