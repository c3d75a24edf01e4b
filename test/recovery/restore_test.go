package recovery

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestRestoreAfterAllRaftLogsAreLost makes all three machines lose the Raft log, and two of them everything except
// their volume files. The saved cluster is restored on the machine whose replica has fallen behind
// since the save. That replica must not serve, and the host must find all of its data under the
// same WWID.
func TestRestoreAfterAllRaftLogsAreLost(t *testing.T) {
	t.Parallel()
	const phrase = "correct horse"
	w, ctx := newCluster(t, setup{nodes: 3}), t.Context()
	n1, n2, n3 := w.Nodes[0], w.Nodes[1], w.Nodes[2]
	w.replicatedVolume("", "n2", "n1", "n3")
	wwid := w.wwidOfLUN(n1)
	saved, err := api.Post[api.Saved](ctx, n3.API(), api.PathSave, api.Save{Passphrase: phrase})
	if err != nil {
		t.Fatal(err)
	}
	n1.Kill()
	n2.WaitInSync("v", 2)
	w.writeExtent(0, "new")

	// A restore is refused as long as any node still has the Raft log.
	w.loseAllBut(n1, "volumes")
	n1.Start()
	n3.Kill()
	w.Wait("n2 has no quorum", patience, func() (bool, string) {
		s, err := n2.Status()
		return err == nil && !s.Quorum.Quorate, fmt.Sprint(err)
	})
	q := api.Restore{File: saved.File, Passphrase: phrase, Operator: "tester"}
	if _, err := api.Post[api.RestorePlan](ctx, n1.API(), api.PathRestorePlan, q); err == nil ||
		api.AsError(err).Code != api.CodeExists || !strings.Contains(api.AsError(err).Next, "clusteradm status, on n2") {
		t.Errorf("restore while the cluster is running: %v", err)
	}

	n2.Kill()
	w.loseAllBut(n2, "volumes", "node.json", "pki", "standing.json", "leased", "control.incarnation")
	w.loseAllBut(n3, "volumes")
	plan, err := api.Post[api.RestorePlan](ctx, n1.API(), api.PathRestorePlan, q)
	if err != nil || !slices.Equal(plan.Lost, []string{"n2", "n3"}) {
		t.Fatalf("%v %+v", err, plan)
	}
	q.Lost = plan.Lost
	if _, err := api.Post[api.Done](ctx, n1.API(), api.PathRestore, q); err == nil || api.AsError(err).Code != api.CodeRefused {
		t.Fatalf("restore without confirming that the other nodes are off: %v", err)
	}
	q.Confirm = plan.Names()
	if _, err := api.Post[api.Done](ctx, n1.API(), api.PathRestore, q); err != nil {
		t.Fatal(err)
	}
	w.Wait("status names the replicas that are missing", patience, func() (bool, string) {
		s, err := n1.Status()
		return err == nil && slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Command == "clusteradm volume recover v --from n1" && p.Action != ""
		}), fmt.Sprint(err, cluster.JSON(s.Problems))
	})

	n2.Start() // n2 still has its identity and rejoins automatically
	n3.Start()
	if _, err := api.Post[api.Done](ctx, n3.API(), api.PathRestore,
		api.Restore{File: saved.File, Passphrase: phrase}); err != nil {
		t.Fatal(err)
	}
	n1.WaitInSync("v", 3)
	w.expectSector("v", "new")
	if now := w.wwidOfLUN(n1); now != wwid || wwid == "" {
		t.Errorf("the WWID was %q and is %q", wwid, now)
	}
}
