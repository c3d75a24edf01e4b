package volumebackup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// watchedHost records its commands, and calls before, if that is set, ahead of the next one.
type watchedHost struct {
	localnode.Host
	commands []fsm.Command
	before   func() error
}

func (h *watchedHost) Apply(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	if before := h.before; before != nil {
		h.before = nil
		if err := before(); err != nil {
			return fsm.Result{}, err
		}
	}
	h.commands = append(h.commands, c)
	return h.Host.Apply(ctx, c)
}

// storeRig is a cluster of format 4 with 100 series, three jobs and some damage.
type storeRig struct {
	*localnodetest.Host
	t *testing.T
}

func newStoreRig(t *testing.T) storeRig {
	t.Parallel()
	r := storeRig{localnodetest.Lead(t, t.TempDir(), env.Real{}), t}
	localnodetest.Populate(t, r.Raft)
	b, _ := r.leader()
	must(t, b.update(t.Context(), func(s *state) error {
		for i := range 100 {
			s.protect(jobOf(api.TaskBackup, "r", fmt.Sprintf("v%02d", i)), 0)
		}
		for _, id := range []string{"c", "a", "b"} {
			s.Jobs = append(s.Jobs, jobOf(api.TaskBackup, "r", "v07"))
			s.Jobs[len(s.Jobs)-1].ID = id
		}
		s.recordDamage("r", &repo.Damage{Backup: repo.NewID(time.Now(), "v01")})
		s.DamagedHeaders = map[string]string{"r": "damaged"}
		return nil
	}))
	return r
}

// leader returns the backups of a leader that knows only the cluster state.
func (r storeRig) leader() (*Backups, *watchedHost) {
	base := r.Base()
	h := &watchedHost{Host: base.Host}
	base.Host = h
	return New(feature.Deps{Base: base}, nil, nil), h
}

func (r storeRig) upgrade() {
	localnodetest.Must(r.t, r.Raft, members.ReportFormat{Node: "n1", Format: clusterformat.KeyedRecords})
	localnodetest.Must(r.t, r.Raft, settings.Activate{Format: clusterformat.KeyedRecords})
}

func (r storeRig) keys() (keys []string) {
	r.Cluster().Read(func(v machines.View) { keys = v.Settings.KeysWithPrefix("backup.") })
	return keys
}

// contents returns the state as format 4 stores it.
func (r storeRig) contents() string {
	b, _ := r.leader()
	s, err := b.state()
	must(r.t, err)
	for _, j := range s.Jobs {
		j.Order = 0
	}
	s.Revision = ""
	text, err := json.Marshal(s)
	must(r.t, err)
	return string(text)
}

func TestItemsGetTheirKeysAtOnceInFormat5(t *testing.T) {
	r, unchanged := newStoreRig(t), func(*state) error { return nil }
	var released settings.Value
	r.Cluster().Read(func(v machines.View) { released, _ = v.Settings.Get(head.Name) })
	expect := func(when string, keys int) {
		t.Helper()
		if got := r.contents(); got != released.Value || len(r.keys()) != keys {
			t.Fatalf("%s: the state has %d keys, and is %s instead of %s", when, len(r.keys()), got, released.Value)
		}
	}
	expect("in format 4", 1)
	r.upgrade()
	b, h := r.leader()
	h.before = func() error { return errors.New("leadership lost") }
	if b.update(t.Context(), unchanged) == nil {
		t.Fatal("the move has not failed")
	}
	expect("after a failed move", 1)
	b, h = r.leader()
	for range 2 {
		must(t, b.update(t.Context(), unchanged))
	}
	if expect("after the move", 1+100+3+1); len(h.commands) != 1 {
		t.Errorf("the move took %d commands", len(h.commands))
	}

	h.commands = nil
	must(t, b.update(t.Context(), func(s *state) error {
		s.finish(s.job("a"), time.Now(), outcome{}, failure("", "denied"))
		return nil
	}))
	var written []string
	for _, c := range h.commands[0].(settings.Batch).Changes {
		written = append(written, strings.TrimPrefix(c.Key, "backup."))
	}
	if want := []string{"job.a", "job.a-cleanup", "series.r/v07", "state"}; len(h.commands) != 1 || !slices.Equal(written, want) {
		t.Errorf("the end of a job wrote %v in the first of %d commands, want %v", written, len(h.commands), want)
	}

	must(t, b.update(t.Context(), func(s *state) error {
		s.finish(s.job("a-cleanup"), time.Now(), outcome{}, nil)
		for range s.limits().finished + 2 {
			s.Jobs = append(s.Jobs, jobOf(api.TaskBackupVerify, "r", "w"))
			s.Jobs[len(s.Jobs)-1].State, s.Jobs[len(s.Jobs)-1].Ended = api.TaskDone, time.Now()
		}
		return nil
	}))
	for range 2 {
		must(t, b.update(t.Context(), func(s *state) error { s.trim(); return nil }))
	}
	if keys := r.keys(); slices.Contains(keys, jobPrefix+"a") || slices.Contains(keys, jobPrefix+"a-cleanup") {
		t.Error("the jobs that ended first are still stored")
	}

	must(t, b.update(t.Context(), func(s *state) error {
		s.Jobs = nil
		return s.forget("r")
	}))
	if r.contents() != "{}" || len(r.keys()) != 1 {
		t.Errorf("the keys %v are left", r.keys())
	}
}

// The two changes have no item in common.
func TestChangeSeesTheItemsOfAnEarlierLeader(t *testing.T) {
	r := newStoreRig(t)
	r.upgrade()
	earlier, _ := r.leader()
	must(t, earlier.update(t.Context(), func(*state) error { return nil }))
	b, h := r.leader()
	reader := jobOf(api.TaskBackupRestore, "r", "v07")
	h.before = func() error {
		return earlier.update(t.Context(), func(s *state) error {
			s.Jobs = append(s.Jobs, reader)
			return nil
		})
	}
	var waitsFor string
	must(t, b.update(t.Context(), func(s *state) error {
		waitsFor = s.beginRemoval(s.job("c"), []string{reader.Backup})
		return nil
	}))
	if s, _ := b.state(); waitsFor != reader.ID || s.job("c").Remove != nil {
		t.Errorf("the removal of %v has begun, and waits for %q", s.job("c").Remove, waitsFor)
	}
}
