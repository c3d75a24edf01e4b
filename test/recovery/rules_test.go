package recovery

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// rules has a scenario for each safety rule. A scenario returns an error if it sees the disaster that
// the rule prevents, and fails the test if it cannot get that far.
var rules = map[mutation.Rule]struct {
	setup    setup
	scenario func(*world) error
}{
	mutation.HistoriesAnswerAll:     {setup{nodes: 3}, removedMajorityReturns},
	mutation.HistoriesCrossKeys:     {setup{nodes: 3}, majorityWithOldKeysReturns},
	mutation.RefusalIsAnswer:        {setup{nodes: 3}, forceNextToARefusal},
	mutation.RollbackRaisesCounters: {setup{nodes: 1}, restoreTwice},
	mutation.RollbackRevokes:        {setup{nodes: 1}, restoreAfterAPreempt},
	mutation.PowerBeforeTargets:     {setup{nodes: 3}, pausedOwner},
	mutation.MethodsBelongToMachine: {setup{nodes: 3}, replacedMachine},
	mutation.CloneGetsNoLease:       {setup{nodes: 3}, cloneWithMemory},
	mutation.ReplicaBeginsLineage:   {setup{nodes: 3}, divergedReplicas},
	mutation.RotationKeepsReplicas:  {setup{nodes: 3}, rotateWithoutTheOnlyReplica},
}

// TestRules runs each scenario with all rules, and again with its rule switched off. Below the soak
// tier, only one rule is switched off.
func TestRules(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for rule, c := range rules {
		t.Run(string(rule), func(t *testing.T) {
			t.Parallel()
			if err := c.scenario(newCluster(t, c.setup)); err != nil {
				t.Error(err)
			}
		})
		t.Run("without "+string(rule), func(t *testing.T) {
			if rule != mutation.HistoriesAnswerAll {
				testproc.Tier(t, testproc.Soak)
			}
			t.Parallel()
			s := c.setup
			s.off = string(rule)
			err := c.scenario(newCluster(t, s))
			if err == nil {
				t.Fatal("the scenario does not miss the rule")
			}
			t.Log(err)
		})
	}
}

// either waits until good or bad holds, and returns what bad returns if that comes first.
func (w *world) either(what string, good func() bool, bad func() error) (disaster error) {
	w.t.Helper()
	w.eventually(what, func() error {
		if disaster = bad(); disaster != nil || good() {
			return nil
		}
		return errors.New("not yet")
	})
	return disaster
}

// suggests reports whether status on a node has a problem whose command begins with command.
func suggests(n *cluster.Node, command string) bool {
	s, _ := n.Status()
	return slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
		return strings.HasPrefix(p.Command, "clusteradm "+command)
	})
}

// forceAndRemove loses n1 and n2, forces the quorum on n3, and removes both.
func (w *world) forceAndRemove() (n3 *cluster.Node) {
	w.t.Helper()
	n3 = w.Nodes[2]
	w.powerOff(w.Nodes[:2]...)
	w.confirmed(n3, "cluster force-quorum")
	w.remove(n3, "n1")
	w.remove(n3, "n2")
	return n3
}

// returnAndSuggest starts n1 and n2, and expects both to stay without a quorum and suggest command.
func (w *world) returnAndSuggest(command string) error {
	w.t.Helper()
	n1, n2 := w.Nodes[0], w.Nodes[1]
	w.powerOn(n1, n2)
	return w.either("n1 and n2 give up", func() bool { return suggests(n1, command) && suggests(n2, command) }, w.twoSides)
}

func removedMajorityReturns(w *world) error {
	w.forceAndRemove()
	return w.returnAndSuggest("init NAME")
}

func majorityWithOldKeysReturns(w *world) error {
	w.must(w.forceAndRemove(), "cluster rotate-keys --yes")
	return w.returnAndSuggest("leave --force")
}

// forceNextToARefusal leaves a node out of a key rotation. The node ignores the succession of authorities,
// so it cannot verify the others, as after a rotation by release 0.2.0.
func forceNextToARefusal(w *world) error {
	n1, n3 := w.Nodes[0], w.Nodes[2]
	w.powerOff(n3)
	w.must(n1, "cluster rotate-keys --yes --without n3")
	n3.Env[0] += "," + string(mutation.HistoriesCrossKeys)
	n3.Start()
	_, err := api.Get[api.ForcePlan](w.t.Context(), n3.API(), api.PathForce)
	if err == nil {
		return errors.New("n3 would force a quorum next to the majority")
	}
	if e := api.AsError(err); e.Code != api.CodeRefused || !strings.Contains(e.Next, "power it off") {
		w.t.Fatalf("unexpected refusal: %v", err)
	}
	return nil
}

// restoreAlone loses the Raft log of n1 and restores it, with more options.
func (w *world) restoreAlone(options string) string {
	w.t.Helper()
	n := w.Nodes[0]
	w.powerOff(n)
	w.lose(n, "raft")
	n.Start()
	// The node must not wait for peers that have never existed.
	if s, err := n.Status(); err != nil || len(s.Problems) != 1 || s.Problems[0].Command != "clusteradm cluster recover FILE" {
		w.t.Errorf("status does not suggest the restore: %v, %+v", err, s.Problems)
	}
	if l, err := api.Get[api.List[api.LostVolume]](w.t.Context(), n.API(), api.PathLost); err != nil || !l.Stale {
		w.t.Errorf("lost volumes are listed as if there were a quorum: %v, %+v", err, l)
	}
	return w.confirmed(n, w.restoreCommand()+" "+options)
}

// restoreTwice restores one file twice. The fencing token of a lock must rise each time.
func restoreTwice(w *world) error {
	n := w.Nodes[0]
	w.save()
	for range 2 {
		if err := errors.Join(w.takeLock(n), w.takeLock(n), w.takeLock(n)); err != nil {
			return err
		}
		w.restoreAlone("")
	}
	return w.takeLock(n)
}

// addPowerSwitch gives a node a fence method whose agent records its action in the returned file.
func (w *world) addPowerSwitch(node string) (record string) {
	w.t.Helper()
	record = filepath.Join(w.dir, "switched")
	w.write("fence_switch", `#!/bin/sh
while read -r line; do case $line in action=*) action=${line#action=} ;; esac; done
case $action in
metadata) echo '<?xml version="1.0" ?><resource-agent name="fence_switch" shortdesc="a power switch"><parameters>
<parameter name="action"><content type="string"/></parameter><parameter name="plug"><content type="string"/></parameter>
</parameters><actions><action name="off"/><action name="on"/><action name="reboot"/><action name="metadata"/></actions></resource-agent>' ;;
*) echo "$action" >>`+record+` ;;
esac
`, 0o755)
	w.must(w.Nodes[0], "fence device add pdu fence_switch")
	w.must(w.Nodes[0], "fence method set %s power=pdu --off", node)
	return record
}

// addLUN creates volume v with its only replica on a node.
func (w *world) addLUN(node string) {
	w.t.Helper()
	w.iqn = w.Nodes[0].OpenTarget(w.t.Context(), "disks")
	w.must(w.Nodes[0], "lun create v --target disks --size 4M --lun 1 --replicas 1 --node %s", node)
	w.rewrite("v")
}

// serviceOn reports whether n1 shows the service as started on a node.
func (w *world) serviceOn(node string) bool {
	s, err := api.Get[api.Service](w.t.Context(), w.Nodes[0].API(), api.PathServices+"/app")
	return err == nil && s.State == api.ServiceStarted && s.Node == node
}

// pausedOwner pauses the node of a service in a cluster whose LUN another node serves.
func pausedOwner(w *world) error {
	w.addLUN("n1")
	record := w.addPowerSwitch("n3")
	w.addService("--nodes n3,n2")
	w.must(w.Nodes[0], "service move app n3")
	if err := w.either("the service runs on n3", func() bool { return w.serviceOn("n3") }, w.ranTwice); err != nil {
		w.t.Fatal(err)
	}
	w.Nodes[2].Signal(syscall.SIGSTOP)
	w.eventually("the service moves", func() error {
		if !w.serviceOn("n2") && !w.serviceOn("n1") {
			return errors.New("it has not started elsewhere")
		}
		return nil
	})
	if b, _ := os.ReadFile(record); string(b) != "off\n" {
		return fmt.Errorf("the service has moved, and the power switch of n3 has done %q", b)
	}
	return nil
}

func replacedMachine(w *world) error {
	w.addPowerSwitch("n3")
	n := w.replaceNode(w.Nodes[2])
	if methods := w.must(n, "fence method list"); strings.Contains(methods, "pdu") {
		return fmt.Errorf("the new n3 has the power switch of the old one:\n%s", methods)
	}
	return nil
}

// cloneWithMemory starts a clone of n3, and then loses the original. The clone has a clean kernel,
// which must not close the fence of the original.
func cloneWithMemory(w *world) error {
	n1, n3 := w.Nodes[0], w.Nodes[2]
	clone := n3.CloneWithMemory()
	clone.Env = n3.Env
	clone.Start()
	leased := func() error {
		if _, err := api.Get[map[string]string](w.t.Context(), clone.API(), "/readyz"); err == nil {
			return errors.New("the clone has a lease")
		}
		if s, _ := n1.Status(); slices.ContainsFunc(s.Nodes, func(n api.Node) bool { return n.Raft == clone.IP+":7421" }) {
			return errors.New("the cluster has recorded the address of the clone")
		}
		return nil
	}
	reports := func(n *cluster.Node, code api.ProblemCode) bool {
		s, _ := n.Status()
		return slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Code == code && p.Name == "n3" })
	}
	if err := w.either("both report the clone", func() bool {
		return reports(n1, api.ProblemNodeCloned) && reports(clone, api.ProblemNodeRefused)
	}, leased); err != nil {
		return err
	}

	n3.Kill()
	return w.either("the fence of n3 waits for an operator", func() bool { return suggests(n1, "fence_manual n3") }, leased)
}

func rotateWithoutTheOnlyReplica(w *world) error {
	n1 := w.Nodes[0]
	w.addLUN("n3")
	w.powerOff(w.Nodes[2])
	var err error
	w.eventually("n3 counts as away", func() error {
		if _, err = w.run(n1, "cluster rotate-keys --yes --without n3"); err == nil ||
			strings.Contains(err.Error(), "replica of v") {
			return nil
		}
		return err
	})
	if err == nil {
		return errors.New("the only replica of v is stranded on n3")
	}
	w.must(n1, "cluster rotate-keys --yes --without n3 --give-up v")
	return nil
}
