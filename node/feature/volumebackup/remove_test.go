package volumebackup

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// emptySource is a snapshot without data.
type emptySource struct{ repo.Source }

func (emptySource) Info() block.Info { return block.Info{Size: 1 << 20, BlockSize: 512} }

func (emptySource) Extents(context.Context, int64, int64) ([]block.Extent, error) { return nil, nil }

// A full backup may lose an object after an incremental backup has checked it.
func TestRetentionKeepsTheLastRestorableBackup(t *testing.T) {
	t.Run("lost objects", func(t *testing.T) { checkRetention(t, false, os.RemoveAll) })
	t.Run("changed byte", func(t *testing.T) {
		checkRetention(t, true, func(dir string) error {
			parts, err := filepath.Glob(filepath.Join(dir, "*"))
			must(t, err)
			data, err := os.ReadFile(parts[0])
			must(t, err)
			data[len(data)/2] ^= 1
			return os.WriteFile(parts[0], data, 0o600)
		})
	})
}

// checkRetention expires a good backup after spoil has damaged the parts of the newer full backup.
func checkRetention(t *testing.T, verify bool, spoil func(dir string) error) {
	ctx, dir, volume := t.Context(), t.TempDir(), repo.Volume{Name: "db", UUID: uuid.NewString(), Replicas: 1}
	store, err := objectstore.New(objectstore.Config{Location: dir})
	must(t, err)
	access, _, err := repo.Init(ctx, store, "")
	must(t, err)
	r, err := repo.Open(ctx, store, access)
	must(t, err)
	transfer := r.Transfer(0, func(repo.Progress) {})
	write := func(parent string) string {
		w, err := transfer.Write(ctx, repo.Manifest{ID: repo.NewID(time.Now(), volume.UUID), Time: time.Now(), Volume: volume},
			emptySource{}, repo.Base{Parent: parent, Changed: emptySource{}.Extents})
		must(t, err)
		return w.ID
	}
	old, full := write(""), write("")
	expireAfter := func(latest string) error {
		steps := []step{{Kind: stepRemove, Backup: latest, Remove: []string{old}}}
		if verify {
			steps = append([]step{{Kind: stepVerify, Backup: latest}}, steps...)
		}
		for _, s := range steps {
			if err := (&execution{step: s}).use(ctx, transfer); err != nil {
				return err
			}
		}
		return nil
	}
	incremental := write(full)
	must(t, spoil(filepath.Join(dir, "data", full)))
	err = expireAfter(incremental)
	if damage, ok := errors.AsType[*repo.Damage](err); !ok || damage.Backup != full {
		t.Errorf("got %v, want the damage of %s", err, full)
	}
	if _, err := r.Manifest(ctx, old); err != nil {
		t.Fatalf("the only restorable backup was removed: %v", err)
	}
	must(t, expireAfter(write("")))
	if _, err := r.Manifest(ctx, old); !errors.Is(err, repo.ErrNotFound) {
		t.Errorf("the expired backup was not removed: %v", err)
	}
}
