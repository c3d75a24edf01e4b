package fsrecord

import (
	"encoding/json"
	"testing"
)

func TestReplaceVolumeChangesTheDeclaredFields(t *testing.T) {
	const want = `{"a":{"existing":true,"rollback":7,"size":9007199254740993,"volume":"new"},"b":{"volume":"other"}}`
	got, changed := ReplaceVolume(`{"b":{"volume":"other"},"a":{"volume":"old","size":9007199254740993}}`, "old", "new", 7)
	if !changed || got != want {
		t.Fatalf("got %s and %t, want %s", got, changed, want)
	}
	var all map[string]Common
	if err := json.Unmarshal([]byte(got), &all); err != nil || all["a"].Volume != "new" || !all["a"].Existing || all["a"].Rollback != 7 {
		t.Errorf("the result decodes to %+v (%v)", all, err)
	}
	if _, changed := ReplaceVolume(got, "old", "new", 8); changed {
		t.Error("a setting without the volume was changed")
	}
}
