package images

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/snapshots"
)

func (m *images) beginExport(ctx context.Context, who api.Principal, q api.ExportCreate) (api.Export, error) {
	id, err := m.prepareExport(ctx, q)
	if err != nil {
		return api.Export{}, err
	}
	v, err := id.find(m.Storage())
	if err == nil {
		err = m.report(id, 0)
	}
	if err != nil {
		return api.Export{}, err
	}
	s := v.Snapshot(id.snapshot)
	return api.Export{ID: m.publish(id, who), Volume: v.Name, Snapshot: s.Name, Temporary: q.Snapshot == "",
		Encrypted: v.Encrypted, Since: q.Since, Size: s.Size, BlockSize: v.Config.BlockSize}, nil
}

// prepareExport finds the snapshots that a request names, or takes the temporary one.
func (m *images) prepareExport(ctx context.Context, q api.ExportCreate) (id exportID, err error) {
	p := m.View(ctx)
	v := p.Storage.FindVolume(q.Volume)
	if v == nil {
		return id, status.VolumeNotFound(q.Volume)
	}
	id = exportID{volume: v.Config.UUID, nonce: xxhash.Sum64String(cmp.Or(q.RequestID, uuid.NewString())) >> 16}
	if q.Since != "" {
		if id.since, err = usableSnapshot(v, q.Since); err != nil {
			return id, err
		}
	}
	if q.Snapshot != "" {
		id.snapshot, err = usableSnapshot(v, q.Snapshot)
	} else {
		id.snapshot, err = snapshots.Take(ctx, &m.Deps, storage.SnapshotCreate{Request: id.temporaryName(),
			Volumes: []string{id.volume}, Name: id.temporaryName(), Purpose: storage.ForCopy, By: exportOwner})
	}
	return id, err
}

// usableSnapshot returns the ID of the snapshot that has the given name or ID.
func usableSnapshot(v *storage.Volume, name string) (uint64, error) {
	for i := range v.Snapshots {
		if s := &v.Snapshots[i]; s.Listed() && (s.Name == name || status.SnapshotID(s.ID) == name) {
			return s.ID, checkUsable(v, s)
		}
	}
	return 0, api.Errorf(api.CodeNotFound, advice.Run("snapshot list %s", v.Name), "snapshot %q of volume %s not found",
		name, v.Name)
}

func (m *images) report(id exportID, done int64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.exports.report(id, done, m.Clock.Now())
}

func (m *images) exportProgress(ctx context.Context, who api.Principal,
	req api.Identified[api.ExportProgress]) (api.Done, error) {
	q := req.Body
	id, err := m.exportOf(who, req.ID)
	if err != nil {
		return api.Done{}, err
	}
	v, err := m.lookUp(ctx, id.find)
	if err != nil {
		return api.Done{}, err
	}
	if size := v.Snapshot(id.snapshot).Size; q.Done < 0 || q.Done > size {
		return api.Done{}, api.Errorf(api.CodeUsage, "", "invalid progress %d: must be between 0 and %d", q.Done, size)
	}
	return m.done(""), m.report(id, q.Done)
}

func (m *images) endExport(ctx context.Context, who api.Principal, req api.ByID) (api.Done, error) {
	id, err := m.exportOf(who, req.ID)
	if err != nil {
		return api.Done{}, err
	}
	m.recordEnd(id)
	if v := m.Storage().Volumes[id.volume]; v != nil {
		if s := v.Snapshot(id.snapshot); isTemporary(s) && s.Name == id.temporaryName() {
			err = snapshots.RemoveTemporary(ctx, &m.Deps, id.volume, id.snapshot, "its export has ended")
		}
	}
	return m.done("the export has ended"), err
}

func (m *images) endAbandonedExports(ctx context.Context) {
	state := m.Storage()
	m.mu.Lock()
	abandoned := m.exports.sweep(state, m.Clock.Now())
	m.mu.Unlock()
	for _, ref := range abandoned {
		if err := snapshots.RemoveTemporary(ctx, &m.Deps, ref.Volume, ref.ID, "its export was abandoned"); err != nil {
			m.Log.Warn("cannot remove the snapshot of an abandoned export", zap.String("volume", ref.Volume), zap.Error(err))
		}
	}
}

// recordEnd turns a running export into a result. A client reports the whole size only after a success.
func (m *images) recordEnd(id exportID) {
	v, err := id.find(m.Storage())
	m.mu.Lock()
	defer m.mu.Unlock()
	report, running := m.exports.running[id]
	delete(m.exports.running, id)
	if !running || err != nil {
		return
	}
	t := exportTask(v, id, report)
	t.State, t.Ended, t.Command = api.TaskDone, m.Clock.Wall().UTC(), ""
	if report.done < v.Snapshot(id.snapshot).Size {
		t.State, t.Why = api.TaskStopped, "its client has ended it without reporting a success"
	}
	m.exports.ended = append(m.exports.ended[max(0, len(m.exports.ended)-maxEnded+1):], t)
}

func (m *images) endedExports(status.View) []api.Task {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.exports.ended)
}

func exportTask(v *storage.Volume, id exportID, report exportReport) api.Task {
	s := v.Snapshot(id.snapshot)
	t := api.Task{ID: fmt.Sprintf("export/%s/%x", v.Name, id.nonce), Kind: api.TaskExport, State: api.TaskRunning,
		Object: "volume", Name: v.Name, What: "export snapshot " + v.Name + "@" + s.Name,
		Command: advice.Run("snapshot show %s %s", v.Name, s.Name)}
	if report.done > 0 {
		t.Done, t.Size = report.done, s.Size
	}
	return t
}

func (m *images) exportTasks(p status.View) (out []api.Task) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, report := range m.exports.running {
		v, err := id.find(p.Storage)
		if err != nil || p.Stale {
			continue
		}
		t := exportTask(v, id, report)
		if m.Clock.Now().Sub(report.at) > exportPatience/3 {
			t.State, t.Why = api.TaskWaiting, "the client has stopped reporting its progress"
		}
		out = append(out, t)
	}
	return out
}
