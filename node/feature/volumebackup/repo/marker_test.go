package repo

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

var otherCluster = Reader{Cluster: "other", Job: "job"}

// hookedStore calls before ahead of each operation, and fails the operation if that returns an error.
type hookedStore struct {
	objectstore.Store
	before func(operation, name string) error
}

func (s hookedStore) Put(ctx context.Context, name string, data []byte) error {
	if err := s.before("put", name); err != nil {
		return err
	}
	return s.Store.Put(ctx, name, data)
}

func (s hookedStore) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	if err := s.before("get", name); err != nil {
		return nil, err
	}
	return s.Store.Get(ctx, name, limit)
}

func (s hookedStore) Delete(ctx context.Context, name string) error {
	if err := s.before("delete", name); err != nil {
		return err
	}
	return s.Store.Delete(ctx, name)
}

// withHook returns the fixture's repository as another process uses it.
func (f *fixture) withHook(before func(operation, name string) error) *Repository {
	return &Repository{store: hookedStore{f.store, before}, key: f.key, renewEvery: time.Millisecond}
}

func deny(operations ...string) func(operation, name string) error {
	return func(operation, _ string) error {
		if slices.Contains(operations, operation) {
			return fs.ErrPermission
		}
		return nil
	}
}

func expectLeft(t *testing.T, err error, want ...string) {
	t.Helper()
	if inUse, ok := errors.AsType[*InUse](err); !ok || !slices.Equal(inUse.Left, want) || inUse.Reader != otherCluster {
		t.Fatalf("got %+v (%v), want a removal that leaves %v", inUse, err, want)
	}
}

func TestMarkerProtectsOnlyItsChain(t *testing.T) {
	f := newFixture(t, 4096, "a passphrase")
	f.change(0, 4096)
	unrelated, full := f.backUp("").ID, f.backUp("").ID
	read := f.backUp(full).ID
	all := []string{f.backUp(read).ID, read, full, unrelated}
	stop := f.Mark(t.Context(), read, otherCluster)
	expectLeft(t, f.RemoveUnread(t.Context(), all, false, nil), all...)
	f.check(all[0], f.volume.data)

	stop(false) // the job will try again
	expectLeft(t, f.RemoveUnread(t.Context(), all, true, nil), read, full)
	if f.check(read, f.volume.data); len(f.objects("manifests/*")) != 2 {
		t.Errorf("the manifests are %v", f.objects("manifests/*"))
	}
	must(t, f.RemoveUnread(t.Context(), all, false, []string{otherCluster.Job}))
	if left := f.objects("*/*"); len(left) > 0 {
		t.Errorf("the repository still has %v", left)
	}
}

func TestReaderThatStartsDuringTheRemovalKeepsItsBackup(t *testing.T) {
	f := newFixture(t, 4096, "")
	f.change(0, 4096)
	full := f.backUp("").ID
	id := f.backUp(full).ID
	remover := f.withHook(func(operation, _ string) error {
		if operation == "delete" {
			f.Mark(t.Context(), id, otherCluster)(false)
		}
		return nil
	})
	expectLeft(t, remover.RemoveUnread(t.Context(), []string{id, full}, true, nil), id, full)
	f.check(id, f.volume.data)
}

func TestMarkerExpiresWhateverTheClocksShow(t *testing.T) {
	for _, skew := range []time.Duration{-24 * time.Hour, 24 * time.Hour} {
		f := newFixture(t, 4096, "")
		ids := []string{f.backUp("").ID}
		name, renewed := markerName(ids[0], otherCluster.Job), time.Now().Add(skew)
		renew := func(string, string) error {
			renewed = renewed.Add(time.Second)
			return f.putJSON(t.Context(), name, name, marker{Cluster: otherCluster.Cluster, Renewed: renewed})
		}
		must(t, renew("", ""))
		expectLeft(t, f.withHook(renew).RemoveUnread(t.Context(), ids, false, nil), ids...)
		must(t, f.withHook(deny()).RemoveUnread(t.Context(), ids, false, nil))
	}
}

func TestMarkerIsRenewed(t *testing.T) {
	f := newFixture(t, 4096, "")
	puts := make(chan struct{}, 3)
	stop := f.withHook(func(string, string) error {
		select {
		case puts <- struct{}{}:
		default:
		}
		return nil
	}).Mark(t.Context(), f.backUp("").ID, otherCluster)
	for range 3 {
		<-puts
	}
	if stop(true); len(f.objects(markerDir+"/*")) > 0 {
		t.Error("the marker was not deleted")
	}
}

func TestMarkersNeedNoRights(t *testing.T) {
	for _, denied := range [][]string{{"delete"}, {"put", "delete"}} {
		f := newFixture(t, 4096, "")
		id := f.backUp("").ID
		f.withHook(deny(denied...)).Mark(t.Context(), id, otherCluster)(true)
		// The removal itself must work in a full repository.
		must(t, f.withHook(deny("put")).RemoveUnread(t.Context(), []string{id}, false, nil))
	}
}

// A new leader does not know how far the previous attempts have come.
func TestRepeatedRemovalNamesThePartlyDeletedBackup(t *testing.T) {
	ctx, f := t.Context(), newFixture(t, 4096, "")
	f.change(0, 4096)
	ids := []string{f.backUp("").ID, f.backUp("").ID, f.backUp("").ID}
	must(t, f.Remove(ctx, ids[0]))
	f.replace(manifestName(ids[1]), nil)
	err := f.withHook(deny("delete")).RemoveUnread(ctx, ids, true, nil)
	if interrupted, ok := errors.AsType[*Interrupted](err); !ok || interrupted.Backup != ids[1] {
		t.Errorf("got %+v, want the backup %s", interrupted, ids[1])
	}
}
