package volumes

import (
	"context"
	"reflect"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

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

func (m *Admin) volumeSet(ctx context.Context, who api.Principal, v *storage.Volume, q api.VolumeSettings) (api.Volume, error) {
	return m.setSettings(ctx, who, v, q, "clusteradm volume set --help")
}

// setSettings changes the settings of v that q contains, and returns the volume. The routes for single
// settings also call it. help is the command that explains the values.
func (m *Admin) setSettings(ctx context.Context, who api.Principal, v *storage.Volume, q api.VolumeSettings,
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
func (m *Admin) changeSettings(ctx context.Context, v *storage.Volume, want storage.Settings, ceiling *storage.Limits,
	names ...string) (index uint64, err error) {
	want.MinInSync = storage.StoredMinInSync(want.MinInSync)
	for _, name := range names {
		if err := m.checkSetting(ctx, v, want, name); err != nil {
			return 0, err
		}
	}
	for _, c := range settingCommands(m.Format(), v.Config.UUID, want, ceiling, names) {
		res, err := m.Apply(ctx, c)
		if err != nil {
			return 0, err
		}
		index = res.Index
	}
	return index, nil
}

// checkSetting returns an error if v cannot get the named setting of want now. Only a setting that can harm
// the users of a volume needs a case of its own.
func (m *Admin) checkSetting(ctx context.Context, v *storage.Volume, want storage.Settings, name string) error {
	format := storage.Settings{}.With(want, name).Format()
	switch {
	case name == "WriteThrough":
		return m.checkCacheMode(ctx, v, want.WriteThrough)
	case format == 0: // every node can enforce the default
		return nil
	case name == "Limits":
		return m.refuseOldWorkers(ctx, v, "limit", format)
	case name == "MinInSync" && want.MinInSync <= v.Config.MinInSync: // lowering must work while nodes are down
		return nil
	case name == "MinInSync":
		return m.requireMinInSync(ctx, v.Name, v.Config.Members())
	}
	if err := localnode.RequireFormat(m.Format(), format, "this volume setting"); err != nil {
		return err
	}
	return m.refuseOldWorkers(ctx, v, "change the settings of", format)
}

// settingCommands returns the commands that store the named settings in a cluster format. A setting that
// the format does not have keeps its default, which checkSetting has ensured.
func settingCommands(format uint32, id string, want storage.Settings, ceiling *storage.Limits,
	names []string) (out []fsm.Command) {
	if format >= storage.FormatWithVolumeSet {
		names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return storage.FormatOfSettings(name) > format })
		if len(names) == 0 {
			return nil
		}
		return []fsm.Command{storage.VolumeSet{UUID: id, Names: names, Settings: storage.Settings{}.With(want, names...),
			LimitCeiling: ceiling}}
	}
	if slices.Contains(names, "WriteThrough") {
		out = append(out, storage.VolumeCache{UUID: id, WriteThrough: want.WriteThrough})
	}
	if slices.Contains(names, "Limits") {
		out = append(out, storage.VolumeLimit{UUID: id, Limits: want.Limits})
	}
	return out
}
