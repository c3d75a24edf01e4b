package volumes

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// RebuildRecord updates the record v with those facts of a replica that are newer, and returns the
// current record. A restore, a forced quorum, a forced promotion and an adoption all call it before
// the replica serves (SAFETY §6.20). The replicas report their snapshots once they are open.
func (m *Recorder) RebuildRecord(ctx context.Context, v *storage.Volume, d storage.Derivation,
	facts storage.ReplicaFacts) (*storage.Volume, error) {
	if facts.Label != nil {
		facts.Label = resolveSettings(v, d, *facts.Label)
	}
	if !v.OlderThan(facts) {
		return v, nil
	}
	now, err := httpapi.Value[storage.Volume](m.Apply(ctx, storage.VolumeRebuild{UUID: v.Config.UUID, Facts: facts}))
	if err != nil {
		return nil, err
	}
	if d != storage.OnAdopt {
		m.Event("volume.rebuilt", "the record of volume "+v.Name+" was updated from a newer replica"+detachedHosts(v, &now),
			map[string]any{"volume": v.Name})
	}
	return &now, nil
}

// resolveSettings returns l with the settings that the record v should have. The revision of the
// result is above the record's if the record must change.
func resolveSettings(v *storage.Volume, d storage.Derivation, l storage.LabelState) *storage.LabelState {
	own := v.Settings()
	switch {
	case l.Settings.Validate() != nil: // a damaged label must not keep its replica closed
		l.Settings = own
	case l.Revision > v.Revision, d == storage.OnAdopt && v.Revision == 0:
		l.Settings = own.Inherit(d, l.Settings)
	case v.Revision == 0 && v.Unproven(): // without revisions, either value may be the newer one
		l.Settings = own.Safer(l.Settings)
	default:
		l.Settings = own
	}
	if !l.Settings.Equal(own) {
		l.Revision = max(l.Revision, 1)
	}
	return &l
}

// detachedHosts describes the hosts that have the disk in the record was, but not in now.
func detachedHosts(was, now *storage.Volume) (text string) {
	for _, host := range was.Label().State.Hosts {
		if now.Disk.Host(host) == nil {
			text += "; host " + host + " was detached, because it had already lost the disk"
		}
	}
	return text
}

// ApplySettings gives the volume with the UUID id those of the settings that can change, with one
// command for each. It neither enables the write cache nor lowers the minimum of in-sync replicas. It
// returns a warning about the settings that it could not apply.
func (m *Editor) ApplySettings(ctx context.Context, id string, want storage.Settings) (warning string) {
	v := m.Storage().Volumes[id]
	if v == nil {
		return ""
	}
	note := func(setting, verb string, err error) {
		if err != nil {
			warning = advice.JoinWarnings(warning, fmt.Sprintf("volume %s did not get its %s (see %s): %s",
				v.Name, setting, advice.Run("%s --help", verb), httpapi.Error(err).Message))
		}
	}
	want.WriteThrough, want.MinInSync = want.WriteThrough || v.WriteThrough, max(want.MinInSync, v.Config.MinInSync)
	for _, name := range v.Settings().Differences(want) {
		_, err := m.changeSettings(ctx, v, want, &want.LimitCeiling, name)
		note("setting "+settingKey(name), "volume set", err)
	}
	if !maps.Equal(want.Labels, v.Labels) {
		c := storage.VolumeLabels{UUID: id, Set: want.Labels}
		c.Remove = slices.DeleteFunc(slices.Sorted(maps.Keys(v.Labels)), func(key string) bool {
			_, kept := want.Labels[key]
			return kept
		})
		_, err := m.Apply(ctx, c)
		note("labels", "volume label", err)
	}
	if want.SnapshotQuota != v.SnapshotQuota {
		_, err := m.Apply(ctx, storage.SnapshotQuotaSet{UUID: id, Bytes: want.SnapshotQuota})
		note("snapshot quota", "snapshot quota", err)
	}
	if want.Reserved && !v.IsReserved() {
		note("reserved space", "volume reserve", m.reserve(ctx, id, v.Config.Size))
	}
	return warning
}

// rebuildFromReport handles the report of the replica on node that it is newer than the record v.
// Only a replica whose data may be served can change the record.
func (m *Recorder) rebuildFromReport(ctx context.Context, v *storage.Volume, node string, facts storage.ReplicaFacts) (uint64, error) {
	if !v.Config.InSync(node) {
		return 0, api.Errorf(api.CodeConflict, "", "the replica of volume %s on %s is not in sync", v.Name, node)
	}
	_, err := m.RebuildRecord(ctx, v, storage.OnRestore, facts)
	return m.Cluster().Index(), err
}
