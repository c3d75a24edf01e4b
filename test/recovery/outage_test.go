package recovery

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// A survivor whose clusterd keeps running through a forced quorum on another node serves its volume
// again.
func TestSurvivorServesAfterAForcedQuorum(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 5})
	w.addLUN("n4")
	w.must(w.Nodes[0], "lun create solo --target disks --size 4M --lun 2 --replicas 1 --node n5")
	w.rewrite("solo")
	w.must(w.Nodes[0], "volume create shared --size 1M --replicas 2 --node n1,n5")
	w.must(w.Nodes[0], "volume create stranded --size 1M --replicas 1 --node n1")
	w.must(w.Nodes[0], "token create") // a later entry commits that one
	w.awaitApplied(w.Nodes[3:]...)
	w.powerOff(w.Nodes[:3]...)
	n, _ := w.forceable()
	out := w.confirmed(n, "cluster force-quorum")
	if !strings.Contains(out, "(shared) may lose acknowledged writes") {
		t.Errorf("the command does not name the volume that has a replica on a lost node:\n%s", out)
	}
	if !strings.Contains(out, "one of those nodes returns: stranded\n") {
		t.Errorf("the command does not name the volume that has its only replica on a lost node:\n%s", out)
	}
	w.rewrite("v")
	w.rewrite("solo")
}

// forceable returns a running node on which a quorum can be forced, and its plan. Such a node has the
// longest log.
func (w *world) forceable() (found *cluster.Node, plan api.ForcePlan) {
	w.t.Helper()
	w.eventually("a node accepts a forced quorum", func() (err error) {
		for _, found = range running(w.Nodes) {
			if plan, err = api.Get[api.ForcePlan](w.t.Context(), found.API(), api.PathForce); err == nil {
				break
			}
		}
		return err
	})
	return found, plan
}

// In a two-node cluster, the node that wins arbitration powers off the other as soon as it has a
// lease. If it assigned itself the fence attempt any earlier, it would abandon the attempt, and the
// service would have to wait for that attempt's deadline.
func TestWinnerOfAPairPowersTheLoserOff(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 2})
	n1, n2 := w.Nodes[0], w.Nodes[1]
	record := w.addPowerSwitch("n2")
	w.addService("--nodes n2,n1")
	w.must(n1, "service move app n2")
	w.awaitService("n2")
	w.powerOff(n2)
	w.awaitService("n1")
	if b, _ := os.ReadFile(record); string(b) != "off\n" {
		t.Errorf("the power switch of n2 has done %q", b)
	}
	if strings.Contains(n1.Logs(), "waiting for its deadline") {
		t.Error("n1 has abandoned a fence attempt")
	}
}

// awaitService waits until the service is started on a node.
func (w *world) awaitService(node string) {
	w.t.Helper()
	w.eventually("the service runs on "+node, func() error {
		if !w.serviceOn(node) {
			return errors.New("it is not started there")
		}
		return nil
	})
}
