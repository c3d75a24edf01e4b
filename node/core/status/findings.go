package status

import (
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// FindingsFeature is the name under which nodes send their findings.
const FindingsFeature = "findings"

// FindingKind is the type of a Finding.
type FindingKind string

// The kinds of findings. The comments describe Finding.Part.
const (
	SlowProcess        FindingKind = "slow-process"        // ControlProcess or the kind of a worker
	RestartingProcess  FindingKind = "restarting-process"  // ControlProcess
	ExitedProcess      FindingKind = "exited-process"      // ControlProcess
	FailingDataDir     FindingKind = "failing-data-dir"    // empty
	UnreliableArbiter  FindingKind = "unreliable-arbiter"  // the arbiter's address
	UnreachableArbiter FindingKind = "unreachable-arbiter" // the address that Node cannot reach
)

// ControlProcess is the value of Finding.Part for the control process.
const ControlProcess = "control"

// Finding is a node's report that a part works badly (node/feature/diagnosis).
type Finding struct {
	Kind FindingKind `json:"kind"`
	Node string      `json:"node,omitempty"` // the node that has the part
	Part string      `json:"part,omitempty"`
	Why  string      `json:"why,omitempty"`

	from string // the node that reports it
}

// Impairs reports whether the finding makes the node a bad leader.
func (f Finding) Impairs(node string) bool {
	return f.Node == node && (f.Kind == FailingDataDir || f.Kind == SlowProcess && f.Part == ControlProcess)
}

// findings returns the findings of the responding node and of the nodes that hold a lease, once for each part.
func (p *View) findings() (out []Finding) {
	add := func(from string, reported []Finding) {
		for _, f := range reported {
			same := func(x Finding) bool { return x.Kind == f.Kind && x.Node == f.Node && x.Part == f.Part }
			f.from = from
			if !slices.ContainsFunc(out, same) {
				out = append(out, f)
			}
		}
	}
	for _, from := range slices.Sorted(maps.Keys(p.Leases)) {
		if p.Leases[from].Left > 0 {
			reported, _ := lease.FeatureReport[[]Finding](p.Leases[from], FindingsFeature)
			add(from, reported)
		}
	}
	add(p.Node, p.Findings)
	return out
}

// arbiter returns the state of the arbiter. It is ready only if both voters reach it.
func (p *View) arbiter() *api.Arbiter {
	if !p.Arbiter.IsReady() {
		return p.Arbiter
	}
	for _, f := range p.findings() {
		if f.Kind == UnreachableArbiter && f.Part == p.Arbiter.Address {
			return &api.Arbiter{Address: f.Part, State: api.ArbiterSilent, Text: f.Node + " cannot reach it: " + f.Why}
		}
	}
	return p.Arbiter
}

// exitedNote returns the addition to the cause for a missing node whose machine still responds, or "".
func (p *View) exitedNote(node, cause string) string {
	exited := func(f Finding) bool { return f.Kind == ExitedProcess && f.Node == node }
	if strings.Contains(cause, "clusterd") || !slices.ContainsFunc(p.findings(), exited) {
		return ""
	}
	return "; the machine is up, but clusterd is not running"
}

// findingProblems reports the parts that work badly.
func findingProblems(p View) (out problems) {
	for _, f := range p.findings() {
		x := api.Problem{Severity: api.HealthDegraded, Cause: f.Why}
		process := "the " + f.Part + " worker on " + f.Node
		if f.Part == ControlProcess {
			process = "the control process of clusterd on " + f.Node
		}
		switch f.Kind {
		case SlowProcess:
			x.What, x.Action = process+" is slow or hangs", "check the CPU load, the free memory and the kernel log on "+f.Node
			out.add(api.ProblemNodeProcessUnreliable, f.Node, x)
		case RestartingProcess:
			x.What, x.Action = process+" keeps restarting", "check the clusterd log on "+f.Node
			out.add(api.ProblemNodeProcessUnreliable, f.Node, x)
		case FailingDataDir:
			x.What = "the disk that holds data_dir on " + f.Node + " is slow or failing"
			x.Action = "check that disk and the kernel log on " + f.Node + ", because elections and failovers wait for it"
			out.add(api.ProblemNodeDataDirFailing, f.Node, x)
		case UnreliableArbiter:
			if p.arbiter().IsReady() { // voteProblems reports the other states
				x.What = "the arbiter " + f.Part + " is unreliable; a tiebreak may be slow or fail"
				x.Action = "check the arbiter's machine, and the network between it and " + f.from
				out.add(api.ProblemClusterArbiterUnreliable, wholeCluster, x)
			}
		}
	}
	return out
}
