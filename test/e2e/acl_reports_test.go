package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const aclTarget, aclHost = "iqn.2026-11.test:disks", "iqn.2026-11.test:host"

// TestANewLeaderClosesNoACLOfAnOldWorker removes the last name before the leader has any report of the workers.
func TestANewLeaderClosesNoACLOfAnOldWorker(t *testing.T) {
	t.Parallel()
	binary, err := os.ReadFile(filepath.Join(cluster.Bin(t), "clusterd"))
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir() // a worker counts as old if the control process runs another file
	if err := os.WriteFile(filepath.Join(dir, "clusterd"), binary, 0o700); err != nil {
		t.Fatal(err)
	}
	n := cluster.New(t, 1).Up().Nodes[0]
	admOn(t, n, "target", "create", aclTarget)
	admOn(t, n, "acl", "add", aclTarget, aclHost, "127.0.0.0/8")
	n.Replace()
	n.Programs = dir
	n.Start()
	testwait.Until(t, "the removal is refused", time.Minute, func() bool {
		_, err := api.Post[api.Target](t.Context(), n.API(), api.PathACLs,
			api.ACLChange{Target: aclTarget, Remove: api.ACL{Initiators: []string{aclHost}}})
		if err == nil {
			t.Fatal("the ACL was closed while an old worker runs")
		}
		return api.AsError(err).Code == api.CodeRefused
	})
}

// TestAnAdditionProtectsTheHostsOfAFailedNode adds a first name while a host is between two nodes.
func TestAnAdditionProtectsTheHostsOfAFailedNode(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	leader, failed := c.Leader(), c.Nodes[2]
	if leader == failed {
		failed = c.Nodes[1]
	}
	admOn(t, leader, "target", "create", aclTarget)
	admOn(t, leader, "acl", "add", aclTarget, "127.0.0.0/8")
	session, err := initiator.Login(t.Context(), failed.IP+":3260", aclTarget, initiator.Config{InitiatorName: aclHost})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = session.Close() })
	testwait.Until(t, "the node has reported the session", time.Minute, func() bool {
		st, err := leader.Status()
		return err == nil && len(st.Targets) == 1 && st.Targets[0].Sessions > 0
	})
	failed.Kill()
	_, err = api.Post[api.Target](t.Context(), leader.API(), api.PathACLs,
		api.ACLChange{Target: aclTarget, Add: api.ACL{Initiators: []string{"iqn.2026-11.test:other"}}})
	if err == nil || !strings.Contains(err.Error(), aclHost) {
		t.Errorf("the addition has returned %v", err)
	}
}
