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
		WWID: "3" + lioNAA, Serial: "beaf11"}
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
	// The request for a clone can express only these settings.
	if got := (Settings{}).Inherit(OnClone, allSettings(t)); !got.Equal(Settings{Integrity: true, Encrypted: true}) {
		t.Errorf("a clone inherits %+v", got)
	}
}

// A new field of the record must either be a setting, or be listed here with the way in which a
// restore and an adoption recover it.
func TestEveryFieldOfTheRecordIsASettingOrHasARule(t *testing.T) {
	t.Parallel()
	others := map[string][]string{
		"is in the label, and a restore keeps the record's": {"Name", "Identity", "Store", "Loading", "Source"},
		"comes from the label if that is newer":             {"Revision", "Reserve", "Disk", "Rollback", "LastRollback", "PartialRollbacks"},
		"is derived from the source in the label":           {"SourceAccess"},
		"comes from the replicas' metadata":                 {"Config", "Copies", "Ages"},
		"is reported again by the replicas":                 {"Snapshots", "LastSnapshot", "Origin", "Filling"},
		"describes work that a recovery ends":               {"State", "Dropped", "Replacing", "Stay", "Short", "Kept"},
		"describes the history of the record":               {"Created", "Changed", "Request", "LastCAS", "Forced"},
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
