package control

import (
	"reflect"
	"testing"
)

// A clone without a named snapshot freezes a managed filesystem only if its manager knows the filesystems.
func TestVolumeManagersReachTheFilesystems(t *testing.T) {
	managers, checked := reflect.ValueOf(callersMember(t, callersCA(t), "n1").volumes).Elem(), 0
	for field, manager := range managers.Fields() {
		if f := manager.Elem().FieldByName("Filesystems"); f.IsValid() {
			checked++
			if f.IsNil() {
				t.Errorf("the manager %s has no filesystems", field.Name)
			}
		}
	}
	if checked == 0 {
		t.Error("no manager has the field Filesystems")
	}
}
