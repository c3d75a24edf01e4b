package e2e

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestTheFirstNodeAfterAPowerCutListsWhatItKnew runs real processes, because a control process that is
// stopped in any other way takes a Raft snapshot.
func TestTheFirstNodeAfterAPowerCutListsWhatItKnew(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n := c.Leader()
	create := func(name string) {
		cluster.NewCaller(t, n.API()).CreateVolume(api.VolumeCreate{Name: name, Size: 1 << 20, Replicas: 1, Node: n.Name})
	}
	check := func(want ...string) {
		t.Helper()
		for _, each := range c.Nodes {
			each.Signal(syscall.SIGSTOP)
		}
		for _, each := range c.Nodes {
			each.PowerCut()
		}
		n.Start()
		c.Wait("the node lists what it knew", time.Minute, func() (bool, string) {
			s, err := n.Status()
			return err == nil && s.Stale && len(s.Nodes) == 3 && slices.EqualFunc(s.Volumes, want, func(v api.Volume, name string) bool {
				return v.Name == name && v.Health == api.HealthNoQuorum
			}), fmt.Sprint(err, cluster.JSON(s))
		})
		last := want[len(want)-1]
		for command, name := range map[string]string{"status": "n2", "node list": "n3", "volume list": last} {
			out, _ := n.Command(t.Context(), "clusteradm "+command) // status fails without quorum
			if !strings.Contains(out, name) || !strings.Contains(out, "may be out of date") {
				t.Errorf("%s:\n%s", command, out)
			}
		}
		if n.API().Do(t.Context(), "GET", "/readyz", nil, nil) == nil {
			t.Error("the node is ready without quorum")
		}
		for _, each := range c.Nodes {
			if each != n {
				each.Start()
			}
		}
		c.Wait("the quorum returns", time.Minute, func() (bool, string) {
			s, err := n.Status()
			return err == nil && !s.Stale && len(s.Quorum.Online) == 3, fmt.Sprint(err, cluster.JSON(s))
		})
	}
	create("first")
	check("first")

	n.Replace() // takes a snapshot, which the log then continues
	n.Start()
	c.WaitForVoters()
	create("second")
	check("first", "second")
}
