package storage

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithVolumeSet is the first cluster format that has VolumeSet. Earlier formats have one command
// for each setting.
const FormatWithVolumeSet = 4

// VolumeSet changes those settings of a volume that Names lists, all or none. It refuses to raise
// MinInSync above the number of replicas that are in sync and will stay. Value: Volume.
type VolumeSet struct {
	UUID string `json:"uuid"`
	// Names lists fields of Settings. All other fields of Settings must be zero.
	Names    []string `json:"names"`
	Settings Settings `json:"settings"`
	// LimitCeiling replaces Volume.LimitCeiling if Names lists Limits. If LimitCeiling is nil, the new
	// limits must be within the volume's ceiling.
	LimitCeiling *Limits `json:"limit_ceiling,omitempty"`
}

// FSMKind implements fsm.Command.
func (c VolumeSet) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Storage, kindVolumeSet, settingsVersion(FormatOfSettings(c.Names...))
}

// Validate implements fsm.Validator.
func (c *VolumeSet) Validate() error {
	if len(c.Names) == 0 {
		return errors.New("no setting is given")
	}
	for _, name := range c.Names {
		if changeable[name] == 0 {
			return fmt.Errorf("invalid setting %q: must be one of %v", name, ChangeableSettings())
		}
	}
	if !c.Settings.Equal(Settings{}.With(c.Settings, c.Names...)) {
		return errors.New("a setting has a value, but is not listed")
	}
	return c.Settings.Validate()
}

func (c *VolumeSet) apply(m *Machine, index uint64) (any, error) {
	v, err := m.volume("change the settings of volume", c.UUID)
	if err != nil {
		return nil, err
	}
	next := v.Settings().With(c.Settings, c.Names...)
	next.MinInSync = StoredMinInSync(next.MinInSync)
	if err := v.checkMinInSync(next.MinInSync); err != nil {
		return nil, err
	}
	if slices.Contains(c.Names, "Limits") {
		if c.LimitCeiling != nil {
			next.LimitCeiling = *c.LimitCeiling
		} else if err := v.checkLimitCeiling(next.Limits); err != nil {
			return nil, err
		}
	}
	if !next.Equal(v.Settings()) {
		v.setSettings(index, next)
		m.revise(index, v)
	}
	return v.Clone(), nil
}

// ChangeableSettings returns the sorted names of the fields of Settings that VolumeSet changes.
func ChangeableSettings() []string { return slices.Sorted(maps.Keys(changeable)) }

// FormatOfSettings returns the first cluster format that has all of the named changeable settings.
func FormatOfSettings(names ...string) (format uint32) {
	for _, name := range names {
		format = max(format, changeable[name])
	}
	return format
}

// Differences returns the sorted names of the changeable settings in which s and other differ.
func (s Settings) Differences(other Settings) []string {
	return slices.DeleteFunc(ChangeableSettings(), func(name string) bool { return s.Equal(s.With(other, name)) })
}

// Format returns the first cluster format that has all changeable settings that are set in s.
func (s Settings) Format() (format uint32) {
	fields := reflect.ValueOf(s)
	for name, since := range changeable {
		if !fields.FieldByName(name).IsZero() {
			format = max(format, since)
		}
	}
	return format
}

// With returns s with the named fields of source.
func (s Settings) With(source Settings, names ...string) Settings {
	to, from := reflect.ValueOf(&s).Elem(), reflect.ValueOf(source)
	for _, name := range names {
		to.FieldByName(name).Set(from.FieldByName(name))
	}
	return s
}

// settingsVersion returns the payload version of a command that carries settings of a cluster format.
// Each format after FormatWithVolumeSet adds a version.
func settingsVersion(format uint32) uint32 {
	return max(format, FormatWithVolumeSet) - FormatWithVolumeSet + 1
}

// settingsKind describes the command T, which carries Settings.
func settingsKind[T any](number uint16, name string) fsm.Kind {
	k := fsm.Kind{Number: number, Name: name, Since: FormatWithVolumeSet, New: func() any { return new(T) },
		MaxVersion: settingsVersion(FormatOfSettings(ChangeableSettings()...))}
	for later := range k.MaxVersion - 1 {
		k.Later = append(k.Later, k.Since+later+1)
	}
	return k
}

// inheritFromSource gives a new clone those changeable settings that it inherits. The request for the
// clone carries the settings that never change.
func (m *Machine) inheritFromSource(index uint64, v *Volume) {
	if v.Source == nil || m.format() < FormatWithVolumeSet {
		return
	}
	own, source := v.Settings(), m.s.Volumes[v.Source.Volume].Settings()
	own = own.With(own.Inherit(OnClone, source), ChangeableSettings()...)
	if v.Owner == source.Owner && v.Owner != "" { // otherwise a tenant could leave an operator's limits by cloning
		own.Limits, own.LimitCeiling = source.LimitCeiling, source.LimitCeiling
	}
	v.setSettings(index, own)
}
