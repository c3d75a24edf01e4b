package repo

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

// countingStore counts the different manifests that are read.
type countingStore struct {
	objectstore.Store
	names sync.Map
	reads atomic.Int64
}

func (s *countingStore) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	if _, again := s.names.LoadOrStore(name, true); !again && strings.HasPrefix(name, manifestDir) {
		s.reads.Add(1)
	}
	return s.Store.Get(ctx, name, limit)
}

// history is a repository with nightly backups of the volumes a and b, in chains of three.
type history struct {
	*Repository
	t        *testing.T
	counted  *countingStore
	cluster  string
	sequence uint64
	ids      map[string][]string // by volume, in the order of writing
	last     Save
}

var firstNight = time.Date(2026, 1, 1, 2, 0, 0, 5e8, time.UTC)

func night(n int) time.Time { return firstNight.AddDate(0, 0, n) }

func newHistory(t *testing.T, nights int) *history {
	t.Parallel()
	h := &history{Repository: emptyRepository(t, "passphrase"), t: t, cluster: uuid.NewString(), ids: map[string][]string{}}
	h.counted = &countingStore{Store: h.store}
	h.store = h.counted
	for n := range nights {
		h.backUp("a", night(n))
		h.backUp("b", night(n))
		h.save()
	}
	return h
}

func (h *history) backUp(volume string, at time.Time, changes ...func(*Manifest)) string {
	h.sequence++
	m := Manifest{ID: NewID(at, volume), Cluster: h.cluster, Schedule: "nightly", Time: at, Sequence: h.sequence,
		Volume: Volume{Name: volume, UUID: volume, Size: 1 << 20, BlockSize: 512}}
	if earlier := h.ids[volume]; len(earlier)%3 != 0 {
		m.Parent = earlier[len(earlier)-1]
	}
	for _, change := range changes {
		change(&m)
	}
	must(h.t, h.putJSON(h.t.Context(), manifestName(m.ID), manifestName(m.ID), m))
	h.ids[volume] = append(h.ids[volume], m.ID)
	return m.ID
}

func (h *history) save() {
	var err error
	h.last, err = h.WriteSave(h.t.Context(), Save{Cluster: h.cluster, Schedule: "nightly", Run: uuid.NewString()}, []byte("x"))
	must(h.t, err)
}

// reads requires that f reads a number of manifests.
func (h *history) reads(what string, want int, f func()) {
	h.t.Helper()
	h.counted.names.Clear()
	h.counted.reads.Store(0)
	if f(); h.counted.reads.Load() != int64(want) {
		h.t.Errorf("%s has read %d manifests, want %d", what, h.counted.reads.Load(), want)
	}
}

// recent requires that Recent reads and returns exactly the given backups.
func (h *history) recent(what string, s Selection, want ...[]string) {
	h.t.Helper()
	s.Cluster = h.cluster
	h.reads(what, len(slices.Concat(want...)), func() {
		c, err := h.Recent(h.t.Context(), s)
		must(h.t, err)
		for _, id := range slices.Concat(want...) {
			if c.Find(id) == nil {
				h.t.Errorf("%s: backup %s is missing", what, id)
			}
		}
	})
}

func TestRecentReadsTheNewestChains(t *testing.T) {
	h := newHistory(t, 11)
	a, b := h.ids["a"], h.ids["b"]
	h.recent("the newest", Selection{Volumes: []string{"a", "b", "without backups"}}, a[9:], b[9:])
	h.recent("an earlier time", Selection{Until: night(4).Add(time.Hour)}, a[3:5], b[3:5])
	h.recent("the second of a backup", Selection{Until: night(6).Add(-time.Millisecond)}, a[3:7], b[3:7])
	h.recent("further backups", Selection{Backups: []string{a[1], ""}, Complete: b[:1]}, a[:2], a[9:], b)

	must(t, h.store.Put(t.Context(), manifestName(a[9]), []byte("damaged")))
	h.recent("damage in the newest chain", Selection{}, a, b[9:])
}

func TestRecentFindsBackupsFromAWrongClock(t *testing.T) {
	h := newHistory(t, 12)
	a, b := h.ids["a"], h.ids["b"]
	saved := h.backUp("a", night(5).Add(time.Hour))
	h.save()
	unsaved := h.backUp("b", night(5).Add(time.Hour))
	h.recent("a clock that went back", Selection{}, a[9:], b[9:], []string{saved, unsaved})

	full := func(m *Manifest) { m.Parent = "" }
	for n := range 3 * unorderedWindow {
		h.backUp("manual", night(n), full)
	}
	manual := h.ids["manual"]
	reset := h.backUp("manual", time.Unix(0, 0), full)
	h.recent("a clock that was reset", Selection{}, a[9:], b[9:], []string{saved, unsaved, reset},
		manual[:unorderedWindow-1], manual[2*unorderedWindow:])
}

func TestRecentFindsAVolumeBehindAnotherWithItsHash(t *testing.T) {
	h := newHistory(t, 0)
	twin := "twin"
	for i := 0; tagOf(twin) != tagOf("a"); i++ {
		twin = fmt.Sprint("twin", i)
	}
	h.backUp(twin, night(-1))
	for n := range 4 {
		h.backUp("a", night(n))
		h.save()
	}
	h.recent("without the twin", Selection{Volumes: []string{"a"}}, h.ids["a"][3:])
	h.recent("with the twin", Selection{Volumes: []string{"a", twin}}, h.ids["a"], h.ids[twin])
}

func TestOneBackupOrSaveReadsFewManifests(t *testing.T) {
	h, ctx := newHistory(t, 2*unorderedWindow), t.Context()
	last := h.backUp("a", night(-1)) // the clock has gone back
	survey := func(last string) func() {
		return func() {
			next, _, err := h.Survey(ctx, Manifest{ID: NewID(night(0), "a"), Volume: Volume{UUID: "a"}}, last)
			if err != nil || next != h.sequence+1 {
				t.Errorf("the next sequence is %d (%v), want %d", next, err, h.sequence+1)
			}
		}
	}
	h.reads("a survey", unorderedWindow+1, survey(last))
	h.reads("a survey whose last backup is gone", len(h.ids["a"])+1, survey(NewID(night(0), "a")))
	h.reads("a save", 1, h.save)
	h.reads("the expiry of saves", 0, func() {
		if removed, err := h.ExpireSaves(ctx, h.last); removed != 0 || err != nil {
			t.Errorf("%d saves were removed: %v", removed, err)
		}
	})

	restored := h.backUp("restored", night(99), func(m *Manifest) { m.Volume.Identity.UUID = "b" })
	h.reads("a list of one volume", 2+len(h.ids["b"])+1, func() {
		if c, err := h.Related(ctx, Relation{Volumes: []string{"b"}}); err != nil || len(c) != len(h.ids["b"])+1 || c.Find(restored) == nil {
			t.Errorf("got %d backups: %v", len(c), err)
		}
	})
}

func TestRelatedFindsARenamedVolumeByItsFormerName(t *testing.T) {
	h := newHistory(t, 3)
	h.backUp("a", night(3), func(m *Manifest) { m.Volume.Name = "renamed" })
	if c, err := h.Related(t.Context(), Relation{Name: "a"}); err != nil || len(c) != len(h.ids["a"]) {
		t.Errorf("got %d backups, want %d: %v", len(c), len(h.ids["a"]), err)
	}
}
