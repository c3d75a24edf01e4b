package repo

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

func emptyRepository(t *testing.T, passphrase string) *Repository {
	t.Helper()
	store, err := objectstore.New(objectstore.Config{Location: t.TempDir()})
	must(t, err)
	access, _, err := Init(t.Context(), store, passphrase)
	must(t, err)
	r, err := Open(t.Context(), store, access)
	must(t, err)
	return r
}

func TestOnlyThePassphraseOpensASave(t *testing.T) {
	ctx, save, file := t.Context(), Save{Cluster: uuid.NewString(), Run: "1"}, []byte("two\nlines")
	if _, err := emptyRepository(t, "").WriteSave(ctx, save, file); !errors.Is(err, ErrNotEncrypted) {
		t.Errorf("without encryption: got %v", err)
	}
	r := emptyRepository(t, "passphrase")
	save, err := r.WriteSave(ctx, save, file)
	must(t, err)
	object, err := r.store.Get(ctx, saveFileDir+"/"+save.ID, maxDocument)
	must(t, err)
	got, key, err := UnlockSave(object, "passphrase")
	if err != nil || !IsSave(object) || !bytes.Equal(got, file) || key != SavePassphrase(r.key) {
		t.Errorf("got %q, %v", got, err)
	}
	if _, _, err := UnlockSave(object, "another one"); !errors.Is(err, ErrPassphrase) {
		t.Errorf("with a wrong passphrase: got %v", err)
	}
	if _, err := r.ReadSave(ctx, "../"+headerName); err == nil {
		t.Error("an object that is not a save was read")
	}
}

// TestSavesExpireWithTheirBackups lets the clock run backward.
func TestSavesExpireWithTheirBackups(t *testing.T) {
	ctx, r, cluster, now := t.Context(), emptyRepository(t, "passphrase"), uuid.NewString(), time.Now()
	write := func(cluster, schedule string, run int) Save {
		now = now.Add(-time.Hour)
		s, err := r.WriteSave(ctx, Save{Cluster: cluster, Schedule: schedule, Run: fmt.Sprint(schedule, run), Time: now}, []byte("x"))
		must(t, err)
		return s
	}
	expire := func(latest Save, want ...Save) {
		t.Helper()
		_, err := r.ExpireSaves(ctx, latest)
		must(t, err)
		got, err := r.Saves(ctx)
		must(t, err)
		files, err := r.store.List(ctx, saveFileDir)
		must(t, err)
		for _, s := range want {
			if !slices.ContainsFunc(got, func(x Save) bool { return x.ID == s.ID }) || len(got) != len(want) || len(files) != len(want) {
				t.Fatalf("got %v and %d files, want %v", got, len(files), want)
			}
		}
	}
	foreign, weekly := write(uuid.NewString(), "nightly", 0), write(cluster, "weekly", 0)
	volume := uuid.NewString()
	m := Manifest{ID: NewID(now, volume), Cluster: cluster, Schedule: "nightly", Time: now,
		Volume: Volume{Name: "db", UUID: volume, Size: 1 << 20, BlockSize: 512, Replicas: 1}}
	must(t, r.putJSON(ctx, manifestName(m.ID), manifestName(m.ID), m))
	var s []Save
	for run := range 6 {
		s = append(s, write(cluster, "nightly", run))
	}
	if again := write(cluster, "nightly", 5); again.ID != s[5].ID {
		t.Errorf("a repeated run wrote %s", again.ID)
	}
	must(t, r.store.Put(ctx, saveDir+"/"+s[1].ID, []byte("damaged")))
	expire(s[5], foreign, weekly, s[0], s[1], s[3], s[4], s[5])
	// Some S3 servers keep listing the directory of a deleted backup.
	must(t, r.store.Put(ctx, partDir(m.ID)+"/part", nil))
	must(t, r.store.Delete(ctx, manifestName(m.ID)))
	expire(s[5], foreign, weekly, s[0], s[1], s[3], s[4], s[5])
	must(t, r.store.Delete(ctx, partDir(m.ID)+"/part"))
	if ids, err := listIDs(ctx, r.store, dataDir); err != nil || len(ids) != 1 {
		t.Fatalf("the directory is not listed: %v, %v", ids, err)
	}
	expire(s[5], foreign, weekly, s[1], s[3], s[4], s[5])
}
