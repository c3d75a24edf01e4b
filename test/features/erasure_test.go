package features

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// awaitWaiting waits until the withheld erasures are exactly want, each as "KIND NAME: CAUSE".
func awaitWaiting(t *testing.T, c *inprocess.Cluster, want ...string) api.Erasures {
	t.Helper()
	return await(t, c, api.PathErasures, fmt.Sprint("these erasures wait: ", want), func(l api.Erasures) bool {
		return slices.EqualFunc(l.Items, want, func(e api.Erasure, text string) bool {
			return fmt.Sprintf("%s %s%s%s: %s", e.Kind, e.Volume, e.Node, e.Snapshot, e.Cause) == text
		})
	})
}

// typeCommand repeats a clusteradm command until it succeeds, and returns its output.
func typeCommand(t *testing.T, c *inprocess.Cluster, n *cluster.Node, command string) (out string) {
	t.Helper()
	c.Wait(command, time.Minute, func() (bool, string) {
		var err error
		out, err = n.Command(t.Context(), "clusteradm "+command)
		return err == nil, out
	})
	return out
}

func awaitSnapshots(t *testing.T, c *inprocess.Cluster, what string, ok func([]api.Snapshot) bool) []api.Snapshot {
	t.Helper()
	return await(t, c, api.PathSnapshots, what, func(l api.List[api.Snapshot]) bool { return ok(l.Items) }).Items
}

func isPause(p api.Problem) bool { return p.Code == api.ProblemClusterErasurePaused }

// TestARestorePausesRetention restores a schedule that keeps one snapshot, and a record without its hold.
func TestARestorePausesRetention(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 1).Up()
	n, dir := c.Leader(), t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "passphrase"), []byte("correct horse\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	file := fmt.Sprintf("%s/saved --passphrase-file %s/passphrase", dir, dir)
	run := func(command string) string { t.Helper(); return typeCommand(t, c, n, command) }
	run("volume create v --size 1M")
	run("snapshot create v kept")
	cluster.NewCaller(t, n.API()).OK("POST", api.PathSchedules, api.ScheduleCreate{Name: "nightly",
		When:        "daily " + c.Now().Add(12*time.Hour).Format("15:04"),
		ScheduleJob: api.ScheduleJob{Snapshot: &api.SnapshotJob{Keep: 1}}}, nil)
	run("schedule run nightly")
	first := awaitSnapshots(t, c, "the schedule has run", func(l []api.Snapshot) bool { return len(l) == 2 })[1].Name
	await(t, c, api.PathSchedules+"/nightly", "the run has ended, so that a restore does not resume it", func(s api.Schedule) bool {
		return len(s.Runs) == 1 && s.Runs[0].State == api.RunOK
	})
	run("cluster save " + file)
	run("snapshot hold v kept")
	run("snapshot create v later") // the worker labels its snapshots before it takes another one

	n.Shutdown()
	if err := os.RemoveAll(filepath.Join(n.Dir, "data", "raft")); err != nil {
		t.Fatal(err)
	}
	n.Start()
	run("init --restore " + file + " --yes-i-reset-them n1")
	awaitSnapshots(t, c, "the hold is back", func(l []api.Snapshot) bool { return len(l) == 3 && l[0].Held })
	empty := awaitWaiting(t, c)
	await(t, c, api.PathStatus, "the pause is only advice", func(s api.Status) bool {
		return slices.ContainsFunc(s.Advice, isPause)
	})

	run("snapshot release v kept")
	run("schedule run nightly")
	awaitWaiting(t, c, "snapshot v"+first+": automatic erasure is paused after a restore of the cluster state")
	status := await(t, c, api.PathStatus, "the pause is a problem", func(s api.Status) bool { return slices.ContainsFunc(s.Problems, isPause) })
	cluster.NewCaller(t, n.API()).Fails(string(api.CodeConflict), "POST", api.PathErasures+"/resume", api.ErasureResume{Plan: empty.Plan})
	command := status.Problems[slices.IndexFunc(status.Problems, isPause)].Command
	if out := run(strings.TrimPrefix(command, "clusteradm ") + " --yes"); !strings.Contains(out, first) {
		t.Errorf("the command does not show snapshot %s:\n%s", first, out)
	}
	run("schedule run nightly")
	awaitSnapshots(t, c, "retention works again, and the released hold stays released", func(l []api.Snapshot) bool {
		return len(l) == 3 && !l[0].Held && !slices.ContainsFunc(l, func(s api.Snapshot) bool { return s.Name == first })
	})
}

// TestAForcedQuorumPausesSelfHealingButNotAUser loses the node that has a replica of both volumes.
func TestAForcedQuorumPausesSelfHealingButNotAUser(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	n1 := c.Nodes[0]
	run := func(command string) { t.Helper(); typeCommand(t, c, n1, command) }
	for _, name := range []string{"healed", "moved"} {
		run("volume create " + name + " --size 1M --replicas 2 --node n1,n2")
		n1.WaitInSync(name, 2)
	}
	run("token create") // a later entry commits the last change
	c.Nodes[1].PowerCut()
	c.Nodes[2].PowerCut()
	run("cluster force-quorum --yes-i-reset-them n2,n3")
	c.Nodes[2].Start()
	replaced := func(v api.Volume) bool { return len(v.ISR) == 2 && !slices.Contains(v.Replicas, "n2") }
	run("volume replica replace moved n2")
	await(t, c, api.PathVolumes+"/moved", "the user's move finishes", replaced)

	run("cluster self-heal on --delay 1s")
	awaitWaiting(t, c, "replica healedn2: automatic erasure is paused after a forced quorum")
	c.Settle()
	if v := n1.WaitInSync("healed", 2); !slices.Contains(v.Replicas, "n2") {
		t.Fatalf("the replica on n2 was removed during the pause: %s", cluster.JSON(v))
	}
	run("erasure resume --yes")
	await(t, c, api.PathVolumes+"/healed", "self-healing finishes", replaced)
}

// TestADisputedVolumeDoesNotMove damages the primary's replica, so that only n2 has the correct data.
func TestADisputedVolumeDoesNotMove(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	n1 := c.Nodes[0]
	admin := cluster.NewCaller(t, n1.API())
	admin.CreateVolume(api.VolumeCreate{Name: "v", Size: 1 << 20, Replicas: 2, Node: "n1,n2"})
	image, err := os.OpenFile(filepath.Join(n1.Dir, "data", "volumes", n1.WaitInSync("v", 2).UUID+".img"), os.O_WRONLY|os.O_SYNC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer image.Close()
	if _, err := image.WriteString("rot"); err != nil {
		t.Fatal(err)
	}
	typeCommand(t, c, n1, "volume verify v")
	await(t, c, api.PathStatus, "the difference is known", func(s api.Status) bool {
		return cluster.Problem(s, api.ProblemVolumeReplicasDiffer, "v") != nil
	})
	for _, command := range []string{"node evacuate n2 --yes", "volume replica replace v n2 --yes", "volume replica add v n3"} {
		if out, err := n1.Command(t.Context(), "clusteradm "+command); err == nil || !strings.Contains(out, "volume recover v --from") {
			t.Errorf("%s: %v\n%s", command, err, out)
		}
	}
	certs := filepath.Join(t.TempDir(), "otto")
	typeCommand(t, c, n1, "user create otto "+certs+" --role operator")
	remove := "clusteradm volume replica remove v n2 --yes --addr " + n1.IP + ":7420 --certs " + certs
	c.Wait("an operator may not choose the correct replica", time.Minute, func() (bool, string) {
		out, _ := n1.Command(t.Context(), remove)
		return strings.Contains(out, "while it is unknown which replica is correct"), out
	})
	typeCommand(t, c, n1, "volume recover v --from n2 --yes")
	typeCommand(t, c, n1, "node evacuate n2 --yes")
}

func TestANodeWithTheLastReplicaOfADeletedVolumeStays(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	n1, n3 := c.Nodes[0], c.Nodes[2]
	v := cluster.NewCaller(t, n1.API()).CreateVolume(api.VolumeCreate{Name: "v", Size: 1 << 20, Replicas: 1, Node: "n3"})
	typeCommand(t, c, n1, "volume delete v --yes")
	erase := "volume delete --now " + v.UUID
	awaitRefusal := func(n *cluster.Node, command string) {
		c.Wait(command+" is refused", time.Minute, func() (bool, string) {
			out, err := n.Command(t.Context(), "clusteradm "+command)
			if err == nil {
				t.Fatalf("%s has ended the retention of the deleted volume:\n%s", command, out)
			}
			return strings.Contains(out, "next: clusteradm "+erase), out
		})
	}
	awaitRefusal(n3, "leave --yes")
	n3.PowerCut()
	typeCommand(t, c, n1, "fence_manual n3 --yes-i-reset-it n3")
	awaitRefusal(n1, "node remove n3 --yes")
	typeCommand(t, c, n1, erase+" --yes")
	typeCommand(t, c, n1, "node remove n3 --yes")
}
