package scratchvolumes

import (
	"context"
	"errors"
	"maps"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

func (f *scratchVolumes) delete(ctx context.Context, _ api.Principal, q api.ByID) (api.Done, error) {
	v := f.Storage().Volumes[q.ID]
	if err := f.remove(ctx, q.ID, "its test has ended"); err != nil {
		return api.Done{}, err
	}
	if v == nil {
		return api.Done{}, notFound(q.ID)
	}
	for {
		_, _, changed := f.Cluster().Changed()
		if f.Storage().Volumes[q.ID] == nil {
			return api.Done{APIVersion: api.Version, Index: f.Cluster().Index(), Message: "scratch volume " + v.Name + " was erased"}, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return api.Done{}, api.Errorf(api.CodeTimeout, advice.Run("volume show %s", v.Name),
				"scratch volume %s is erased as soon as its primary %s confirms that all I/O has stopped", v.Name, v.Config.Primary)
		}
	}
}

// remove deletes the LUN, the volume and the target, in this order. It first marks the volume, so that the
// next leader continues. No step uses force, so the state machine refuses it if another use has just begun.
func (f *scratchVolumes) remove(ctx context.Context, uuid, reason string) error {
	unlock, err := f.deleting.Lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	s, use := f.examine(uuid)
	v := s.Volumes[uuid]
	id, ok := scratch.OfVolume(v)
	switch {
	case v == nil, ok && v.State == storage.Removing:
		return f.deleteEmptyTarget(ctx, uuid)
	case !ok:
		return api.Errorf(api.CodeRefused, advice.Run("volume show %s", v.Name),
			"delete scratch volume: %s is not a scratch volume, or has been put to other use", v.Name)
	case use != "":
		return api.Errorf(api.CodeRefused, advice.Run("volume show %s", v.Name),
			"delete scratch volume: %s has been put to other use: %s", v.Name, use)
	}
	if _, err := f.Apply(ctx, storage.VolumeLabels{UUID: uuid, Set: map[string]string{api.LabelScratch: scratch.Deleting}}); err != nil {
		return err
	}
	if l := id.Target(s).LUNs[scratch.LUN]; l != nil {
		if _, err := f.Apply(ctx, storage.LunDelete{Target: l.Target, Number: l.Number, Generation: l.Generation}); err != nil {
			return err
		}
	}
	if _, err := f.Erase(ctx, erasure.Volume(erasure.Temporary, v, nil, reason)); err != nil {
		return err
	}
	return f.deleteEmptyTarget(ctx, uuid)
}

// examine returns the current state, and the other use of the scratch volume with the given UUID, if any.
func (f *scratchVolumes) examine(uuid string) (s *storage.State, use string) {
	f.Cluster().Read(func(view machines.View) {
		s = view.Storage.Shared()
		if id, ok := scratch.OfVolume(s.Volumes[uuid]); ok && s.Volumes[uuid].State != storage.Removing {
			use = id.OtherUse(view.Storage)
		}
	})
	return s, use
}

// deleteEmptyTarget deletes the target of a scratch volume if it has neither a LUN nor another use.
func (f *scratchVolumes) deleteEmptyTarget(ctx context.Context, uuid string) error {
	s := f.Storage()
	for _, t := range s.Targets {
		if id, ok := scratch.OfTarget(s, t); ok && id.UUID == uuid && len(t.LUNs) == 0 {
			_, err := f.Apply(ctx, storage.TargetDelete{IQN: t.IQN})
			return err
		}
	}
	return nil
}

// sweep is a leader task. It deletes what clients and earlier leaders have left behind.
func (f *scratchVolumes) sweep(ctx context.Context) {
	s, present := f.Storage(), map[string]bool{}
	var errs []error
	for uuid, v := range s.Volumes {
		if id, ok := scratch.OfVolume(v); ok {
			present[uuid] = true
			errs = append(errs, f.sweepVolume(ctx, id, v))
		}
	}
	for _, t := range s.Targets {
		if id, ok := scratch.OfTarget(s, t); ok && len(t.LUNs) == 0 {
			present[id.UUID] = true
			if f.expired(id.UUID) {
				errs = append(errs, f.deleteEmptyTarget(ctx, id.UUID))
			}
		}
	}
	if err := errors.Join(errs...); err != nil && ctx.Err() == nil {
		f.Log.Warn("cannot clean up scratch volumes", zap.Error(err))
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.renewed, func(uuid string, _ env.Boot) bool { return !present[uuid] })
}

func (f *scratchVolumes) sweepVolume(ctx context.Context, id scratch.ID, v *storage.Volume) error {
	switch _, use := f.examine(id.UUID); {
	case use != "": // without its label, the volume stays even after that use has ended
		_, err := f.Apply(ctx, storage.VolumeLabels{UUID: id.UUID, Remove: []string{api.LabelScratch}})
		if err == nil {
			f.Log.Info("scratch volume is now an ordinary volume", zap.String("volume", v.Name), zap.String("why", use))
		}
		return err
	case v.Labels[api.LabelScratch] == scratch.Deleting:
		return f.remove(ctx, id.UUID, "its test has ended")
	case id.Purpose == api.ScratchCheck && f.expired(id.UUID):
		return f.remove(ctx, id.UUID, "its check was abandoned")
	}
	return nil
}

// expired reports whether a lifetime has passed without a renewal. A new leader grants a whole lifetime,
// because it does not know of the renewals that its predecessor received.
func (f *scratchVolumes) expired(uuid string) bool {
	leading := f.Table.TimeAsLeader()
	f.mu.Lock()
	defer f.mu.Unlock()
	now := f.Clock.Now()
	if _, known := f.renewed[uuid]; !known {
		f.renewed[uuid] = now
	}
	return min(leading, now.Sub(f.renewed[uuid])) > api.ScratchLifetime
}
