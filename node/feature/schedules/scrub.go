package schedules

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

const (
	defaultParallel = 2
	maxParallel     = 16
	maxChosen       = 256 // volumes
	// maxAttempts is how often a run starts the scrub of one volume. Before cluster format 5, a change
	// of the primary ends a scrub, and the new primary starts from the beginning.
	maxAttempts = 3
	scrubPoll   = 250 * time.Millisecond
)

// scrubber starts, stops and observes scrubs. verification.Verifier implements it.
type scrubber interface {
	LastScrub(v *storage.Volume, compare bool) (last api.Scrub, served bool)
	RequestScrub(ctx context.Context, v *storage.Volume, compare bool, q api.VolumeScrub) error
}

// scrubJob scrubs volumes, a few at a time. Its parameters are an api.ScrubJob with the UUIDs of the
// volumes, so that it follows a rename.
type scrubJob struct {
	localnode.Base
	scrubber
}

// scrubProgress is the checkpoint of a run, which takes the volumes in the order of their UUIDs.
type scrubProgress struct {
	// After is the UUID of the last volume that was taken.
	After string `json:"after,omitempty"`
	// Slots holds the volumes that are being scrubbed, by the number of the goroutine.
	Slots map[int]scrubSlot `json:"slots,omitempty"`
}

// scrubSlot is the progress of one volume.
type scrubSlot struct {
	UUID     string `json:"uuid"`
	Attempts int    `json:"attempts,omitempty"`
	// The following fields describe the last attempt. They are committed before it starts, so that a
	// new leader can find out whether it has started.
	Primary string `json:"primary,omitempty"`
	Compare bool   `json:"compare,omitempty"`
	// Before is the start time of the primary's previous scrub.
	Before time.Time `json:"before,omitzero"`
	// Joined is set if the scrub was already running, so that it does not belong to this run.
	Joined bool `json:"joined,omitempty"`
}

func (*scrubJob) role() api.Role { return api.RoleOperator }

func (*scrubJob) requested(q api.ScheduleJob) bool { return q.Scrub != nil }

// cannotScrub returns why a volume has nothing to verify its data against, or "".
func cannotScrub(v *storage.Volume) string {
	if !v.Integrity && len(v.Config.Members()) < 2 {
		return "the volume has neither checksums nor a second replica"
	}
	return ""
}

func (j *scrubJob) prepare(_ context.Context, q api.ScheduleJob) (any, string, error) {
	p := api.ScrubJob{Parallel: cmp.Or(q.Scrub.Parallel, defaultParallel), Rate: q.Scrub.Rate}
	switch {
	case p.Parallel < 1 || p.Parallel > maxParallel:
		return nil, "", usage("invalid number of parallel scrubs %d: must be 1 to %d", p.Parallel, maxParallel)
	case p.Rate < 0:
		return nil, "", usage("invalid rate %d: must be a number of bytes per second, or 0 for no limit", p.Rate)
	case len(q.Scrub.Volumes) > maxChosen:
		return nil, "", usage("too many volumes: %d, but a schedule can name at most %d; name none to scrub all",
			len(q.Scrub.Volumes), maxChosen)
	}
	s := j.Storage()
	for _, name := range q.Scrub.Volumes {
		v := s.FindVolume(name)
		if v == nil {
			return nil, "", status.VolumeNotFound(name)
		}
		p.Volumes = append(p.Volumes, v.IdentityUUID())
	}
	slices.Sort(p.Volumes)
	p.Volumes = slices.Compact(p.Volumes)

	var skipped []string
	for _, id := range covered(s, p) {
		if v := s.Volumes[id]; cannotScrub(v) != "" {
			skipped = append(skipped, v.Name)
		}
	}
	if len(skipped) == 0 {
		return p, "", nil
	}
	if slices.Sort(skipped); len(skipped) > 5 {
		skipped = append(skipped[:5], fmt.Sprintf("and %d more", len(skipped)-5))
	}
	return p, "these volumes will be skipped, because they have neither checksums nor a second replica: " +
		strings.Join(skipped, ", "), nil
}

// covered returns the sorted UUIDs of the volumes that a run covers.
func covered(s *storage.State, p api.ScrubJob) []string {
	if len(p.Volumes) > 0 {
		return namedVolumes(s, p.Volumes)
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.Volumes)), func(id string) bool { return scratch.Is(s.Volumes[id]) })
}

// nameOf returns the name of a volume, or its UUID if the volume was deleted, because another volume
// may have its name by now.
func nameOf(s *storage.State, id string) string {
	if v := s.Volumes[id]; v != nil {
		return v.Name
	}
	return id
}

func (j *scrubJob) describe(params json.RawMessage) (api.ScheduleJob, error) {
	var p api.ScrubJob
	err := json.Unmarshal(params, &p)
	s := j.Storage()
	for i, id := range namedVolumes(s, p.Volumes) {
		p.Volumes[i] = nameOf(s, id)
	}
	slices.Sort(p.Volumes)
	return api.ScheduleJob{Scrub: &p}, err
}

func (j *scrubJob) run(ctx context.Context, r *run) error {
	var p api.ScrubJob
	if err := json.Unmarshal(r.params, &p); err != nil {
		return fmt.Errorf("read the parameters of schedule %s: %w", r.schedule, err)
	}
	began := j.Clock.Wall()
	group, ctx := errgroup.WithContext(ctx)
	for n := range p.Parallel {
		w := &scrubWorker{scrubJob: j, current: r, params: p, number: n, began: began}
		group.Go(func() error { return w.work(ctx) })
	}
	return group.Wait()
}

// scrubWorker scrubs one volume after another.
type scrubWorker struct {
	*scrubJob
	current *run
	params  api.ScrubJob
	number  int
	began   time.Time // when this leader started or resumed the run
	slot    scrubSlot
}

func (w *scrubWorker) work(ctx context.Context) error {
	err := w.advance(ctx, nil)
	for err == nil && w.slot.UUID != "" {
		var item api.RunItem
		if item, err = w.scrub(ctx); err == nil {
			err = w.advance(ctx, &item)
		}
	}
	if errors.Is(err, corejob.ErrEnded) || errors.Is(context.Cause(ctx), corejob.ErrEnded) {
		w.stopScrub(context.WithoutCancel(ctx))
	}
	return err
}

// advance commits the result for the worker's volume, if there is one, and takes the next volume. If
// there is no result, the worker continues with the volume that the checkpoint assigns to it.
func (w *scrubWorker) advance(ctx context.Context, finished *api.RunItem) error {
	ids := covered(w.Storage(), w.params)
	var slot scrubSlot
	err := checkpoint(ctx, w.current, func(p *scrubProgress, result *api.ScheduleRun) {
		if finished != nil {
			addItem(result, *finished)
			delete(p.Slots, w.number)
		}
		next, found := slices.BinarySearch(ids, p.After)
		if found {
			next++
		}
		if slot = p.Slots[w.number]; slot.UUID == "" && next < len(ids) {
			if p.Slots == nil {
				p.Slots = map[int]scrubSlot{}
			}
			slot.UUID, p.After = ids[next], ids[next]
			p.Slots[w.number] = slot
			next++
		}
		result.Total = result.Done + result.Skipped + result.Failed + len(p.Slots) + len(ids) - next
	})
	if err == nil {
		w.slot = slot
	}
	return err
}

// attempt returns the state of the slot's last attempt. It returns the zero value if that attempt
// has not started, or was lost with its primary.
func (w *scrubWorker) attempt(v *storage.Volume) (last api.Scrub, served bool) {
	last, served = w.LastScrub(v, w.slot.Compare)
	lost := w.slot.Primary != v.Config.Primary && w.Format() < clusterformat.VerificationProgress
	if w.slot.Attempts == 0 || lost || last.Began.Equal(w.slot.Before) {
		return api.Scrub{}, served
	}
	return last, served
}

// scrub takes the slot's volume to a result. It returns an error only if the run is interrupted.
func (w *scrubWorker) scrub(ctx context.Context) (api.RunItem, error) {
	lastRunning, failure := w.began, ""
	for {
		var v storage.Volume
		var exists bool
		w.Cluster().Read(func(view machines.View) { v, exists = view.Storage.Volume(w.slot.UUID) })
		result := func(state api.RunState, detail string) (api.RunItem, error) {
			item := api.RunItem{Name: cmp.Or(v.Name, w.slot.UUID), State: state, Detail: detail}
			if state == api.RunFailed || state == api.RunDamaged {
				item.Next = advice.Run("volume status %s", v.Name)
			}
			return item, nil
		}
		if !exists {
			return result(api.RunSkipped, "the volume was deleted")
		}
		if v.State != storage.Ready {
			return result(api.RunSkipped, "the volume is "+string(v.State))
		}

		last, served := w.attempt(&v)
		idle := w.Clock.Wall().Sub(lastRunning)
		switch {
		case last.State == "done" && last.Damaged > 0:
			return result(api.RunDamaged, damageText(last, w.slot.Compare))
		case last.State == "done":
			return result(api.RunOK, "")
		case last.State == "running" && served:
			lastRunning = w.Clock.Wall()
		case last.State != "" && idle < 2*w.Config.Times().TTL:
			// A handover or a shutdown also ends a scrub, just before the primary changes.
		case last.State == "stopped" && served:
			return result(api.RunSkipped, "a user stopped the scrub")
		case cannotScrub(&v) != "":
			return result(api.RunSkipped, cannotScrub(&v))
		case idle < patience && (!served || len(v.Config.Others) > 0):
			// Wait for the volume and all of its replicas.
		case !served:
			return result(api.RunSkipped, "the volume is not being served")
		case !v.Integrity && len(v.Config.ISR) < 2:
			return result(api.RunSkipped, "the volume has no checksums, and only one replica is in sync")
		case w.slot.Attempts >= maxAttempts:
			return result(api.RunFailed, fmt.Sprintf("%d attempts did not complete: %s", maxAttempts,
				cmp.Or(last.Error, failure, "the primary changed or restarted")))
		default:
			if err := w.commitAttempt(ctx, &v); err != nil {
				return api.RunItem{}, err
			}
			if err := w.startScrub(ctx, &v); err != nil {
				failure = api.AsError(err).Message
				if api.AsError(err).Code == api.CodeRefused {
					return result(api.RunSkipped, failure)
				}
				if err := w.Clock.Sleep(ctx, w.Config.Times().TTL); err != nil {
					return api.RunItem{}, err
				}
			} else {
				lastRunning = w.Clock.Wall()
			}
		}
		if err := w.Clock.Sleep(ctx, scrubPoll); err != nil {
			return api.RunItem{}, err
		}
	}
}

func damageText(s api.Scrub, compare bool) string {
	if compare {
		return fmt.Sprintf("%d damaged or differing bytes were repaired, and %d still differ", s.Damaged-s.Differ, s.Differ)
	}
	return fmt.Sprintf("%d blocks are damaged", s.Damaged)
}

// commitAttempt records that a scrub is about to start. If a user or another schedule is scrubbing
// the volume already, the run waits for that scrub instead.
func (w *scrubWorker) commitAttempt(ctx context.Context, v *storage.Volume) error {
	slot := scrubSlot{UUID: w.slot.UUID, Attempts: w.slot.Attempts + 1, Primary: v.Config.Primary,
		Compare: len(v.Config.ISR) > 1}
	last, _ := w.LastScrub(v, slot.Compare)
	if slot.Joined = last.State == "running"; !slot.Joined {
		slot.Before = last.Began
	}
	err := checkpoint(ctx, w.current, func(p *scrubProgress, _ *api.ScheduleRun) { p.Slots[w.number] = slot })
	if err == nil {
		w.slot = slot
	}
	return err
}

func (w *scrubWorker) startScrub(ctx context.Context, v *storage.Volume) error {
	if w.slot.Joined {
		return nil
	}
	// The request is completed even if the run is stopped, so that stopScrub finds the scrub.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*w.Config.Times().TTL)
	defer cancel()
	return w.RequestScrub(ctx, v, w.slot.Compare, api.VolumeScrub{Rate: w.params.Rate})
}

// stopScrub stops the scrub that the worker has started, if it is still running.
func (w *scrubWorker) stopScrub(ctx context.Context) {
	v := w.Storage().Volumes[w.slot.UUID]
	if v == nil || w.slot.Joined {
		return
	}
	if last, _ := w.attempt(v); last.State != "running" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 5*w.Config.Times().TTL)
	defer cancel()
	if err := w.RequestScrub(ctx, v, w.slot.Compare, api.VolumeScrub{Stop: true}); err != nil {
		w.Log.Warn("cannot stop the scrub of a stopped run", zap.String("volume", v.Name), zap.Error(err))
	}
}
