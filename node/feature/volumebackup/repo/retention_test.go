package repo

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/volume/keeprule"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

func TestRetention(t *testing.T) {
	// A word is the ID of a backup and that of its parent. Backups with capital letters are manual. The
	// words are in the order of their times, which are ten days apart. The string sequence lists the
	// backups that have a sequence number, in that order.
	for name, tc := range map[string]struct {
		backups, sequence, damaged string
		rules                      keeprule.Rules
		latest, want               string
	}{
		"needed parents":        {"a ba cb d ed", "", "", keeprule.Rules{Newest: 3}, "e", ""},
		"whole chain":           {"a ba cb d ed", "", "", keeprule.Rules{Newest: 2}, "e", "cba"},
		"parent of the latest":  {"a ba cb d ed", "", "", keeprule.Rules{Newest: 1}, "e", "cba"},
		"manual dependent":      {"a Ba cB d", "", "", keeprule.Rules{Newest: 1}, "d", "c"},
		"damage":                {"a b c dc e", "", "c", keeprule.Rules{Newest: 2}, "e", "a"},
		"latest is not listed":  {"a b c", "", "", keeprule.Rules{Newest: 1}, "d", ""},
		"clock was ahead":       {"d e f a b c", "abcdef", "", keeprule.Rules{Newest: 3}, "f", "abc"},
		"clock was behind":      {"c d a b e", "abcde", "", keeprule.Rules{Newest: 3}, "e", "ab"},
		"ahead, without number": {"d e f a b c", "", "", keeprule.Rules{Newest: 3}, "f", "a"},
		"after the upgrade":     {"c d e a b", "cde", "", keeprule.Rules{Newest: 3}, "e", "ab"},
		"monthly":               {"a b c d e f g", "", "", keeprule.Rules{Newest: 1, Monthly: 3}, "g", "abde"},
		"monthly and damaged":   {"a b c d e f g", "", "f", keeprule.Rules{Newest: 1, Monthly: 2}, "g", "abcd"},
		"weekly needs a parent": {"a ba cb d", "", "", keeprule.Rules{Newest: 1, Weekly: 2}, "d", ""},
	} {
		var c Catalog
		for i, word := range strings.Fields(tc.backups) {
			c = append(c, Entry{Manifest: Manifest{ID: word[:1], Parent: word[1:],
				Time: time.Date(2026, 1, 5+10*i, 0, 0, 0, 0, time.UTC), Sequence: uint64(strings.Index(tc.sequence, word[:1]) + 1)}})
		}
		c.MarkDamaged(map[string]*Damage{tc.damaged: {}})
		got := c.Expired(func(e Entry) bool { return e.ID >= "a" }, tc.rules, time.UTC, tc.latest)
		if strings.Join(got, "") != tc.want {
			t.Errorf("%s: removes %v, want %s", name, got, tc.want)
		}
	}
}

// hidingStore fails the reads of one manifest, and leaves its backup out of the listing of one directory.
type hidingStore struct {
	objectstore.Store
	id, unlistedIn string
	getErr         error
}

func (s hidingStore) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	if name == manifestName(s.id) && s.getErr != nil {
		return nil, s.getErr
	}
	return s.Store.Get(ctx, name, limit)
}

func (s hidingStore) List(ctx context.Context, dir string) ([]objectstore.Entry, error) {
	entries, err := s.Store.List(ctx, dir)
	return slices.DeleteFunc(entries, func(e objectstore.Entry) bool { return dir == s.unlistedIn && e.Name == s.id }), err
}

func TestCatalogNeverLosesABackupSilently(t *testing.T) {
	f := newFixture(t, 4096, "")
	id := f.backUp(f.backUp("").ID).ID
	for _, tc := range []struct {
		unlistedIn string
		getErr     error
		problem    string
	}{
		{manifestDir, nil, ""},
		{dataDir, nil, ""},
		{"", objectstore.ErrNotFound, problemListed},
		{dataDir, objectstore.ErrNotFound, problemListed},
		{manifestDir, objectstore.ErrNotFound, problemMissing},
	} {
		c, err := (&Repository{store: hidingStore{f.store, id, tc.unlistedIn, tc.getErr}}).List(t.Context(), id)
		must(t, err)
		e, problem := c.Find(id), ""
		if e != nil && e.ManifestDamage() != nil {
			problem = e.ManifestDamage().Problem
		}
		if e == nil || e.Independent || problem != tc.problem || e.MayReturn() != (problem == problemListed) {
			t.Errorf("%+v: got %+v", tc, e)
		}
	}
}

func TestSequenceContinuesFromTheRepository(t *testing.T) {
	f := newFixture(t, 4096, "")
	var ids []string
	write := func(r *Repository, first, want uint64) (unreadable Catalog) {
		t.Helper()
		m := f.next()
		m.Sequence = first
		sequence, unreadable, err := r.Survey(t.Context(), m, "")
		if err != nil || sequence != want {
			t.Fatalf("the sequence is %d, want %d: %v", sequence, want, err)
		}
		m.Sequence = sequence
		_, err = f.try(m, "")
		must(t, err)
		ids = append(ids, m.ID)
		return unreadable
	}
	write(f.Repository, 0, 0)
	write(f.Repository, 1, 1)
	write(f.Repository, 1, 2)
	write(f.Repository, 0, 3) // a restored cluster has an older format
	if got := write(&Repository{store: hidingStore{f.store, ids[3], "", errOutage}}, 1, 4); len(got) > 0 {
		t.Errorf("an outage counts as damage: %+v", got)
	}
	f.replace(manifestName(ids[4]), nil)
	if got := write(f.Repository, 1, 5); len(got) != 1 || got[0].ID != ids[4] || !got[0].Independent {
		t.Errorf("the lost manifest of %s is not reported: %+v", ids[4], got)
	}
}
