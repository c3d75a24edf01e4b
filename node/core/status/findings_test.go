package status

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// viewWithFindings returns a view in which n1 and n3 both report the findings.
func viewWithFindings(findings ...Finding) View {
	l := lease.Seen{Left: time.Second}
	l.Reports.Add(FindingsFeature, findings)
	return View{Leases: map[string]lease.Seen{"n1": l, "n3": l}, Arbiter: &api.Arbiter{State: api.ArbiterReady}}
}

func TestFindingProblems(t *testing.T) {
	t.Parallel()
	of := func(kind FindingKind, part string) Finding {
		return Finding{Kind: kind, Node: "n2", Part: part, Why: "WHY"}
	}
	for name, c := range map[string]struct {
		findings []Finding
		want     wantProblem
	}{
		"worker":   {[]Finding{of(SlowProcess, "locks")}, degraded(api.ProblemNodeProcessUnreliable, "n2", "")},
		"restarts": {[]Finding{of(RestartingProcess, ControlProcess)}, degraded(api.ProblemNodeProcessUnreliable, "n2", "")},
		"data_dir": {[]Finding{of(FailingDataDir, "")}, degraded(api.ProblemNodeDataDirFailing, "n2", "")},
		"arbiter":  {[]Finding{of(UnreliableArbiter, "arb:7423")}, degraded(api.ProblemClusterArbiterUnreliable, "", "")},
	} {
		checkProblems(t, name, findingProblems(viewWithFindings(c.findings...)), c.want)
	}
	exited := viewWithFindings(of(ExitedProcess, ControlProcess))
	checkProblems(t, "exited", fencedNodeProblems(&exited, &api.Node{Name: "n2", State: api.NodeFenced, Reason: "REASON"}),
		degraded(api.ProblemNodeFenced, "n2", "clusteradm node replace n2"))
}

// Without a quorum, a node reports what its own probes have found.
func TestOwnProbesWithoutQuorum(t *testing.T) {
	t.Parallel()
	unreached := func(node, what, address string) lease.Unreached {
		return lease.Unreached{Port: lease.Port{Node: node, What: what, Address: address}, Why: "WHY"}
	}
	p := View{Node: "n1", Stale: true, Findings: []Finding{{Kind: FailingDataDir, Node: "n1", Why: "WHY"}},
		Unreached: []lease.Unreached{unreached("n2", "raft", "10.0.0.2:7421"),
			unreached("n3", "raft", "10.0.0.3:7421"), unreached("n3", "api", "10.0.0.3:7420")}}
	checkProblems(t, "disk", findingProblems(p), degraded(api.ProblemNodeDataDirFailing, "n1", ""))
	checkProblems(t, "port", portProblems(p, nil), degraded(api.ProblemNodePortUnreachable, "n2", ""))
}
