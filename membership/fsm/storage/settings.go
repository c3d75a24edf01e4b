package storage

import (
	"cmp"
	"maps"
	"reflect"
)

// Settings holds everything that users configure for a volume, apart from its name, its size and its
// placement. The record, the label of each replica and the manifest of each backup store this value.
// docs/design/checklists.md has the checklist for a new field.
type Settings struct {
	Integrity    bool              `json:"integrity,omitempty"`
	Encrypted    bool              `json:"encrypted,omitempty"`
	Owner        string            `json:"owner,omitempty"`
	Labels       map[string]string `json:"labels,omitempty"`
	Limits       Limits            `json:"limits,omitzero"`
	WriteThrough bool              `json:"write_through,omitempty"`
	// SnapshotQuota is Volume.SnapshotQuota, so the zero value means no quota.
	SnapshotQuota int64 `json:"snapshot_quota,omitempty"`
	Reserved      bool  `json:"reserved,omitempty"`
	// MinInSync is Config.MinInSync.
	MinInSync int `json:"min_in_sync,omitempty"`
	// WWID and Serial are set only for an imported identity (Identity.Imported).
	WWID   string `json:"wwid,omitempty"`
	Serial string `json:"serial,omitempty"`
	// LimitCeiling is Volume.LimitCeiling. It changes only together with Limits.
	LimitCeiling Limits `json:"limit_ceiling,omitzero"`
}

// Derivation is a way in which a volume gets its settings from a stored value.
type Derivation int

// The derivations, and the source of the settings in each.
const (
	OnAdopt         Derivation = iota // the label of a replica that has no record
	OnRestore                         // a label that is newer than the record
	OnClone                           // the record of the clone's source
	OnBackupRestore                   // the manifest of a backup
	derivations
)

// inheritance specifies what a derivation does with one setting. The zero value is invalid.
type inheritance int

const (
	copied      inheritance = iota + 1 // the source's value replaces the volume's own
	copiedIfSet                        // the source can turn the setting on, but not off
	notCopied                          // the volume keeps its own value
)

// settingRules has a row for each field of Settings, with a column for each Derivation.
var settingRules = map[string][derivations]inheritance{
	"Integrity": {copied, notCopied, copiedIfSet, copiedIfSet},
	"Encrypted": {copied, notCopied, copiedIfSet, copiedIfSet},
	"Owner":     {copied, notCopied, notCopied, notCopied},
	"Labels":    {copied, copied, notCopied, copied},
	"Limits":    {copied, copied, notCopied, copied},
	// A host that has read the record's cache mode may be sending no flushes.
	"WriteThrough":  {copied, copiedIfSet, notCopied, copied},
	"SnapshotQuota": {copied, copied, notCopied, copied},
	"Reserved":      {copied, copied, notCopied, copied},
	"MinInSync":     {copied, copied, notCopied, copied},
	"LimitCeiling":  {copied, copied, notCopied, copied},
	// A restored record has the identity already, unless the volume was replaced (see repeatReplacement).
	"WWID":   {copied, notCopied, notCopied, copied},
	"Serial": {copied, notCopied, notCopied, copied},
}

// changeable maps each field of Settings that VolumeSet changes to the cluster format that introduced
// it. Each has a field of the same name in api.VolumeSettings.
var changeable = map[string]uint32{
	"Limits":       FormatWithLimits,
	"WriteThrough": FormatWithCacheMode,
	"MinInSync":    FormatWithMinInSync,
}

// Inherit returns s with those settings of source that the derivation copies.
func (s Settings) Inherit(d Derivation, source Settings) Settings {
	to, from := reflect.ValueOf(&s).Elem(), reflect.ValueOf(source)
	for name, rules := range settingRules {
		value := from.FieldByName(name)
		if rules[d] == copied || rules[d] == copiedIfSet && !value.IsZero() {
			to.FieldByName(name).Set(value)
		}
	}
	return s
}

// Safer returns s with the cache mode, the minimum of in-sync replicas and the snapshot quota of other,
// where those protect more data. It is for two values of which it is unknown which is newer.
func (s Settings) Safer(other Settings) Settings {
	s.WriteThrough, s.MinInSync = s.WriteThrough || other.WriteThrough, max(s.MinInSync, other.MinInSync)
	if s.SnapshotQuota > 0 && (other.SnapshotQuota <= 0 || other.SnapshotQuota > s.SnapshotQuota) {
		s.SnapshotQuota = other.SnapshotQuota
	}
	return s
}

// Equal reports whether both values describe the same settings.
func (s Settings) Equal(other Settings) bool {
	sameLabels := maps.Equal(s.Labels, other.Labels)
	s.Labels, other.Labels = nil, nil
	return sameLabels && reflect.DeepEqual(s, other)
}

// Validate returns an error if a volume cannot have these settings.
func (s Settings) Validate() error {
	return cmp.Or(CheckLabels(s.Labels), (&VolumeLimit{Limits: s.Limits}).Validate(),
		(&SnapshotQuotaSet{Bytes: s.SnapshotQuota}).Validate(), CheckMinInSync(s.MinInSync))
}

// Settings returns the settings of the volume. The record stores them in separate fields, because
// its format is released. The result shares its labels with the record.
func (v *Volume) Settings() Settings {
	s := Settings{Integrity: v.Integrity, Encrypted: v.Encrypted, Owner: v.Owner, Labels: v.Labels, Limits: v.Limits,
		WriteThrough: v.WriteThrough, SnapshotQuota: v.SnapshotQuota, Reserved: v.IsReserved(),
		MinInSync: v.Config.MinInSync, LimitCeiling: v.LimitCeiling}
	if v.Identity.Imported {
		s.WWID, s.Serial = v.Identity.WWID(), v.Identity.Serial
	}
	return s
}

// setSettings stores those settings that can change after the creation of a volume.
func (v *Volume) setSettings(index uint64, s Settings) {
	v.Labels, v.Limits, v.WriteThrough, v.SnapshotQuota = nil, s.Limits, s.WriteThrough, s.SnapshotQuota
	v.LimitCeiling = s.LimitCeiling
	if len(s.Labels) > 0 {
		v.Labels = maps.Clone(s.Labels)
	}
	v.setMinInSync(index, s.MinInSync)
	switch {
	case s.Reserved == v.IsReserved() || v.Store != "" || v.IsView():
	case s.Reserved:
		v.Reserve = Reserve{Bytes: v.requestedSize(), Index: index}
	default:
		v.Reserve = Reserve{Index: index}
	}
}

// revise records that the command at index has changed the settings of v or a hold on one of its
// snapshots. An adopted volume can have a revision above the index.
func (m *Machine) revise(index uint64, v *Volume) {
	v.Changed = index
	if m.format() >= FormatWithRevisions {
		v.Revision = max(index, v.Revision+1)
	}
}
