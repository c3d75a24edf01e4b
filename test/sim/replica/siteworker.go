package replica

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// This file models node/worker/storage without snapshots. A method that has the name of a function in that package
// must make the same decisions.

// replicaFiles is what a data disk has of one replica.
type replicaFiles struct {
	disk *disk     // disk is nil if the backing store is missing
	meta *metaFile // meta is nil if the metadata file is missing

	// These fields are the marker files.
	discarded, rebuild, unfilled bool
	examined                     string

	// The product cannot see the remaining fields.
	complete bool   // complete is set from a flush on the in-sync replica until a resync begins
	removed  bool   // removed is set once the removal of the replica has been committed
	node     string // node is the name under which the metadata was last written
}

// known returns the metadata, which is empty if the file is missing.
func (f *replicaFiles) known() core.Durable {
	if f.meta == nil {
		return core.Durable{}
	}
	return f.meta.read()
}

// isNew reports whether the initial sync of the replica has begun and not finished.
func (f *replicaFiles) isNew() bool {
	c := f.known().Config
	own := c.Other(f.node)
	return own != nil && own.State == core.NewCopy
}

func (f *replicaFiles) isUnfilled() bool { return f.unfilled || f.rebuild }

func (f *replicaFiles) mayHaveData() bool {
	return f.disk != nil && !slices.Equal(f.disk.holes(0, siteSize), []core.Range{{Len: siteSize}})
}

// has reports whether the write to block b is on the disk, and would survive a power cut.
func (f *replicaFiles) has(b int64) bool {
	return f.disk != nil && f.disk.now[b] != 0 && len(f.disk.since[b]) == 0
}

// String describes the files for a trace.
func (f *replicaFiles) String() string {
	if f.disk == nil {
		return "no replica"
	}
	d := f.known()
	return fmt.Sprintf("%s, data generation %d.%d, discarded: %t", describe(&d.Config), d.Age>>32, uint32(d.Age), f.discarded)
}

// worker is the storage worker of a running host.
type worker struct {
	*host
	incarnation string
	replica     *openReplica
	err         error // err is why the replica cannot be opened

	woken            bool
	discardedHistory bool
	leftover         bool // leftover is set until keepLeftovers has examined the replica
	unlisted         bool
	unproven         bool
}

func (w *worker) wake() {
	if w.woken {
		return
	}
	w.woken = true
	w.s.after(w.s.between(time.Millisecond, 30*time.Millisecond), func() {
		w.woken = false
		if w.host.worker == w {
			w.round(w.s.record())
		}
	})
}

// round brings the replica to the state that rec demands.
func (w *worker) round(rec *storage.Volume) {
	if w.discardedHistory {
		w.invalidateReplica(rec)
		w.discardedHistory = false
	}
	if rec.Shown(w.name) {
		w.syncVolume(rec)
	} else {
		w.close()
		w.err = nil
		w.eraseDropped(rec)
	}
	w.keepLeftovers(rec)
}

func (w *worker) syncVolume(rec *storage.Volume) {
	if w.unproven && !rec.Unproven() {
		w.files.discarded = false
	}
	w.unproven = rec.Unproven()
	if w.replica != nil && continuedWithout(rec, w.name) && w.replica.Rejects(rec.Config.Lineage) {
		w.close()
	}
	if w.replica == nil {
		w.err = w.open(rec)
	}
	if w.err != nil {
		return
	}
	r, now, ages := w.replica, w.s.boot(), rec.Ages
	if rec.Unproven() {
		ages = map[string]uint64{w.name: ages[w.name]}
	}
	r.Configure(rec.Config.Clone(), now)
	r.Recall(ages, now)
	r.Attest(w.s.state.Shared().Alive(), now)
	r.pump()
	if w.files.unfilled {
		w.unmarkIfFilled(rec)
	}
	if !rec.Made(w.name) {
		w.s.mustCommit(storage.VolumeReady{UUID: w.s.volume, Epoch: rec.Config.Epoch, Node: w.name})
	}
}

// open models checkRecord, openReplica and replica.Open.
func (w *worker) open(rec *storage.Volume) error {
	s, c := w.s, &rec.Config
	if known := w.files.known().Config; rec.IsBehind(&known) && !w.files.discarded {
		s.count(stateOutdated, "%s has %s", w.name, w.files)
		s.check("only a restore of images makes the state outdated", s.seen[imagesRestored] > 0, "%s has %s", w.name, w.files)
		s.mustCommit(storage.RecordsOutdated{Stored: known, Now: s.wall()})
		return errors.New("the cluster state is older than the replica")
	}
	if continuedWithout(rec, w.name) {
		w.keepDiverged(rec)
	}
	if w.files.discarded && !rec.Unproven() {
		w.invalidateReplica(rec)
		w.files.discarded = false
	}
	if err := w.checkFilled(rec); err != nil {
		return err
	}
	f := w.files
	if f.disk == nil {
		if rec.Made(w.name) && !f.rebuild {
			return errors.New("the backing store is missing")
		}
		f.disk = newDisk(c.Size, &Options{})
	}
	f.unfilled, f.rebuild, f.removed = f.isUnfilled(), false, false
	o := core.Options{Node: w.name, Incarnation: w.incarnation, Boot: w.bootID(), KeepLineage: true, MayFollow: w.permitLineage(rec),
		New: !rec.Made(w.name) || f.meta == nil && slices.Equal(c.Members(), []string{w.name}), SkipFlushes: true}
	if f.meta == nil {
		f.meta = &metaFile{}
	}
	w.replica = &openReplica{Member: core.New(o, f.known(), s.boot()), w: w, ops: map[uint64]func(){}}
	w.replica.UseFormat(clusterformat.Recovery)
	s.after(s.between(2*time.Millisecond, 50*time.Millisecond), w.replica.dial)
	return nil
}

func (w *worker) bootID() string { return fmt.Sprint("boot of ", w.incarnation) }

// close shuts the replica down cleanly.
func (w *worker) close() {
	if r := w.replica; r != nil {
		f, last := w.files, r.Last()
		clear(f.disk.since)
		f.meta.write(last)
		f.meta.durable.Clean = last.Boot == ""
		w.disconnect()
	}
}

func (w *worker) disconnect() {
	for r := w.replica; r != nil && len(r.peers) > 0; {
		r.hangUp(r.peers[0])
	}
	w.replica = nil
}

func continuedWithout(rec *storage.Volume, node string) bool {
	return !rec.Config.InSync(node) && rec.Config.Incarnation != "" && !rec.Unproven()
}

// divergence reports whether the replica may have acknowledged writes that the volume does not have.
func (w *worker) divergence(rec *storage.Volume) bool {
	f, known := w.files, w.files.known()
	switch {
	case f.disk == nil:
		return false
	case known.Config.UUID == "":
		return w.divergenceWithoutMetadata(rec)
	}
	overruled := known.Config.Lineage != rec.Config.Lineage || f.discarded && rec.Dropped[w.name] == 0
	return overruled && known.Diverged(w.name, &rec.Config) || rec.MayLackWritesOf(w.name, &known)
}

func (w *worker) divergenceWithoutMetadata(rec *storage.Volume) bool {
	c, own := &rec.Config, rec.Config.Other(w.name)
	return w.files.examined != c.Lineage && w.files.mayHaveData() &&
		(c.RolledBack() || rec.Forced != nil && !c.InSync(w.name) && (own == nil || own.State == core.NewCopy))
}

func (w *worker) keepDiverged(rec *storage.Volume) {
	if w.divergence(rec) {
		w.setAside(rec)
	}
}

func (w *worker) setAside(rec *storage.Volume) {
	w.s.count(replicaSetAside, "%s has %s", w.name, w.files)
	recoveries := w.s.seen[forcedQuorum] + w.s.seen[forcedPromotion] + w.s.seen[imagesRestored] + w.s.seen[nodeRenamed]
	w.s.check("ordinary failures set no replica aside", recoveries > 0, "%s has %s", w.name, w.files)
	w.files.removed = false
	w.spare = append(w.spare, w.files)
	w.files = &replicaFiles{rebuild: rec.Shown(w.name)}
}

func (w *worker) markExamined(rec *storage.Volume) {
	if (rec.Forced != nil || rec.Config.RolledBack()) && w.files.disk != nil {
		w.files.examined = rec.Config.Lineage
	}
}

func (w *worker) permitLineage(rec *storage.Volume) string {
	switch c, known := &rec.Config, w.files.known().Config; {
	case continuedWithout(rec, w.name):
		w.markExamined(rec)
		return c.Lineage
	case known.Lineage == c.Lineage:
		w.markExamined(rec)
	case known.UUID != "" || !w.files.mayHaveData():
	case w.divergenceWithoutMetadata(rec):
		return "none"
	default:
		return c.Lineage
	}
	return ""
}

func (w *worker) keepLeftovers(rec *storage.Volume) {
	c := &rec.Config
	w.unlisted = false
	if !w.leftover || rec.Dropped[w.name] != 0 {
		return
	}
	if !rec.Shown(w.name) && w.files.disk != nil {
		if !continuedWithout(rec, w.name) || w.s.state.Shared().Alive()[c.Primary] != c.Incarnation {
			w.unlisted = !w.files.isUnfilled() || w.unmarkIfFilled(rec)
			return
		}
		w.keepDiverged(rec)
	}
	w.leftover = false
}

// eraseDropped also models eraseRemovedReplica.
func (w *worker) eraseDropped(rec *storage.Volume) {
	at := rec.Dropped[w.name]
	if at == 0 {
		return
	}
	if known := w.files.known().Config; slices.Contains(known.Members(), w.name) && erasure.Outdated(at, known.Epoch) {
		w.files.removed = false
	} else {
		w.keepDiverged(rec)
		w.s.count(replicaErased, "%s has %s", w.name, w.files)
		w.files = &replicaFiles{}
		w.s.checkCopies("the erasure on " + w.name)
	}
	w.s.mustCommit(storage.ReplicaErased{UUID: w.s.volume, Node: w.name, Epoch: at})
}

func (w *worker) invalidateReplica(rec *storage.Volume) {
	c, known := &rec.Config, w.files.known().Config
	compared := known.UUID != "" && c.RolledBack() && known.Lineage != c.Lineage && known.Epoch < c.Epoch
	switch {
	case rec.Unproven():
		return
	case known.Epoch > c.Epoch && rec.Shown(w.name):
		if c.RolledBack() && known.Lineage != c.Lineage && c.Primary != w.name && w.files.disk != nil {
			w.setAside(rec)
		}
		return
	case compared && (c.InSync(w.name) && known.InSync(w.name) || c.CompletedIn(&known, w.name)):
		return
	case c.InSync(w.name) && compared:
	case c.InSync(w.name):
		w.invalidateLineage(c, &known)
		return
	case !rec.Shown(w.name):
		w.files.discarded = w.files.meta != nil
		return
	}
	switch diverged := w.divergence(rec); {
	case diverged && (compared || known.UUID == "") && !c.InSync(w.name):
	case diverged:
		w.setAside(rec)
	case known.InSync(w.name) && known.Lineage != c.Lineage && known.Epoch < c.Epoch && !c.InSync(w.name):
	default:
		w.markExamined(rec)
		w.files.meta = nil
	}
}

func (w *worker) invalidateLineage(c, known *core.Config) {
	same := known.Epoch == c.Epoch && known.Primary == c.Primary && known.Incarnation == c.Incarnation && slices.Equal(known.ISR, c.ISR)
	if known.UUID != "" && c.Primary != w.name && !same {
		w.files.meta.write(&core.Persist{Promised: c.Epoch, Lineage: "given-up", Config: c, Sync: true})
	}
}

func (w *worker) checkFilled(rec *storage.Volume) error {
	switch c, f := &rec.Config, w.files; {
	case !c.InSync(w.name) && !rec.Made(w.name) && f.disk == nil:
		f.unfilled = true
	case !f.isUnfilled() || w.unmarkIfFilled(rec) || !c.InSync(w.name):
	case len(c.ISR) == 1:
		return errors.New("the replica is unfilled")
	case f.known().Config.UUID == "":
		f.meta = nil
	}
	return nil
}

func (w *worker) hasJoined(rec *storage.Volume, known *core.Config) bool {
	c := &rec.Config
	if known.InSync(w.name) {
		return true
	}
	if rec.Unproven() || known.Lineage != c.Lineage {
		return false
	}
	was, is := known.Other(w.name), c.Other(w.name)
	leftAgain := was != nil && is != nil && is.State != core.NewCopy && is.Since > was.Since
	return leftAgain || c.InSync(w.name) && len(c.ISR) > 1
}

func (w *worker) unmarkIfFilled(rec *storage.Volume) bool {
	known := w.files.known()
	if known.Boot == "" || !w.hasJoined(rec, &known.Config) {
		return false
	}
	w.files.unfilled = false
	return true
}

// report returns what the worker reports about its replica, or nil.
func (w *worker) report(rec *storage.Volume) *ipc.VolumeReport {
	r := &ipc.VolumeReport{State: "standby", Unfilled: w.files.isUnfilled()}
	switch {
	case w.err != nil:
		r.State = "error"
		return r
	case w.replica == nil:
		return nil
	}
	st := w.replica.State()
	if st.Role == core.Serving {
		r.State = "serving"
	}
	if len(rec.Config.Members()) > 1 {
		r.Replica = &replica.State{Role: st.Role, Suspect: st.Suspect, Blank: st.Blank, Partial: st.Partial, Commit: st.Commit}
	}
	return r
}
