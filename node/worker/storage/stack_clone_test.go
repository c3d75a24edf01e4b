package storage

import (
	"errors"
	"os"
	"testing"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/snap"
	"github.com/blockhouse-san/blockhouse/internal/env"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestCloneMapOverridesTheRecord(t *testing.T) {
	const size = 1 << 20
	w := (&worker{log: zap.NewNop()}).connect()
	w.cfg.DataDir, w.snapshots.space = t.TempDir(), &snap.Space{Free: func() int64 { return 1 << 30 }}
	if err := os.MkdirAll(w.cfg.VolumeDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	first, added, here := uuid.NewString(), uuid.NewString(), []string{"n1"}
	for _, c := range []struct {
		name, id      string
		made, filling []string
		want          error // of the open, or of a read while the snapshot is unreachable
	}{
		{"a lost map", first, here, here, os.ErrNotExist},
		{"a first replica", first, nil, here, block.ErrUnreachable},
		{"its disk is older than the record", first, here, nil, block.ErrUnreachable},
		{"an added replica", added, nil, nil, nil},
		{"its record is restored or adopted", added, here, here, nil},
	} {
		store, err := mem.New(size, 512)
		if err != nil {
			t.Fatal(err)
		}
		d, err := w.clones.withClone(t.Context(), "n1", &fsmstorage.Volume{Config: replica.Config{UUID: c.id}, Copies: c.made,
			Filling: c.filling, Source: &fsmstorage.Source{Origin: fsmstorage.Origin{Volume: uuid.NewString()}, Size: size}}, store)
		if err == nil {
			err = errors.Join(d.ReadAt(t.Context(), make([]byte, 512), 0), d.Close())
		}
		if !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.want)
		}
	}
}

func TestClonePausesBeforeSnapshotsAreEvicted(t *testing.T) {
	const margin = 512 << 20
	errRan := errors.New("the step ran")
	for free, want := range map[int64]error{2 * margin: block.ErrNoSpace, 3 * margin: errRan} {
		w := (&worker{clock: env.Real{}}).connect()
		w.snapshots.space = &snap.Space{Margin: margin, Free: func() int64 { return free }}
		if err := (&cloneFiller{service: &w.clones}).pace(t.Context(), func() error { return errRan }); !errors.Is(err, want) {
			t.Errorf("with %d free bytes: got %v, want %v", free, err, want)
		}
	}
}
