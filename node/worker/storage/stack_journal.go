package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/atomic"
	"github.com/blockhouse-san/blockhouse/block/file"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// withJournal stacks the atomic write journal on a backing store and undoes any write that the
// previous process left incomplete. If the journal cannot be created, the volume simply has no
// atomic writes. An existing journal that cannot be applied is an error, because the store may
// contain a torn write.
func (s deviceStack) withJournal(ctx context.Context, v *fsmstorage.Volume, d block.Device) (block.Device, error) {
	if d.Info().Caps.ReadOnly || v.Reaches() { // the next node to serve it would not have the journal
		return d, nil
	}
	id, err := uuid.Parse(v.Config.UUID)
	if err != nil {
		return nil, fmt.Errorf("open the atomic write journal: %w", err)
	}
	path := s.journalPath(v.Config.UUID)
	log := s.log.With(zap.String("volume", v.Name), zap.String("journal", path))
	j, err := s.openJournal(ctx, path)
	if errors.Is(err, errNoJournal) {
		if empty, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL, 0o600); err == nil { // for checkJournalPresent
			_ = empty.Close()
		}
		log.Warn("atomic writes are disabled for this volume", zap.Error(err))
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
		return nil, fmt.Errorf("journal %s: %w; to serve the volume although it may contain a partial "+
			"write: mv %s %s.old", path, err, path, path)
	}
	if off, n := a.Undone(); n > 0 {
		log.Warn("rolled back an interrupted atomic write", zap.Int64("offset", off), zap.Int64("bytes", n))
	}
	return a, nil
}

// checkJournalPresent returns an error if the data file of an existing replica has been separated from
// its journal (SAFETY §1.54). Only a volume with one replica has atomic writes. An operator gives a
// journal up by leaving an empty file in its place, or by renaming it to end in ".old".
func (f volumeFiles) checkJournalPresent(node string, v *fsmstorage.Volume) error {
	path := f.journalPath(v.Config.UUID)
	if !v.Made(node) || v.Store != "" || len(v.Config.Members()) > 1 {
		return nil
	}
	for _, p := range []string{path, path + ".old"} {
		if _, err := os.Lstat(p); !errors.Is(err, fs.ErrNotExist) {
			return nil //nolint:nilerr // opening the journal reports any other error
		}
	}
	return fmt.Errorf("journal %s is missing; restore it together with all other files %s, or to serve the volume "+
		"although it may contain a partial write: touch %[1]s", path, f.path(v.Config.UUID, ".*"))
}

// errNoJournal means that no journal exists and none can be created.
var errNoJournal = errors.New("cannot create the atomic write journal")

// openJournal opens a journal, or creates it if it is missing or empty. Journal writes are durable on
// their own, and the page cache is used to avoid alignment requirements.
func (s deviceStack) openJournal(ctx context.Context, path string) (*file.File, error) {
	o := file.Options{Cache: file.Buffered, Logger: s.log}
	st, err := os.Stat(path)
	if err == nil && st.Size() > 0 {
		return file.Open(path, o)
	}
	if err == nil { // creation was interrupted, or an operator gave the journal up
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

// journalFiles lists the files of the journal layer.
func (f volumeFiles) journalFiles(uuid string) []string { return []string{f.journalPath(uuid)} }
