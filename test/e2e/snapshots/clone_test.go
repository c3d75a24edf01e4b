package snapshots

import (
	"errors"
	"slices"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func TestClones(t *testing.T) {
	s := newSite(t, 3)
	s.scenario("snapshot", cloneOfSnapshot)
	s.scenario("encrypted volume", cloneOfEncryptedVolume)
	s.scenario("view", viewOfSnapshot)
	s.scenario("lost source", cloneWithLostSource)
}

func cloneOfSnapshot(t *testing.T, s *site) {
	source, want := s.createVolume("gold", 24*mib, 2), pattern(1, 16*mib)
	s.write("gold", 0, want)
	s.snapshot("gold", "a")
	snapshot := s.awaitCopies("gold", "a") // a slow replica copies it afterward
	s.write("gold", mib, pattern(2, mib))
	s.refused(api.CodeUsage, "snapshot clone gold a vm --size 8M")
	s.refused(api.CodeNotFound, "snapshot clone gold b vm")

	v := admJSON[api.Volume](s, "snapshot clone gold@a vm --size 32M")
	if v.UUID == source.UUID || !slices.Equal(slices.Sorted(slices.Values(v.Replicas)), snapshot.Nodes) {
		t.Errorf("the clone is not a new volume on the nodes of its snapshot: %s", cluster.JSON(v))
	}
	want = append(want, make([]byte, 16*mib)...)
	s.write("vm", 15*mib+512, pattern(3, 1024))
	copy(want[15*mib+512:], pattern(3, 1024))
	s.expect("vm", 0, want)
	s.expectSnapshot("gold", "a", 0, pattern(1, 16*mib))
	s.adm("volume wait vm")
	if got, plain := s.volume("vm").Engine, s.volume("gold").Engine; got != plain {
		t.Errorf("the clone has the I/O engine %q, and its source has %q", got, plain)
	}

	s.adm("lun delete " + s.targets["gold"] + " 1 --yes")
	s.adm("volume delete gold --now --yes")
	s.adm("snapshot clone " + source.UUID + " " + snapshot.ID + " vm --size 32M --if-not-exists")
	s.refused(api.CodeConflict, "snapshot clone gold b vm --if-not-exists")
	s.refused(api.CodeConflict, "volume create vm --size 32M --if-not-exists")
	s.adm("volume handover vm")
	s.expect("vm", 0, want)
}

func cloneOfEncryptedVolume(t *testing.T, s *site) {
	s.adm("volume create secret --size 8M --node n1 --encrypt --integrity --block-size 4096")
	s.write("secret", mib, pattern(4, 2*mib))
	if v := admJSON[api.Volume](s, "volume clone secret twin --node n2 --wait"); !v.Encrypted || !v.Integrity || v.BlockSize != 4096 {
		t.Errorf("the clone has lost a setting: %s", cluster.JSON(v))
	}
	await(s, "the temporary snapshot is gone", api.PathSnapshots+"?volume=secret",
		func(l api.List[api.Snapshot]) bool { return len(l.Items) == 0 })
	s.expect("twin", 0, slices.Concat(make([]byte, mib), pattern(4, 2*mib), make([]byte, 5*mib)))
}

func viewOfSnapshot(t *testing.T, s *site) {
	s.adm("volume create files --size 8M --node n1")
	s.write("files", 0, pattern(5, 4*mib))
	s.snapshot("files", "a")
	s.adm("snapshot clone files a old --read-only")
	s.adm("snapshot remove files a --yes")
	s.write("files", 0, pattern(6, 4*mib))
	s.adm("volume replica add old n2 --wait")
	s.adm("volume handover old")
	dev := s.open("old")
	s.expectDevice("the view", dev, 0, pattern(5, 4*mib))
	if err := dev.WriteAt(t.Context(), pattern(5, 4096), 0, 0); !errors.Is(err, block.ErrReadOnly) {
		t.Errorf("a write to the view returned %v", err)
	}
	s.must(dev.Close())
	s.refused(api.CodeRefused, "volume resize old --size 16M")
	s.refused(api.CodeRefused, "snapshot detach files a --as files")
	for _, name := range []string{"files", "old"} {
		s.adm("lun delete " + s.targets[name] + " 1 --yes")
	}
	s.refused(api.CodeRefused, "volume delete files --yes")
	s.adm("snapshot detach files a --as old")
	s.refused(api.CodeRefused, "volume undelete old")
	s.adm("volume delete files --yes")
}

// cloneWithLostSource creates a clone that cannot copy anything, because its source stops responding
// and then loses power.
func cloneWithLostSource(t *testing.T, s *site) {
	nodes, leader := slices.Clone(s.Nodes), s.Leader()
	i := slices.IndexFunc(nodes, func(n *cluster.Node) bool { return n != leader && n != s.node() })
	holder := nodes[i]
	nodes = slices.Delete(nodes, i, i+1)
	s.adm("volume create base --size 16M --node " + holder.Name)
	want := pattern(7, 16*mib)
	s.write("base", 0, want)
	s.snapshot("base", "a")
	worker, err := holder.Worker(ipc.Storage)
	s.must(err)
	s.must(syscall.Kill(worker.PID, syscall.SIGSTOP))
	s.adm("snapshot clone base a late --replicas 2 --node " + nodes[0].Name + "," + nodes[1].Name)
	holder.PowerCut()
	await(s, "status reports the source", api.PathStatus, func(st api.Status) bool {
		return cluster.Problem(st, api.ProblemCloneSourceUnavailable, "late") != nil
	})
	s.awaitVolume("late", "is faulted", func(v api.Volume) bool { return v.Health == api.HealthFaulted })
	await(s, "the task waits", api.PathTasks, func(l api.List[api.Task]) bool {
		return slices.ContainsFunc(l.Items, func(x api.Task) bool { return x.Kind == api.TaskClone && x.State == api.TaskWaiting })
	})
	s.refused(api.CodeRefused, "snapshot clone base a never")
	s.refused(api.CodeConflict, "volume clone late never")

	// Whole chunks do not need the source. A smaller write waits for it.
	s.write("late", mib, pattern(8, mib))
	copy(want[mib:], pattern(8, mib))
	s.expect("late", mib, pattern(8, mib))
	dev, written := s.open("late"), make(chan error, 1)
	go func() { written <- dev.WriteAt(t.Context(), pattern(9, 512), 512, block.FUA) }()
	copy(want[512:], pattern(9, 512))
	holder.Start()
	s.must(<-written)
	s.adm("volume wait late --timeout 90s")
	s.adm("volume verify late --wait")
	s.expectDevice("the clone", dev, 0, want)
}
