package storage

import (
	"errors"
	"io/fs"
	"os"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/block/snap"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// This file decides when a replica is set aside (SAFETY §1.48). An open replica never follows a
// primary of another lineage on its own. The worker closes it, and decides when it opens it again.

// The reasons for setting a replica aside.
const (
	lostForcedQuorum = "a forced quorum"
	lostPromotion    = "a forced promotion"
	lostDispute      = "a choice between differing replicas"
	lostHistory      = "a forced quorum or a tiebreak"
	lostBranch       = "a gap in the volume's recorded history"
	removedWithKept  = "the removal of a replica with the other version of disputed blocks"
)

// continuedWithout reports whether a primary has taken over the volume in its current lineage, and
// the replica on node is not in sync with it. Until then, an operator may still promote that replica.
func continuedWithout(rec *fsmstorage.Volume, node string) bool {
	return !rec.Config.InSync(node) && rec.Config.Incarnation != "" && !rec.Unproven()
}

// divergence returns the reason why the closed replica on node may have acknowledged writes that the
// volume does not have, or "" if it has none.
func (sa *setAsideStore) divergence(rec *fsmstorage.Volume, node string) (string, error) {
	c, files := &rec.Config, sa.files()
	if rec.Store != "" || isMissing(files.storePath(c.UUID)) {
		return "", nil
	}
	known, err := meta.Look(files.replicaPath(c.UUID), c.UUID)
	switch {
	case lacksMetadata(&known.Config, err):
		return sa.divergenceWithoutMetadata(rec, node), nil
	case err != nil:
		return "", err
	}
	// A forced quorum begins no lineage for a volume whose record has a single replica.
	mark, err := os.Stat(files.discardedMarkPath(c.UUID))
	overruled := known.Config.Lineage != c.Lineage || err == nil && mark.Size() > 0 && rec.Dropped[node] == 0
	if !overruled && !rec.MayLackWritesOf(node, &known) {
		return "", nil
	}
	if f, err := meta.Open(files.replicaPath(c.UUID), c.UUID); err == nil { // without dirty maps, all peers count as behind
		known = f.Durable()
		if err := f.Close(false); err != nil {
			return "", err
		}
	}
	switch diverged := overruled && known.Diverged(node, c); {
	case diverged && (c.RolledBack() || known.Config.Lineage == c.Lineage):
		return lostForcedQuorum, nil
	case diverged:
		return lostPromotion, nil
	case rec.MayLackWritesOf(node, &known):
		return lostBranch, nil
	}
	return "", nil
}

// hasLastSnapshotCopy reports whether the closed replica on node may have a snapshot that no other
// in-sync replica has. A snapshot needs no write, so divergence does not detect it.
func (sa *setAsideStore) hasLastSnapshotCopy(rec *fsmstorage.Volume, node string, pins fsmstorage.Pins) bool {
	id, files := rec.Config.UUID, sa.files()
	if rec.Store != "" || isMissing(files.storePath(id)) {
		return false
	}
	local, err := snap.List(snap.Dir(files.snapshotPath(id)))
	return err != nil || slices.ContainsFunc(local, func(l snap.Snapshot) bool {
		if label, _ := labelOf(l); isUnrecorded(l, &label, rec, node) {
			return !label.Removed && !isReplaceable(label.Purpose)
		}
		s := rec.Snapshot(l.ID)
		return s != nil && pins.Keeps(rec, s) && !isReplaceable(s.Purpose) && s.On(node) &&
			!slices.ContainsFunc(s.Nodes, func(n string) bool { return n != node && rec.Config.InSync(n) })
	})
}

// isReplaceable reports whether the loss of a snapshot with this purpose costs only a longer transfer.
func isReplaceable(p fsmstorage.SnapshotPurpose) bool {
	return p == fsmstorage.ForSync || p == fsmstorage.ForBackup
}

func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// keepDiverged sets the closed replica on node aside if it has diverged. It must precede everything
// that overwrites or erases a replica of a volume that continues.
func (sa *setAsideStore) keepDiverged(rec *fsmstorage.Volume, node string) error {
	if err := sa.finishSetAside(rec.Config.UUID); err != nil {
		return err
	}
	reason, err := sa.divergence(rec, node)
	if reason == "" {
		return err
	}
	return sa.setAside(rec, node, reason)
}

// keepBeforeOpen sets the replica on node aside if opening it would let a resync destroy its data.
func (sa *setAsideStore) keepBeforeOpen(rec *fsmstorage.Volume, node string) error {
	id := rec.Config.UUID
	if err := sa.finishSetAside(id); err != nil || !continuedWithout(rec, node) {
		return err
	}
	if sa.lostDispute(id) {
		sa.orders.Delete(id)
		return sa.setAside(rec, node, lostDispute)
	}
	return sa.keepDiverged(rec, node)
}

// closeLoser closes a replica that keepBeforeOpen must examine. It reports whether the replica has
// to stay closed, so that the primary removes it from the in-sync set.
func (w *worker) closeLoser(v *volume, rec *fsmstorage.Volume, node string) bool {
	lost, continued := w.aside.lostDispute(v.uuid) && rec.Config.Primary != node, continuedWithout(rec, node)
	if v.member != nil && (lost || continued && v.member.rep.Rejects(rec.Config.Lineage)) {
		w.closing(v)
	}
	return lost && !continued
}

// keepLeftovers sets aside the diverged replicas that the record of their volume does not list.
func (sa *setAsideStore) keepLeftovers(want *desired) {
	var waiting []string
	for id := range sa.leftovers {
		rec := want.storage.Volumes[id]
		if rec == nil || rec.Dropped[want.node] != 0 {
			continue
		}
		if !slices.Contains(rec.Config.Members(), want.node) && rec.Store == "" && !isMissing(sa.files().storePath(id)) {
			c := &rec.Config
			worker := want.storage.Workers[c.Primary]
			if !continuedWithout(rec, want.node) || worker == nil || worker.Incarnation != c.Incarnation || sa.isTracked(id) {
				if !sa.files().isUnfilled(id) || sa.unmarkIfFilled(rec, want.node) {
					waiting = append(waiting, id) // force-promote may still need this replica
				}
				continue
			}
			if err := sa.keepDiverged(rec, want.node); err != nil {
				sa.log.Error("cannot set aside a replica that its volume does not list", zap.String("volume", rec.Name), zap.Error(err))
			}
		}
		delete(sa.leftovers, id)
	}
	slices.Sort(waiting)
	sa.unlisted.Store(&waiting)
}
