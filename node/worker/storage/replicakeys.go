package storage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumekey"
)

// replicaKeys gives access to the key files of the node's encrypted replicas.
type replicaKeys struct {
	command volumekey.Command
	masters atomic.Pointer[[]seal.Key] // nil until the control process has sent some
	files   sync.Mutex                 // serializes all access to key files
	state   string                     // the JSON of masters; used only by the work goroutine
}

// errMastersPending means that the control process has not sent the master keys.
var errMastersPending = errors.New("this node has not received the cluster's master keys yet")

// updateMasterKeys takes the master keys from a state. If they are new, it reseals the key files
// in the background.
func (w *worker) updateMasterKeys(ctx context.Context, want *desired) {
	state := want.features[volumekey.Feature]
	if len(state) == 0 || string(state) == w.keys.state {
		return
	}
	w.keys.state = string(state)
	var masters []seal.Key
	if err := json.Unmarshal(state, &masters); err != nil {
		w.log.Error("cannot decode the master keys of encrypted volumes", zap.Error(err))
	} else if len(masters) > 0 {
		w.keys.masters.Store(&masters)
		w.wg.Go(func() { w.resealKeyFiles(ctx) })
	}
}

// retryReseal is the retry interval for key files whose secret is not available.
const retryReseal = 5 * time.Second

// resealKeyFiles applies the current secret to all key files. That includes the files of deleted
// volumes, which would otherwise become unreadable when the operator discards an earlier secret.
func (w *worker) resealKeyFiles(ctx context.Context) {
	for logged := ""; ctx.Err() == nil; {
		files, err := w.keys.resealAll(ctx, w.cfg.VolumeDir())
		switch {
		case err == nil && w.keys.command.Line != "":
			w.log.Info("all key files use the current secret", zap.Int("files", files))
		case err != nil && err.Error() != logged:
			logged = err.Error()
			w.log.Warn("cannot reseal all key files", zap.Error(err))
		}
		// The operator can fix the command and its output without restarting the worker.
		fixable := errors.Is(err, volumekey.ErrCommand) || errors.Is(err, volumekey.ErrNoSecret)
		if !fixable || w.keys.command.Line == "" || w.clock.Sleep(ctx, retryReseal) != nil {
			return
		}
	}
}

// resealAll reseals the key files in dir and those of its set-aside replicas, and returns their number.
func (r *replicaKeys) resealAll(ctx context.Context, dir string) (int, error) {
	files, err := volumekey.List(dir)
	setAside, _ := os.ReadDir(filepath.Join(dir, setAsideDir)) // most nodes do not have the directory
	for _, e := range setAside {
		more, _ := volumekey.List(filepath.Join(dir, setAsideDir, e.Name())) // it may have been discarded
		files = append(files, more...)
	}
	if err != nil || len(files) == 0 {
		return 0, err
	}
	keys, err := r.current(ctx)
	if err != nil {
		return 0, err
	}
	for _, f := range files {
		r.files.Lock()
		if e := f.Reseal(keys); e != nil && !errors.Is(e, fs.ErrNotExist) {
			err = errors.Join(err, fmt.Errorf("%s: %w", f.Path(), e))
		}
		r.files.Unlock()
	}
	return len(files), err
}

func (r *replicaKeys) current(ctx context.Context) (volumekey.Keys, error) {
	masters := r.masters.Load()
	if masters == nil {
		return volumekey.Keys{}, errMastersPending
	}
	secrets, err := r.command.Secrets(ctx)
	return volumekey.Keys{Masters: *masters, Secrets: secrets}, err
}

// load returns the key in f. If create is set, it first creates a missing file.
func (r *replicaKeys) load(ctx context.Context, f volumekey.File, create bool) (seal.Key, error) {
	keys, err := r.current(ctx)
	if err != nil {
		return nil, err
	}
	r.files.Lock()
	defer r.files.Unlock()
	if create {
		if err := f.Create(keys); err != nil && !errors.Is(err, fs.ErrExist) {
			return nil, err
		}
	}
	return f.Load(keys)
}

// copy stores the key in from in the key file of another volume.
func (r *replicaKeys) copy(ctx context.Context, from, to volumekey.File) error {
	keys, err := r.current(ctx)
	if err != nil {
		return err
	}
	r.files.Lock()
	defer r.files.Unlock()
	return from.CopyTo(to, keys)
}

// destroy destroys the key of a replica, if it has one.
func (r *replicaKeys) destroy(f volumekey.File) error {
	if !f.Encrypted() {
		return nil
	}
	r.files.Lock()
	defer r.files.Unlock()
	return f.Destroy()
}
