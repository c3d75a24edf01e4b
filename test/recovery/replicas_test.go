package recovery

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// replicasDiffer returns an error if the in-sync replicas of volume v are not equal. No host may
// write meanwhile.
func (w *world) replicasDiffer() error {
	w.t.Helper()
	var v api.Volume
	w.eventually("every replica of v is in sync", func() error {
		s, err := w.status()
		if i := slices.IndexFunc(s.Volumes, func(x api.Volume) bool { return x.Name == "v" }); i >= 0 {
			v = s.Volumes[i]
		}
		if len(v.ISR) < 2 || len(v.ISR) != len(v.Replicas) || v.Health == api.HealthFaulted {
			return errors.Join(fmt.Errorf("%v are in sync", v.ISR), err)
		}
		return nil
	})
	var first []byte
	for _, n := range w.members {
		if !slices.Contains(v.ISR, n.Name) {
			continue
		}
		b, err := os.ReadFile(filepath.Join(n.Dir, "data/volumes", v.UUID+".img"))
		if err != nil {
			w.t.Fatal(err)
		}
		if b = b[:v.Size]; first != nil && !bytes.Equal(b, first) {
			return fmt.Errorf("the replicas %v are in sync, and that on %s differs", v.ISR, n.Name)
		}
		first = b
	}
	return nil
}

// divergedReplicas writes to a volume while n3 is off, and then forces the quorum on n3. Its log
// still has every replica in sync.
func divergedReplicas(w *world) error {
	n1, n3 := w.Nodes[0], w.Nodes[2]
	w.iqn = n1.OpenTarget(w.t.Context(), "disks")
	w.must(n1, "lun create v --target disks --size %dM --lun 1 --replicas 1 --node n1", 2*core.ExtentSize>>20)
	for _, n := range w.Nodes[1:] {
		w.must(n1, "volume replica add v %s", n.Name)
		w.eventually("the replica is in sync", func() error { return w.inSync("v", n.Name) })
	}
	write := func(extent int64, text string) {
		w.eventually("a write succeeds", func() error {
			_, err := w.sectorAt(n1, "v", extent*core.ExtentSize, text)
			return err
		})
	}
	write(1, "old")
	w.must(n3, "token create") // a later entry commits the last change
	w.powerOff(n3)
	write(0, "not on n3")
	w.eventually("the activity logs no longer have that write", func() error {
		return errors.Join(activeExtents(n1), activeExtents(w.Nodes[1]))
	})
	write(1, "new")
	w.powerOff(w.Nodes...)
	n3.Start()
	w.confirmed(n3, "cluster force-quorum")
	w.powerOn(w.Nodes...)
	w.eventually("every node votes", w.allVote)
	w.eventually("the volume is served", func() error {
		n, err := w.primary("v")
		if err == nil {
			_, err = w.sector(n, "v", "")
		}
		return err
	})
	return w.replicasDiffer()
}

// activeExtents returns an error while the activity log of the only replica on a node is not empty.
func activeExtents(n *cluster.Node) error {
	files, _ := filepath.Glob(filepath.Join(n.Dir, "data/volumes/*.rep"))
	if len(files) != 1 {
		return fmt.Errorf("%s has the replicas %v", n.Name, files)
	}
	d, err := meta.Look(files[0], strings.TrimSuffix(filepath.Base(files[0]), ".rep"))
	if err == nil && len(d.Active) > 0 {
		err = fmt.Errorf("%s has %d active extents", n.Name, len(d.Active))
	}
	return err
}

// The majority moves a volume to n2, and the quorum is forced on n3, which has the older replica.
// What hosts write to that replica afterwards survives a restore, whichever history the file is from.
func TestDiscardedReplicaLosesARestore(t *testing.T) {
	t.Parallel()
	t.Run("saved before the forced quorum", func(t *testing.T) { discardedReplica(t, true) })
	t.Run("saved after it", func(t *testing.T) { discardedReplica(t, false) })
}

func discardedReplica(t *testing.T, savedBefore bool) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n2, n3 := w.Nodes[0], w.Nodes[1], w.Nodes[2]
	w.addLUN("n3")
	w.must(n1, "volume replica add v n1")
	w.eventually("n3 knows that n1 is in sync", func() error { return w.inSync("v", "n1") })
	w.must(n3, "token create") // a later entry commits that one
	w.powerOff(n3)
	w.must(n1, "volume replica add v n2")
	w.eventually("n2 is in sync", func() error { return w.inSync("v", "n2") })
	w.must(n1, "volume replica remove v n3 --yes")
	for _, to := range []string{"n2", "n1", "n2"} { // each handover raises the epoch
		w.must(n1, "volume handover v --to %s", to)
	}
	w.must(n1, "volume replica remove v n1 --yes")
	w.save()
	w.powerOff(w.Nodes...)

	n3.Start()
	w.confirmed(n3, "cluster force-quorum")
	w.powerOn(w.Nodes...)
	w.eventually("every node votes", w.allVote)
	w.rewrite("v")
	w.eventually("n2 has marked its replica", func() error {
		if files, _ := filepath.Glob(filepath.Join(n2.Dir, "data/volumes/*.anew")); len(files) == 0 {
			return errors.New("it has no mark")
		}
		return nil
	})
	if !savedBefore {
		w.save()
	}
	w.powerOff(w.Nodes...)
	for _, n := range w.Nodes {
		w.lose(n, "raft")
	}
	n2.Start() // the discarded replica is the first that the restored cluster sees
	w.confirmed(n2, w.restoreCommand())
	w.powerOn(w.Nodes...)
	w.rewrite("v")
}
