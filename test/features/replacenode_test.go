package features

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// reinstall starts a node that is off with an empty disk.
func reinstall(t *testing.T, n *cluster.Node) {
	t.Helper()
	data := filepath.Join(n.Dir, "data")
	if err := os.RemoveAll(data); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(data, 0o700); err != nil {
		t.Fatal(err)
	}
	n.Start()
}

// joinCommand returns the command that joins with the token in the output of another command.
func joinCommand(t *testing.T, out string) string {
	t.Helper()
	m := regexp.MustCompile(`(?s)token: +(\S+).*clusteradm join (\S+)`).FindStringSubmatch(out)
	if m == nil {
		t.Fatalf("the output has no join command:\n%s", out)
	}
	return "join " + m[1] + "@" + m[2]
}

// refusal runs a command that must fail, and returns its output.
func refusal(t *testing.T, n *cluster.Node, command string) string {
	t.Helper()
	out, err := n.Command(t.Context(), "clusteradm "+command)
	if err == nil {
		t.Fatalf("%s was not refused:\n%s", command, out)
	}
	return out
}

func awaitFenced(t *testing.T, c *inprocess.Cluster, n *cluster.Node) {
	t.Helper()
	await(t, c, api.PathNodes+"/"+n.Name, n.Name+" is fenced", func(x api.Node) bool { return x.State == api.NodeFenced })
}

func awaitVolumes(t *testing.T, c *inprocess.Cluster, what string, ok func(api.Volume) bool) []api.Volume {
	t.Helper()
	return await(t, c, api.PathVolumes, what, func(l api.List[api.Volume]) bool {
		return !l.Stale && !slices.ContainsFunc(l.Items, func(v api.Volume) bool { return !ok(v) })
	}).Items
}

func TestADeadNodeIsReplacedByTwoCommands(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	count := 3
	if testproc.Selected(t, testproc.Soak) {
		count = 20
	}
	c := inprocess.New(t, 3).Up()
	n1, n3 := c.Nodes[0], c.Nodes[2]
	iqn, written := n1.OpenTarget(t.Context(), "disks"), map[string][]byte{}
	for i := range count {
		name, data := fmt.Sprint("v", i), make([]byte, size)
		c.CreateLUN(api.LUNCreate{Target: iqn, Volume: name, Size: size, Replicas: 3, LUN: i + 1})
		_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(data[:64<<10])
		dev := c.OpenLUN(iqn, i+1)
		if err := dev.WriteAt(t.Context(), data[:64<<10], 0, block.FUA); err != nil {
			t.Fatal(err)
		}
		written[name] = data
		_ = dev.Close()
	}
	typeCommand(t, c, n1, "node label n3 zone=c")
	typeCommand(t, c, n1, "snapshot create v0 before")
	if out := refusal(t, n1, "node replace n3 --yes"); !strings.Contains(out, "active cluster member") {
		t.Errorf("a running node: %s", out)
	}

	n3.PowerCut()
	typeCommand(t, c, n1, "fence_manual n3 --yes-i-reset-it n3")
	awaitFenced(t, c, n3)
	reinstall(t, n3)
	_, status := n1.Told(t.Context())
	for source, out := range map[string]string{"status": status, "node remove": refusal(t, n1, "node remove n3 --yes"),
		"join": refusal(t, n3, joinCommand(t, typeCommand(t, c, n1, "token create")))} {
		if !strings.Contains(out, "clusteradm node replace n3") {
			t.Errorf("%s does not advise the replacement:\n%s", source, out)
		}
	}

	typeCommand(t, c, n1, "node replace n3 --yes")
	n3.PowerCut()
	c.Settle() // the leader must keep waiting
	n3.Start()
	awaitVolumes(t, c, "the volumes wait for their third replica", func(v api.Volume) bool {
		return v.Health == api.HealthDegraded && len(v.Replicas) == 2 && v.MissingReplicas == 1
	})
	typeCommand(t, c, n3, joinCommand(t, typeCommand(t, c, n1, "node replace n3 --yes"))) // a repetition does no harm

	volumes := awaitVolumes(t, c, "all replicas are rebuilt", func(v api.Volume) bool {
		return v.Health == api.HealthOK && len(v.ISR) == 3
	})
	if len(volumes) != count {
		t.Fatalf("%d of %d volumes are left", len(volumes), count)
	}
	for _, v := range volumes {
		for _, n := range c.Nodes {
			got, err := os.ReadFile(filepath.Join(n.Dir, "data", "volumes", v.UUID+".img"))
			if err != nil || !bytes.Equal(got, written[v.Name]) {
				t.Errorf("the replica of %s on %s differs from the written data: %v", v.Name, n.Name, err)
			}
		}
	}
	awaitSnapshots(t, c, "the snapshot is copied", func(l []api.Snapshot) bool { return len(l) == 1 && len(l[0].Nodes) == 3 })
	await(t, c, api.PathStatus, "the new node has the vote and the zone", func(s api.Status) bool {
		return s.Health == api.HealthOK && len(s.Quorum.Voters) == 3 && s.Nodes[2].Labels[api.LabelZone] == "c"
	})
}

// TestReplacingOneOfTwoNodesGivesUpOnlyNamedData also has self-healing off, and a new machine with another name.
func TestReplacingOneOfTwoNodesGivesUpOnlyNamedData(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 2)
	c.Start()
	c.Found()
	n1, n2 := c.Nodes[0], c.Nodes[1]
	run := func(command string) string { t.Helper(); return typeCommand(t, c, n1, command) }
	run("cluster self-heal off")
	run("volume create kept --size 1M --replicas 2")
	run("volume handover kept --to n2 --stay")
	run("lun create solo --size 1M --node n2 --target " + n1.OpenTarget(t.Context(), "disks"))
	deleted := cluster.NewCaller(t, n1.API()).CreateVolume(api.VolumeCreate{Name: "old", Size: 1 << 20, Replicas: 1, Node: "n2"})
	run("volume delete old --yes")
	n2.PowerCut()
	run("fence_manual n2 --yes-i-reset-it n2")
	n1.WaitInSync("kept", 1)

	command := "node replace n2 --give-up solo," + deleted.UUID
	// Without --give-up solo, that volume would stay down and wait for the node's data disk.
	for partial, next := range map[string]string{"": "node replace n2 --give-up " + deleted.UUID, " --give-up solo": command} {
		if out := refusal(t, n1, "node replace n2 --yes"+partial); !strings.Contains(out, "next: clusteradm "+next+"\n") {
			t.Fatalf("with %q:\n%s", partial, out)
		}
	}
	if left := awaitVolumes(t, c, "nothing has changed", func(v api.Volume) bool { return slices.Contains(v.Replicas, "n2") }); len(left) != 2 {
		t.Fatalf("a refused command has deleted a volume: %s", cluster.JSON(left))
	}
	out := run(command + " --yes")
	if !strings.Contains(out, "are deleted: solo") || !strings.Contains(out, "no longer pinned to n2: kept") {
		t.Errorf("the output does not report the deletion and the pin:\n%s", out)
	}
	other := c.Add("n9")
	other.Start()
	typeCommand(t, c, other, joinCommand(t, out))
	awaitVolumes(t, c, "only the kept volume is left, and is rebuilt", func(v api.Volume) bool {
		return v.Name == "kept" && slices.Equal(v.ISR, []string{"n1", "n9"})
	})
}

func TestRemovingAReplacedNodeEndsTheWait(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestADeadNodeIsReplacedByTwoCommands
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	n1, n3 := c.Nodes[0], c.Nodes[2]
	typeCommand(t, c, n1, "volume create v --size 1M --replicas 3")
	n3.PowerCut()
	typeCommand(t, c, n1, "fence_manual n3 --yes-i-reset-it n3")
	typeCommand(t, c, n1, "node replace n3 --yes")
	awaitVolumes(t, c, "the volume waits", func(v api.Volume) bool { return v.MissingReplicas == 1 })
	typeCommand(t, c, n1, "node remove n3 --yes")
	awaitVolumes(t, c, "two replicas are enough", func(v api.Volume) bool { return v.Health == api.HealthOK })
}

// TestReplacementRestoresTheMinimum also has a volume that is deleted during the replacement.
func TestReplacementRestoresTheMinimum(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestADeadNodeIsReplacedByTwoCommands
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	n1, n3 := c.Nodes[0], c.Nodes[2]
	run := func(command string) string { t.Helper(); return typeCommand(t, c, n1, command) }
	run("volume create strict --size 1M --replicas 3 --min-in-sync 3")
	run("volume create old --size 1M --replicas 3")
	run("volume delete old --yes")
	n3.PowerCut()
	run("fence_manual n3 --yes-i-reset-it n3")
	out := run("node replace n3 --yes")
	await(t, c, api.PathStatus, "the writes wait for the new machine", func(s api.Status) bool {
		p := cluster.Problem(s, api.ProblemVolumeBelowMinimum, "strict")
		return p != nil && strings.HasPrefix(p.Action, "join the machine that replaces n3")
	})
	run("volume undelete old")
	reinstall(t, n3)
	typeCommand(t, c, n3, joinCommand(t, out))
	awaitVolumes(t, c, "both volumes have three replicas", func(v api.Volume) bool {
		return v.Health == api.HealthOK && len(v.ISR) == 3 && (v.Name != "strict" || v.MinInSync == 3)
	})
}

// TestAThinVolumeIsRebuilt has a volume that is larger than the disk, and a node that is lost for too long.
func TestAThinVolumeIsRebuilt(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	n1, n3 := c.Nodes[0], c.Nodes[2]
	typeCommand(t, c, n1, "cluster self-heal on --delay 1s")
	typeCommand(t, c, n1, "volume create everywhere --size 1M --replicas 3")
	typeCommand(t, c, n1, "volume create thin --size 1T --replicas 2 --node n1,n3")
	n3.PowerCut()
	typeCommand(t, c, n1, "fence_manual n3 --yes-i-reset-it n3")
	await(t, c, api.PathVolumes+"/thin", "the thin volume gets a replica", func(v api.Volume) bool { return slices.Contains(v.Replicas, "n2") })
	await(t, c, api.PathStatus, "the other rebuild is blocked", func(s api.Status) bool {
		p := cluster.Problem(s, api.ProblemClusterRebuildBlocked, "")
		return p != nil && strings.Contains(p.What, "everywhere") && p.Command == "clusteradm node replace n3"
	})
}
