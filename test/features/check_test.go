package features

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/cli/clustercheck"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// keepFilesInMemory moves the test's temporary files to /dev/shm, unless that is missing or small, as in a container.
func keepFilesInMemory(t *testing.T) {
	if free, _, err := file.Space("/dev/shm"); err != nil || free < 2<<30 {
		return
	}
	cluster.Bin(t) // the programs outlive this test
	dir, err := testreaper.MkdirTemp("/dev/shm", "blockhouse-check-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	t.Setenv("TMPDIR", dir)
}

// TestClusterCheck runs one check to its end, and kills another. test/faults plants the faults.
//
// The check creates no volume on a disk or link that it finds slow, and its own load would cost other clusters their
// leader. The test therefore runs alone, and in memory if possible.
func TestClusterCheck(t *testing.T) {
	const patience = 3 * time.Minute
	keepFilesInMemory(t)
	c := inprocess.New(t, 3)
	c.Node("n3").WriteConfig("[roles]\nstorage = false")
	c.Up()
	n1 := c.Node("n1")
	admin := cluster.NewCaller(t, n1.API())
	awaitObjects := func(what string, want int, between func()) {
		c.Wait(what, patience, func() (bool, string) {
			between()
			s, err := n1.Status()
			return err == nil && !s.Stale && len(s.Volumes) == want && len(s.Targets) == want, fmt.Sprint(s.Volumes, s.Targets, err)
		})
	}
	startCheck := func() *testproc.Proc {
		p := testproc.Start(t, testproc.Spec{Name: "check", Args: []string{filepath.Join(cluster.Bin(t), "clusteradm"),
			"--socket", filepath.Join(n1.Run, "clusterd.sock"), "cluster", "check", "-o", "json"}})
		awaitObjects("the scratch volume exists", 1, func() {
			select {
			case <-p.Done():
				t.Fatalf("the check has ended without a volume: %s", p.Output())
			default:
			}
		})
		return p
	}

	run := uuid.NewString()
	admin.Fails("usage", "POST", api.PathCheck, api.CheckStep{Run: run, Kind: api.CheckDisk, Node: "n3"})
	admin.Fails("usage", "POST", api.PathCheck, api.CheckStep{Run: run, Kind: api.CheckLink, Node: "n1", Peer: "n2", Network: "second"})
	admin.Fails("usage", "POST", api.PathCheck, api.CheckStep{Run: run, Kind: api.CheckInspect, Node: "n1", Uses: []string{"ftp"}})

	check := startCheck()
	admin.Fails("conflict", "POST", api.PathCheck, api.CheckStep{Run: run, Kind: api.CheckClaim})
	_ = check.Wait(patience) // the exit status is checked below
	var r clustercheck.Report
	if err := json.Unmarshal([]byte(check.Output()), &r); err != nil || r.OK != (check.ExitCode() == 0) || r.OK != (len(r.Findings) == 0) {
		t.Fatalf("exit status %d, %v: %s", check.ExitCode(), err, check.Output())
	}
	// The machine of a test may be slow, and has no data disks.
	unexpected := slices.ContainsFunc(r.Findings, func(f clustercheck.Finding) bool {
		return f.Code != clustercheck.SystemDisk && !strings.HasSuffix(string(f.Code), ".slow")
	})
	if unexpected || len(r.Links) != 2 || r.Volume.Speed == nil || len(r.Limits) != 2 {
		t.Errorf("the report is %s", check.Output())
	}
	for _, n := range r.Nodes {
		movedTo := len(r.Volume.Replicas) > 1 && slices.Contains(r.Volume.Replicas, n.Name)
		if (n.Disk != nil && n.Disk.Speed != nil) != (n.Name != "n3") || (n.HandoverPause > 0) != movedTo {
			t.Errorf("the report of %s is %s", n.Name, cluster.JSON(n))
		}
	}
	if s, err := n1.Status(); err != nil || len(s.Volumes)+len(s.Targets) > 0 {
		t.Errorf("the check has left %v and %v; %v", s.Volumes, s.Targets, err)
	}

	if err := startCheck().Kill(); err != nil {
		t.Fatal(err)
	}
	leader := c.Leader()
	leader.Replace()
	leader.Start()
	awaitObjects("the next leader deletes the scratch volume", 0, func() { c.Advance(api.ScratchLifetime / 3) })
	admin.OK("POST", api.PathCheck, api.CheckStep{Run: run, Kind: api.CheckClaim}, nil)
	c.Wait("the replicas are erased", patience, func() (bool, string) {
		files, err := filepath.Glob(filepath.Join(c.Dir, "*/data/volumes/*.img"))
		return err == nil && len(files) == 0, fmt.Sprint(files, err)
	})
}
