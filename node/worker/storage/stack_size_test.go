package storage

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// TestReplicaThatMissedAResize checks that a replica must have at least the volume size that it last
// recorded, and that an in-sync replica must have the current size.
func TestReplicaThatMissedAResize(t *testing.T) {
	const was, is = 1 << 20, 4 << 20
	inSync := []string{"n1", "n2"}
	for name, c := range map[string]struct {
		knows   int64 // size in the replica's metadata; 0: no metadata
		lineage string
		isr     []string
		has     int64
		opens   bool
	}{
		"it was away":                      {was, "a", []string{"n2"}, was, true},
		"it was away and lost its end":     {was, "a", []string{"n2"}, was / 2, false},
		"it was away and had grown":        {was, "a", []string{"n2"}, is, true},
		"it counts as empty":               {0, "", []string{"n2"}, was, true},
		"in sync":                          {is, "a", inSync, is, true},
		"in sync and lost its end":         {is, "a", inSync, was, false},
		"in sync, its memory is older":     {was, "a", inSync, was, false},
		"in sync without a memory":         {0, "", inSync, was, false},
		"promoted by force":                {was, "old", []string{"n1"}, was, true},
		"promoted by force, lost its end":  {was, "old", []string{"n1"}, was / 2, false},
		"in sync, larger than it needs be": {is, "a", inSync, 2 * is, true},
	} {
		t.Run(name, func(t *testing.T) {
			w := testWorker(t)
			rec := record(theID, fsmstorage.Ready, is)
			rec.Config.Lineage, rec.Config.Primary, rec.Config.ISR = "a", c.isr[len(c.isr)-1], c.isr
			for _, n := range inSync {
				if !rec.Config.InSync(n) {
					rec.Config.Others = append(rec.Config.Others, replica.Other{Node: n, State: "stale", Since: 1})
				}
			}
			if c.knows != 0 {
				old := rec.Config.Clone()
				old.Size, old.Lineage = c.knows, c.lineage
				f, err := meta.Create(w.files().replicaPath(theID), theID)
				if err == nil {
					err = errors.Join(f.Apply(&core.Persist{Config: &old, Sync: true}), f.Close(true))
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			if err := errors.Join(os.WriteFile(w.files().storePath(theID), nil, 0o600),
				os.Truncate(w.files().storePath(theID), c.has)); err != nil {
				t.Fatal(err)
			}

			d, err := openStore(t.Context(), w, rec)
			switch {
			case c.opens && err != nil:
				t.Fatal(err)
			case c.opens:
				if got := d.Info().Size; got != c.has {
					t.Errorf("the store has %d bytes now, it had %d", got, c.has)
				}
				if err := d.Close(); err != nil {
					t.Error(err)
				}
			case err == nil || !strings.Contains(err.Error(), "is truncated") ||
				!strings.Contains(err.Error(), "replica add "+theID):
				t.Errorf("a store without its end: %v", err)
			}
		})
	}
}

// TestResumedReplicaCreation checks that a replica started under an older record keeps its data, and that
// an interrupted creation is completed.
func TestResumedReplicaCreation(t *testing.T) {
	for _, c := range []struct{ has, want int64 }{{0, 2 << 20}, {1 << 20, 2 << 20}, {2 << 20, 2 << 20}, {4 << 20, 4 << 20}} {
		w := testWorker(t)
		data := []byte(strings.Repeat("x", int(min(c.has, 512))))
		if err := errors.Join(os.WriteFile(w.files().storePath(theID), data, 0o600),
			os.Truncate(w.files().storePath(theID), c.has)); err != nil {
			t.Fatal(err)
		}
		d, err := openStore(t.Context(), w, record(theID, fsmstorage.Creating, 2<<20))
		if err != nil {
			t.Fatal(c, err)
		}
		got := make([]byte, 512)
		if err := d.ReadAt(t.Context(), got, 0); err != nil || d.Info().Size != c.want ||
			c.has > 0 && string(got) != string(data) {
			t.Errorf("%+v: %d bytes, %v", c, d.Info().Size, err)
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	}
}
