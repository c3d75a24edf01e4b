package storage

import (
	"encoding/json"
	"reflect"
	"slices"
	"testing"
)

// allSettings returns settings in which every field is set.
func allSettings(t *testing.T) Settings {
	s := Settings{Integrity: true, Encrypted: true, Owner: "t", Labels: map[string]string{"app": "db"},
		Limits: Limits{IOPS: 500}, WriteThrough: true, SnapshotQuota: 1 << 30, Reserved: true, MinInSync: 2,
		WWID: "3" + lioNAA, Serial: "beaf11", LimitCeiling: Limits{IOPS: 900}}
	for field, value := range reflect.ValueOf(s).Fields() {
		if value.IsZero() {
			t.Fatalf("set %s in allSettings", field.Name)
		}
	}
	return s
}

func TestEverySettingHasARuleForEveryDerivation(t *testing.T) {
	t.Parallel()
	fields := reflect.VisibleFields(reflect.TypeFor[Settings]())
	if len(fields) != len(settingRules) {
		t.Errorf("there are %d settings and %d rules", len(fields), len(settingRules))
	}
	for _, f := range fields {
		if rules := settingRules[f.Name]; slices.Contains(rules[:], 0) {
			t.Errorf("%s needs a rule for adoption, restore, clone and backup restore in settingRules", f.Name)
		}
	}
	// Apart from the changeable settings, the request for a clone can express only these.
	got := Settings{}.Inherit(OnClone, allSettings(t)).With(Settings{}, ChangeableSettings()...)
	if !got.Equal(Settings{Integrity: true, Encrypted: true}) {
		t.Errorf("a clone inherits %+v", got)
	}
}

// A new field of the record must either be a setting, or be listed here with the way in which a
// restore and an adoption recover it.
func TestEveryFieldOfTheRecordIsASettingOrHasARule(t *testing.T) {
	t.Parallel()
	others := map[string][]string{
		"is in the label, and a restore keeps the record's": {"Name", "Identity", "Store", "Loading", "Source"},
		"comes from the label if that is newer":             {"Revision", "Reserve", "Disk", "Rollback", "LastRollback", "PartialRollbacks", "Replaced"},
		"is derived from the source in the label":           {"SourceAccess"},
		"comes from the replicas' metadata":                 {"Config", "Copies", "Ages"},
		"is reported again by the replicas":                 {"Snapshots", "LastSnapshot", "Origin", "Filling"},
		"describes work that a recovery ends":               {"State", "Dropped", "Replacing", "Stay", "Short", "Kept", "DeletedName", "WriteLoss"},
		"describes the history of the record":               {"Created", "Changed", "Request", "LastCAS", "Forced", "History", "RestoredFrom", "FormerName"},
		"is set by a recovery":                              {"MaybeUndeleted"},
		"belongs to a volume without replicas":              {"LV"},
	}
	for _, f := range reflect.VisibleFields(reflect.TypeFor[Volume]()) {
		_, known := settingRules[f.Name]
		for _, names := range others {
			known = known || slices.Contains(names, f.Name)
		}
		if !known {
			t.Errorf("Volume.%s is neither in Settings nor listed in this test", f.Name)
		}
	}
}

func TestEverySettingPassesThroughTheLabel(t *testing.T) {
	t.Parallel()
	all, l := allSettings(t), newLab(t)
	v := l.vol()
	v.Integrity, v.Encrypted, v.Owner = true, true, "t" // these never change
	v.Identity = v.Identity.Import(lioNAA, all.Serial)
	v.setSettings(11, Settings{}.Inherit(OnRestore, all))
	text, err := json.Marshal(v.Label())
	var label Label
	if err != nil || json.Unmarshal(text, &label) != nil {
		t.Fatal(err, string(text))
	}
	if got := (Settings{}).Inherit(OnAdopt, label.Settings()); !got.Equal(all) {
		t.Errorf("got %+v, want %+v", got, all)
	}
}

func TestOldLabelMeansNoQuota(t *testing.T) {
	t.Parallel()
	var label Label
	if err := json.Unmarshal([]byte(`{"name":"db","integrity":true,"owner":"t"}`), &label); err != nil {
		t.Fatal(err)
	}
	v := newLab(t).vol()
	if v.setSettings(11, label.Settings()); v.SnapshotLimit() != NoSnapshotQuota || !label.Settings().Integrity {
		t.Errorf("%+v", label.Settings())
	}
}

func TestSaferSettings(t *testing.T) {
	t.Parallel()
	for _, c := range [][3]int64{{8, 16, 16}, {16, 8, 16}, {8, 0, 0}, {8, -1, -1}, {0, 8, 0}, {-1, 8, -1}} {
		got := Settings{SnapshotQuota: c[0], WriteThrough: true}.Safer(Settings{SnapshotQuota: c[1]})
		if got.SnapshotQuota != c[2] || !got.WriteThrough {
			t.Errorf("%v: got %+v", c, got)
		}
	}
}

func TestVolumeSetChangesExactlyTheNamedSetting(t *testing.T) {
	t.Parallel()
	all := allSettings(t)
	for _, name := range ChangeableSettings() {
		l := newLab(t)
		l.members = members{format: FormatWithVolumeSet}
		c := VolumeSet{UUID: volID, Names: []string{name}, Settings: Settings{}.With(all, name)}
		l.must(c)
		revision := l.vol().Revision
		l.must(c)
		if v := l.vol(); !v.Settings().Equal(c.Settings) || v.Revision != revision || revision == 0 {
			t.Errorf("%s: got %+v with revision %d, which was %d", name, v.Settings(), v.Revision, revision)
		}
		if got := c.Settings.Format(); got != changeable[name] {
			t.Errorf("%s needs format %d", name, got)
		}
		l.must(VolumeSet{UUID: volID, Names: c.Names})
		if got := l.vol().Settings(); !got.Equal(Settings{}) {
			t.Errorf("%s was not reset: %+v", name, got)
		}
	}
	for what, c := range map[string]VolumeSet{
		"nothing":                  {},
		"the owner":                {Names: []string{"Owner"}, Settings: Settings{Owner: "t"}},
		"an unlisted value":        {Names: []string{"Limits"}, Settings: Settings{WriteThrough: true}},
		"an invalid value":         {Names: []string{"Limits"}, Settings: Settings{Limits: Limits{IOPS: 1}}},
		"a partly refused command": {Names: []string{"WriteThrough", "MinInSync"}, Settings: Settings{WriteThrough: true, MinInSync: 3}},
	} {
		c.UUID = volID
		if newLab(t).do(c) == nil {
			t.Errorf("%s is accepted", what)
		}
	}
}

// The test changes the tables of the package, so it does not run in parallel.
func TestNewSettingNeedsOnlyRowsInTheTables(t *testing.T) {
	rules, format := settingRules["WriteThrough"], changeable["WriteThrough"]
	defer func() { settingRules["WriteThrough"], changeable["WriteThrough"] = rules, format }()
	settingRules["WriteThrough"] = [derivations]inheritance{copied, copied, copied, copied}
	changeable["WriteThrough"] = FormatWithVolumeSet + 2

	l := newLab(t)
	l.members = members{format: FormatWithVolumeSet + 2}
	set := VolumeSet{UUID: volID, Names: []string{"Limits", "WriteThrough"}, Settings: Settings{WriteThrough: true, Limits: Limits{IOPS: 500}}}
	l.must(set)
	clone := l.creation("clone", "", 1<<20)
	clone.Volume.Source = &Source{Origin: Origin{Volume: volID, Snapshot: l.snapshotOn("a", "n1")}, Size: 1 << 20}
	l.must(clone)
	if got := l.s.Volumes[clone.Request].Settings(); !got.Equal(Settings{WriteThrough: true}) {
		t.Errorf("the clone has %+v", got)
	}

	// Older nodes must never receive the setting.
	_, _, setVersion := set.FSMKind()
	_, _, rebuildVersion := VolumeRebuild{Facts: ReplicaFacts{Label: l.vol().Label().State}}.FSMKind()
	kind := settingsKind[VolumeSet](kindVolumeSet, "")
	if setVersion != 3 || rebuildVersion != 3 || kind.MaxVersion != 3 || kind.Later[1] != FormatWithVolumeSet+2 {
		t.Errorf("the versions are %d and %d of %+v", setVersion, rebuildVersion, kind)
	}
}
