package volumes

import (
	"context"
	"reflect"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Editor changes the name, the labels, the size and the settings of a volume.
type Editor struct {
	feature.Deps
	catalog *Catalog
	stores  *Stores

	// reserving is held while a reservation of disk space changes, including its undo.
	reserving Mutex
}

// requestedSettings returns the values in a request, and the names of the settings that it contains.
func requestedSettings(q api.VolumeSettings) (s storage.Settings, names []string) {
	for field, value := range reflect.ValueOf(q).Fields() {
		if !value.IsNil() {
			to := reflect.ValueOf(&s).Elem().FieldByName(field.Name)
			to.Set(value.Elem().Convert(to.Type()))
			names = append(names, field.Name)
		}
	}
	return s, names
}

// describeSettings returns the changeable settings that differ from their defaults, or nil.
func describeSettings(s storage.Settings) *api.VolumeSettings {
	var out api.VolumeSettings
	for field, to := range reflect.ValueOf(&out).Elem().Fields() {
		if value := reflect.ValueOf(s).FieldByName(field.Name); !value.IsZero() {
			to.Set(reflect.New(field.Type.Elem()))
			to.Elem().Set(value.Convert(field.Type.Elem()))
		}
	}
	if out == (api.VolumeSettings{}) {
		return nil
	}
	return &out
}

// settingKey returns the name that a field of api.VolumeSettings has for users.
func settingKey(name string) string {
	field, _ := reflect.TypeFor[api.VolumeSettings]().FieldByName(name)
	key, _, _ := strings.Cut(field.Tag.Get("json"), ",")
	return key
}

func (m *Editor) volumeSet(ctx context.Context, who api.Principal, v *storage.Volume, q api.VolumeSettings) (api.Volume, error) {
	return m.setSettings(ctx, who, v, q, "clusteradm volume set --help")
}

// setSettings changes the settings of v that q contains, and returns the volume. The routes for single
// settings also call it. help is the command that explains the values.
func (m *Editor) setSettings(ctx context.Context, who api.Principal, v *storage.Volume, q api.VolumeSettings,
	help string) (api.Volume, error) {
	want, names := requestedSettings(q)
	if err := (&storage.VolumeSet{Names: names, Settings: want}).Validate(); err != nil {
		return api.Volume{}, api.Errorf(api.CodeUsage, help, "%v", err)
	}
	index, err := m.changeSettings(ctx, v, want, limitCeiling(who, v, want.Limits), names...)
	if err != nil {
		return api.Volume{}, err
	}
	m.Settle(ctx, index)
	p := m.View(ctx)
	a, err := showVolume(p, who, v.Config.UUID)
	if err != nil {
		return a, err
	}
	if q.WriteThrough != nil && a.WriteThrough && !*q.WriteThrough {
		return api.Volume{}, api.Errorf(api.CodeConflict, "change storage.cache on "+a.Primary+", and restart clusterd there",
			"volume %s stays write-through, because %s serves it with storage.cache = \"sync\"", v.Name, a.Primary)
	}
	a.Settings = describeSettings(p.Storage.Volumes[v.Config.UUID].Settings())
	return a, nil
}

// limitCeiling returns storage.VolumeSet.LimitCeiling for the limits that who requests for v.
func limitCeiling(who api.Principal, v *storage.Volume, limits storage.Limits) *storage.Limits {
	switch {
	case who.Tenant != "":
		return nil
	case v.Owner == "":
		return &storage.Limits{}
	}
	return &limits
}

// changeSettings gives v the named settings of want, and returns the Raft log index of the change.
// ceiling is storage.VolumeSet.LimitCeiling.
func (m *Editor) changeSettings(ctx context.Context, v *storage.Volume, want storage.Settings, ceiling *storage.Limits,
	names ...string) (index uint64, err error) {
	want.MinInSync = storage.StoredMinInSync(want.MinInSync)
	if slices.Contains(names, "WriteThrough") && v.WriteThrough && !want.WriteThrough {
		if err := m.refuseLoggedIn(ctx, v); err != nil {
			return 0, err
		}
	}
	res, err := m.Apply(ctx, storage.VolumeSet{UUID: v.Config.UUID, Names: names,
		Settings: storage.Settings{}.With(want, names...), LimitCeiling: ceiling})
	return res.Index, err
}
