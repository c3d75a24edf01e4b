package snapshots

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// unallocated returns how many of the first size bytes of a replica have no disk space.
func (s *site) unallocated(node string, v api.Volume, size int64) int64 {
	s.t.Helper()
	missing, err := file.Unallocated(filepath.Join(s.Node(node).Dir, "data", "volumes", v.UUID+".img"), size)
	s.must(err)
	return missing
}

func (s *site) expectReserved(when, volume string) {
	s.t.Helper()
	v := s.volume(volume)
	for _, node := range v.Replicas {
		if missing := s.unallocated(node, v, v.Size); missing != 0 || !v.Reserved || v.ReserveError != "" {
			s.t.Fatalf("%s: the replica on %s lacks %d bytes: %s", when, node, missing, cluster.JSON(v))
		}
	}
}

// keepFull takes every free block in the data directories of the nodes, until free is called.
func (s *site) keepFull(nodes ...string) (free func()) {
	stop, done := make(chan struct{}), make(chan struct{})
	ballast := func(node string) string { return filepath.Join(s.Node(node).Dir, "data", "ballast") }
	fill := func(round int) {
		for _, node := range nodes {
			_ = os.MkdirAll(ballast(node), 0o700)
			_ = testproc.Fill(filepath.Join(ballast(node), fmt.Sprint(round)))
		}
	}
	fill(0)
	go func() {
		defer close(done)
		for round := 1; ; round++ {
			select {
			case <-stop:
				return
			case <-time.After(20 * time.Millisecond):
				fill(round)
			}
		}
	}()
	return func() {
		close(stop)
		<-done
		for _, node := range nodes {
			s.must(os.RemoveAll(ballast(node)))
		}
	}
}

// TestReservedVolume follows a reserved volume on nodes that keep their Raft log and their replicas
// on one small filesystem.
func TestReservedVolume(t *testing.T) {
	c := cluster.New(t, 3)
	for _, n := range c.Nodes {
		testproc.SmallFS(t, filepath.Join(n.Dir, "data"), "128m")
	}
	s := &site{Cluster: c.Up(), t: t, targets: map[string]string{}}
	s.targets["v"] = s.node().OpenTarget(t.Context(), "v")
	s.adm("lun create v --target " + s.targets["v"] + " --lun 1 --size 16mib --replicas 2 --node n1,n2 --integrity --reserve")
	s.expectReserved("after the creation", "v")

	if text := s.refused(api.CodeConflict, "volume create big --size 120mib --reserve"); !strings.Contains(text, "not enough free") {
		t.Errorf("the refusal does not name the cause: %s", text)
	}
	s.refused(api.CodeNotFound, "volume show big")
	s.adm("volume create thin --size 120mib --node n3")
	s.refused(api.CodeRefused, "volume reserve thin")
	if v := s.volume("thin"); v.Reserved || s.unallocated("n3", v, v.Size) != v.Size {
		t.Errorf("the refused reservation is half done: %s", cluster.JSON(v))
	}

	free := s.keepFull("n2")
	s.refused(api.CodeRefused, "volume resize v --size 32mib")
	free()
	if v := s.volume("v"); v.Size != 16*mib || s.unallocated("n1", v, 32*mib) != 16*mib {
		t.Errorf("the refused growth is half done: %s", cluster.JSON(v))
	}
	s.adm("volume resize v --size 24mib")
	s.expectReserved("after the growth", "v")

	s.snapshot("v", "empty")
	s.write("v", 0, pattern(1, 8*mib))
	dev := s.open("v")
	s.must(dev.Unmap(t.Context(), 0, 4*mib))
	s.must(dev.Close())
	s.expect("v", 0, make([]byte, 4*mib))
	s.expectReserved("after a discard", "v")
	s.adm("volume replica replace v n2 n3 --wait")
	s.expectReserved("after a move", "v")
	s.adm("snapshot rollback v empty --yes --force")
	s.awaitVolume("v", "is rolled back", func(v api.Volume) bool { return v.Rollback == nil && v.Health == api.HealthOK })
	s.expectReserved("after a rollback", "v")

	s.write("v", 0, pattern(2, 4*mib))
	s.snapshot("v", "costly")
	free = s.keepFull("n1", "n2", "n3")
	s.write("v", 0, pattern(3, 24*mib))
	s.Node("n3").Kill() // the write needs a dirty map, and the Raft log needs both other nodes
	s.write("v", 0, pattern(4, 24*mib))
	for i := range 200 {
		s.must(s.node().API().Do(t.Context(), "POST", api.PathVolumes+"/v/limit", api.VolumeLimits{IOPS: 100000 + int64(i)}, nil))
	}
	s.expect("v", 0, pattern(4, 24*mib))
	free()

	s.adm("volume resize v --size 64mib")
	s.must(os.WriteFile(filepath.Join(s.Node("n3").Dir, "data", "other"), make([]byte, 60*mib), 0o600))
	s.Node("n3").Start()
	lacks := func(x api.Status) bool { return cluster.Problem(x, api.ProblemVolumeNotReserved, "v") != nil }
	await(s, "status reports that n3 lacks the space", api.PathStatus, lacks)
	s.must(os.Remove(filepath.Join(s.Node("n3").Dir, "data", "other")))
	await(s, "n3 has reserved the space", api.PathStatus, func(x api.Status) bool { return !lacks(x) })
	s.expectReserved("after a growth that one replica has missed", "v")

	s.adm("volume reserve v --off")
	if v := s.volume("v"); v.Reserved || s.unallocated("n1", v, v.Size) < 32*mib {
		t.Errorf("the unused space was not freed: %s", cluster.JSON(v))
	}
	s.expect("v", 0, pattern(4, 24*mib))
	s.adm("volume reserve v")
	s.expectReserved("when it is reserved again", "v")
}
