package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/atomic"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/store"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// storePath returns the path of a volume's data file. sumsPath and journalPath return the paths of
// its checksums and its atomic write journal. Those two are in the node's volume directory even
// when the data is stored elsewhere.
func (w *worker) storePath(uuid string) string {
	return filepath.Join(w.cfg.VolumeDir(), uuid+".img")
}

func (w *worker) sumsPath(uuid string) string {
	return filepath.Join(w.cfg.VolumeDir(), uuid+".crc")
}

func (w *worker) journalPath(uuid string) string {
	return filepath.Join(w.cfg.VolumeDir(), uuid+".img.atomic")
}

// markerPath returns the path of a volume's file.SyncMarker.
func (w *worker) markerPath(uuid string) string {
	return filepath.Join(w.cfg.RunDir, "syncs", uuid)
}

func (w *worker) fileOptions(blockSize int) file.Options {
	o := file.Options{BlockSize: blockSize, Logger: w.log, Room: w.room}
	switch w.cfg.Storage.Cache {
	case "sync":
		o.Cache = file.Sync
	case "buffered":
		o.Cache = file.Buffered
	}
	return o
}

// openStore creates the backing store of a new replica or opens an existing one. Once the replica
// has existed, a missing backing store is never recreated, because that would replace the user's
// data with an empty disk.
func (w *worker) openStore(ctx context.Context, node string, v *fsmstorage.Volume, marker *file.SyncMarker) (block.Device, error) {
	making := !v.Made(node)
	var d block.Device
	var err error
	if v.Store != "" {
		d, err = w.openGiven(ctx, v, making)
	} else {
		d, err = w.openOwn(node, v, making, marker)
	}
	if err != nil {
		return nil, err
	}
	if err := w.sameLV(v, d); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	w.keepInactive(ctx, lvOf(d))
	if v.Integrity {
		s, err := w.withSums(ctx, v, d, making)
		if err != nil {
			return nil, errors.Join(err, d.Close())
		}
		d = s
	}
	// The journal is stacked above the checksums, so that restored data gets matching checksums and
	// saved data has been verified. If it were below them, an undo would leave old data under new
	// checksums, which is corruption.
	a, err := w.withJournal(ctx, v, d)
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return a, nil
}

func (w *worker) openOwn(node string, v *fsmstorage.Volume, making bool, marker *file.SyncMarker) (block.Device, error) {
	path, o := w.storePath(v.Config.UUID), w.fileOptions(v.Config.BlockSize)
	if o.Marker = marker; making {
		return w.makeOwn(path, v.Config.Size, o)
	}
	f, err := w.openPath(path, false, v.Config.Size, o)
	if err != nil {
		return nil, err // not a nil *File in an interface
	}

	// A replica grows before the record shows the new size. A replica that was offline grows when
	// it returns.
	least, err := w.leastSize(node, v)
	if got := f.Info().Size; err == nil && got < least {
		err = shortened(path, got, least, v)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// openPath opens a file that the worker owns. If making is set, it may create the file.
func (w *worker) openPath(path string, making bool, size int64, o file.Options) (*file.File, error) {
	f, err := file.Open(path, o)
	if errors.Is(err, fs.ErrNotExist) {
		if !making {
			return nil, fmt.Errorf("the store %s is missing; bring it back from where it went", path)
		}
		return file.Create(path, size, o)
	}
	if err != nil {
		return nil, err
	}
	if got := f.Info().Size; got != size && making {
		// Creation was interrupted, and no data has been written yet.
		if err := errors.Join(f.Close(), os.Remove(path)); err != nil {
			return nil, fmt.Errorf("make the store %s anew: %w", path, err)
		}
		return file.Create(path, size, o)
	}
	return f, nil
}

// openGiven opens a user-specified backing store. The store must exist, because a missing path
// means an unplugged disk or an unmounted filesystem.
func (w *worker) openGiven(ctx context.Context, v *fsmstorage.Volume, making bool) (block.Device, error) {
	u, err := storeurl.Parse(v.Store)
	if err != nil {
		return nil, err
	}
	if p := u.Base().Path; p != "" && u.Base().Scheme != storeurl.NBDUnix {
		if rel, err := filepath.Rel(w.cfg.VolumeDir(), p); err == nil && filepath.IsLocal(rel) {
			return nil, fmt.Errorf("open store %s: it lies in the folder of our own volumes", p)
		}
	}
	return store.Open(ctx, u, store.Options{BlockSize: v.Config.BlockSize, Size: v.Config.Size, Cache: w.fileOptions(0).Cache,
		New: making, Logger: w.log, Room: w.room, LVM: w.logical(v)})
}

// adoptMark is the suffix of a file that an operator creates next to a checksum file to allow
// rebuilding the checksums from the current data.
const adoptMark = ".adopt"

// withSums stacks the checksum layer on a backing store.
func (w *worker) withSums(ctx context.Context, v *fsmstorage.Volume, d block.Device, making bool) (block.Device, error) {
	id, err := uuid.Parse(v.Config.UUID)
	if err != nil {
		return nil, fmt.Errorf("checksums: %w", err)
	}
	path, size := w.sumsPath(v.Config.UUID), d.Info().Size
	_, noMark := os.Stat(path + adoptMark)
	adopt, full := noMark == nil, false
	if making && !adopt {
		if full, err = filled(ctx, v, d); err != nil {
			return nil, fmt.Errorf("checksums: %w", err)
		}
		if full {
			if s := w.keptSums(ctx, v, d, id); s != nil {
				return s, nil
			}
		}
	}
	if making || adopt {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("make checksums anew: %w", err)
		}
	}
	// The checksums go through the page cache, so they stay complete if this process crashes.
	side, err := w.openPath(path, making || adopt, integrity.SideSize(size), file.Options{Cache: file.Buffered, Logger: w.log})
	if err != nil {
		return nil, fmt.Errorf("checksums: %w; to have them made anew from the data as they are: touch %s%s", err, path, adoptMark)
	}
	if making || adopt {
		// A backing store that already holds data is read once to compute the checksums.
		err = integrity.Format(ctx, side, size, id, adopt || full)
		if err == nil && adopt {
			w.log.Warn("checksums are made anew from the data as they are", zap.String("volume", v.Name))
			if err = os.Remove(path + adoptMark); err == nil {
				err = file.SyncDir(w.cfg.VolumeDir())
			}
		}
	}
	var s *integrity.Device
	if err == nil {
		s, err = integrity.Open(ctx, d, side, w.sumsOptions(v, id))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("checksums %s: %w; to have them made anew from the data as they are: touch %s%s", path, err, path, adoptMark), side.Close())
	}
	return s, nil
}

// withJournal stacks the atomic write journal on a backing store and undoes any write that the
// previous process left incomplete. If the journal cannot be created, the volume simply has no
// atomic writes. An existing journal that cannot be applied is an error, because the store may
// contain a torn write.
func (w *worker) withJournal(ctx context.Context, v *fsmstorage.Volume, d block.Device) (block.Device, error) {
	if d.Info().Caps.ReadOnly || v.Reaches() { // the next node to serve it would not have the journal
		return d, nil
	}
	id, err := uuid.Parse(v.Config.UUID)
	if err != nil {
		return nil, fmt.Errorf("journal of atomic writes: %w", err)
	}
	path := w.journalPath(v.Config.UUID)
	log := w.log.With(zap.String("volume", v.Name), zap.String("journal", path))
	j, err := w.openJournal(ctx, path)
	if errors.Is(err, errNoJournal) {
		log.Warn("the volume has no atomic writes", zap.Error(err))
		return d, nil
	}
	var a *atomic.Device
	if err == nil {
		if a, err = atomic.Open(ctx, d, j, id); err != nil {
			err = errors.Join(err, j.Close())
		}
	}
	switch {
	case err == nil:
	case errors.Is(err, file.ErrInUse) || errors.Is(err, block.ErrUnreachable): // possibly transient
		return nil, fmt.Errorf("journal %s: %w", path, err)
	default:
		return nil, fmt.Errorf("journal %s: %w; to serve the volume with what a write that was cut off left behind: mv %s %s.old", path, err, path, path)
	}
	if off, n := a.Undone(); n > 0 {
		log.Warn("an atomic write that was cut off was undone", zap.Int64("offset", off), zap.Int64("bytes", n))
	}
	return a, nil
}

// errNoJournal means that no journal exists and none can be created.
var errNoJournal = errors.New("its journal cannot be made")

// openJournal opens a journal, or creates it if it is missing. The volume may predate journals, and
// a lost journal can only be replaced. Journal writes are durable on their own, and the page cache
// is used to avoid alignment requirements.
func (w *worker) openJournal(ctx context.Context, path string) (*file.File, error) {
	o := file.Options{Cache: file.Buffered, Logger: w.log}
	st, err := os.Stat(path)
	if err == nil && st.Size() > 0 {
		return file.Open(path, o)
	}
	if err == nil { // creation was interrupted
		err = os.Remove(path)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	j, err := file.Create(path, atomic.JournalSize, o)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoJournal, err)
	}
	if err := atomic.Format(ctx, j); err != nil {
		return nil, errors.Join(fmt.Errorf("%w: %w", errNoJournal, err), j.Close(), os.Remove(path))
	}
	return j, nil
}

// eraseStore removes a deleted volume's files from the node's directories. It leaves a
// user-specified backing store alone.
func (w *worker) eraseStore(id string) (err error) {
	found := false
	for _, p := range []string{w.storePath(id), w.sumsPath(id), w.sumsPath(id) + adoptMark, w.journalPath(id),
		w.markerPath(id), w.replicaPath(id), w.replicaPath(id) + ".new", w.labelPath(id), w.suspectPath(id), w.lvPath(id)} {
		switch e := os.Remove(p); {
		case e == nil:
			found = true
		case !errors.Is(e, fs.ErrNotExist):
			err = errors.Join(err, e)
		}
	}
	if found {
		err = errors.Join(err, file.SyncDir(w.cfg.VolumeDir()))
		w.log.Info("erased what lay here of a removed volume", zap.String("uuid", id))
	}
	return err
}

// OnScrub queues a request to start or stop verifying a replica or comparing the replicas.
func (w *worker) OnScrub(s ipc.Scrub) {
	w.mu.Lock()
	w.mu.scrub = append(w.mu.scrub, s)
	w.mu.Unlock()
	w.poke()
}

// scrubs carries out the scrub requests from the control process.
func (w *worker) scrubs(asked []ipc.Scrub) {
	for _, s := range asked {
		log := w.log.With(zap.String("volume", s.UUID), zap.Bool("copies", s.Copies))
		v := w.vols[s.UUID]
		if v == nil || v.member == nil {
			log.Warn("a volume that is not open cannot be verified")
			continue
		}
		start, stop := comparison(v.member.rep, s)
		if !s.Compares() {
			d := sumsOf(v.dev())
			if d == nil {
				log.Warn("a volume without checksums cannot be verified")
				continue
			}
			start, stop = func(rate int64) error { return d.StartScrub(rate, func(integrity.Scrub) { w.poke() }) }, d.StopScrub
		}
		if s.Stop {
			stop()
		} else if err := start(s.Rate); err != nil {
			log.Warn("the volume is not verified", zap.Error(err))
		} else {
			log.Info("the volume is verified", zap.Int64("bytes_per_second", s.Rate))
		}
	}
}

// sumsOf returns the checksum layer in a device stack, or nil.
func sumsOf(d block.Device) *integrity.Device {
	for {
		switch x := d.(type) {
		case *integrity.Device:
			return x
		case block.Wrapper:
			d = x.Inner()
		default:
			return nil
		}
	}
}

// fileOf returns the file or disk below a device, or nil.
func fileOf(d block.Device) *file.File {
	for {
		switch x := d.(type) {
		case *file.File:
			return x
		case block.Wrapper:
			d = x.Inner()
		default:
			return nil
		}
	}
}

// engineOf returns the name of the I/O engine of a file or disk backing store. The result is "aio"
// only if every layer above the file passes asynchronous commands on.
func engineOf(d block.Device) string {
	if fileOf(d) == nil {
		return ""
	}
	if s, ok := d.(block.ReadStarter); ok && s.StartsReads() {
		return "aio"
	}
	return "threads"
}

// whyCached returns why a store uses the page cache against its configuration, or "".
func whyCached(d block.Device) string {
	if f := fileOf(d); f != nil && f.WhyCached() != nil {
		return f.WhyCached().Error()
	}
	return ""
}

func checksOf(d block.Device) *integrity.Stats {
	i := sumsOf(d)
	if i == nil {
		return nil
	}
	r := i.Stats()
	r.Verified = 0
	if p := r.Scrub.Size / 100; p > 0 && r.Scrub.State == "running" {
		r.Scrub.Done = r.Scrub.Done / p * p
	}
	return &r
}

// sameReports reports whether two lists of reports are equal in everything that the control process
// needs immediately.
func sameReports(a, b []ipc.VolumeReport) bool {
	return ipc.Same(a, b) || slices.EqualFunc(a, b, sameReport)
}

func sameReport(a, b ipc.VolumeReport) bool {
	if a == b {
		return true
	}
	ca, cb := a.Checks, b.Checks
	if !sameReplica(a.Replica, b.Replica) {
		return false
	}
	a.Checks, b.Checks, a.Replica, b.Replica = nil, nil, nil, nil
	if a != b || (ca == nil) != (cb == nil) {
		return false
	}
	return ca == nil || fmt.Sprintf("%+v", *ca) == fmt.Sprintf("%+v", *cb)
}
