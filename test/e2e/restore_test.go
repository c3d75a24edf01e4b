package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestRestoreAfterAllRaftLogsAreLost makes all three machines lose the Raft log, and two of them everything except
// their volume files. The saved cluster is restored on the machine whose replica has fallen behind
// since the save. That replica must not serve, and the host must find all of its data under the
// same WWID.
func TestRestoreAfterAllRaftLogsAreLost(t *testing.T) {
	const block, phrase = 64 << 10, "correct horse"
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	n1, n2, n3, ctx := c.Nodes[0], c.Nodes[1], c.Nodes[2], t.Context()
	began := time.Now()
	step := func(what string) { t.Logf("%v: %s", time.Since(began).Round(10*time.Millisecond), what) }
	iqn := c.Leader().OpenTarget(ctx, "disks")
	l := c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 32 << 20, Replicas: 3, Node: "n2", LUN: 1})
	inSync := func(at *cluster.Node, n int) {
		t.Helper()
		c.Wait(fmt.Sprint(n, " replicas in sync"), 90*time.Second, func() (bool, string) {
			s, err := at.Status()
			if err != nil || s.Stale || len(s.Volumes) != 1 {
				return false, fmt.Sprint(err, cluster.JSON(s))
			}
			v := s.Volumes[0]
			return len(v.ISR) == n && v.Health != api.HealthFaulted, cluster.JSON(s.Volumes) + cluster.JSON(s.Problems)
		})
	}
	inSync(n2, 3)
	saved, err := api.Post[api.Saved](ctx, n3.API(), api.PathSave, api.Save{Passphrase: phrase})
	if err != nil {
		t.Fatal(err)
	}

	step("saved")
	data := bytes.Repeat([]byte("new"), block/3+1)[:block]
	n1.Kill()
	inSync(n2, 2)
	p := primaryPath(t, c, "v1", iqn)
	if res := p.exec(scsi.Write(0, block/512, true), data, nil); res.Err() != nil {
		t.Fatal(res.Err())
	}
	if err := p.s.Close(); err != nil {
		t.Error(err)
	}
	lose := func(n *cluster.Node, but ...string) {
		t.Helper()
		files, err := os.ReadDir(filepath.Join(n.Dir, "data"))
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range files {
			if slices.Contains(but, f.Name()) {
				continue
			}
			if err := os.RemoveAll(filepath.Join(n.Dir, "data", f.Name())); err != nil {
				t.Fatal(err)
			}
		}
	}
	q := api.Restore{File: saved.File, Passphrase: phrase, Operator: "tester"}
	refused := func() {
		t.Helper()
		_, err := api.Post[api.RestorePlan](ctx, n1.API(), api.PathRestorePlan, q)
		if e := api.AsError(err); err == nil || e.Code != api.CodeExists ||
			!strings.Contains(e.Next, "clusteradm status, on n2") {
			t.Errorf("restore while the cluster is running: %v", err)
		}
	}

	// A restore is refused as long as any node still has the Raft log.
	lose(n1, "volumes")
	n1.Start()
	n3.Kill()
	c.Wait("n2 has no quorum", 30*time.Second, func() (bool, string) {
		s, err := n2.Status()
		return err == nil && !s.Quorum.Quorate, fmt.Sprint(err)
	})
	refused()
	n2.Kill()
	lose(n2, "volumes", "node.json", "pki", "standing.json", "leased", "control.incarnation")
	lose(n3, "volumes")
	step("all is lost")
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
	step("restored on n1")
	c.Wait("status names the replicas that are missing", 30*time.Second, func() (bool, string) {
		s, err := n1.Status()
		return err == nil && slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Command == "clusteradm volume force-promote v1 --node n1" && p.Action != ""
		}), fmt.Sprint(err, cluster.JSON(s.Problems))
	})

	step("status names the missing nodes")
	n2.Start() // n2 still has its identity and rejoins automatically
	n3.Start()
	if _, err := api.Post[api.Done](ctx, n3.API(), api.PathRestore,
		api.Restore{File: saved.File, Passphrase: phrase}); err != nil {
		t.Fatal(err)
	}
	step("n2 and n3 are back")
	inSync(n1, 3)
	step("three replicas in sync")
	p = primaryPath(t, c, "v1", iqn)
	step("logged in")
	got := make([]byte, block)
	if res := p.exec(scsi.Read(0, block/512), nil, got); res.Err() != nil || !bytes.Equal(got, data) {
		t.Errorf("the host reads %q…: %v", got[:12], res.Err())
	}
	step("read")
	luns, err := api.Get[api.List[api.LUN]](ctx, n1.API(), api.PathLUNs)
	if err != nil || len(luns.Items) != 1 || luns.Items[0].WWID != l.WWID || l.WWID == "" {
		t.Errorf("%v: the LUN was %+v and is %+v", err, l, luns.Items)
	}
}
