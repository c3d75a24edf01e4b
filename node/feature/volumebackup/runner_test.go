package volumebackup

import (
	"context"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
)

func TestOnlyALastingRefusalFailsAJobThatWrites(t *testing.T) {
	for kind, fails := range map[api.TaskKind]bool{api.TaskBackup: true, api.TaskBackupRemove: true,
		api.TaskBackupRestore: false, api.TaskBackupVerify: false} {
		r := &runner{Backups: backupsWith(t, map[string]*storage.Volume{}), current: *jobOf(kind, "r", "v")}
		clock := env.NewManual(env.Boot(time.Hour))
		r.Clock = clock
		for range 2 * minRefusals {
			if r.noteRefusal(1) {
				t.Errorf("%s fails after a short denial", kind)
			}
		}
		clock.Step(minRefusalTime)
		if got := r.noteRefusal(1); got != fails {
			t.Errorf("%s: a lasting denial is final: %v", kind, got)
		}
	}
}

func TestRecoveredStateDoesNotResumeARemoval(t *testing.T) {
	r := &runner{Backups: backupsWith(t, map[string]*storage.Volume{}), current: *jobOf(api.TaskBackupRemove, "r", "v")}
	r.current.Scope, r.current.Incarnation, r.Life = scopeDependents, new(uint64(0)), func() uint64 { return 1 }
	if _, err := r.runRemove(t.Context()); err == nil || api.AsError(err).Code != api.CodeRefused {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestScheduleWithARateRunsOneStepAtATime(t *testing.T) {
	b := backupsWith(t, map[string]*storage.Volume{})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	take := func(schedule string) (func(), error) {
		r := &runner{Backups: b, current: *jobOf(api.TaskBackup, "r", "v"), run: idleRun(t)}
		r.current.Policy.Schedule, r.current.Limit = schedule, minRate
		return r.takeSlots(ended) // fails instead of waiting
	}
	release, err := take("nightly")
	must(t, err)
	if _, err := take("nightly"); err == nil {
		t.Error("two backups use the rate of one schedule")
	}
	_, err = take("weekly")
	must(t, err)
	release()
	_, err = take("nightly")
	must(t, err)
}

// offlineHost has no current state, so its jobs end before they load their work.
type offlineHost struct{}

func (offlineHost) Current(context.Context) error { return corejob.ErrEnded }
func (offlineHost) Go(f func())                   { go f() }

// idleRun returns a run that does no work.
func idleRun(t *testing.T) *corejob.Run {
	runs := make(chan *corejob.Run, 1)
	corejob.NewRunner("job", offlineHost{}, env.Real{}, zap.NewNop()).Sync(t.Context(), []corejob.Job{{ID: "idle",
		Work: func(run *corejob.Run) corejob.Work {
			runs <- run
			return nil
		}}})
	return <-runs
}
