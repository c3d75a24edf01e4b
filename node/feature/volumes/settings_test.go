package volumes

import (
	"reflect"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestAPIHasExactlyTheChangeableSettings(t *testing.T) {
	t.Parallel()
	var q api.VolumeSettings
	for field, value := range reflect.ValueOf(&q).Elem().Fields() {
		stored, _ := reflect.TypeFor[storage.Settings]().FieldByName(field.Name)
		if stored.Type == nil || !stored.Type.ConvertibleTo(field.Type.Elem()) {
			t.Fatalf("storage.Settings has no field %s like %v", field.Name, field.Type.Elem())
		}
		value.Set(reflect.New(field.Type.Elem()))
	}
	defaults, names := requestedSettings(q)
	slices.Sort(names)
	if !slices.Equal(names, storage.ChangeableSettings()) || describeSettings(defaults) != nil {
		t.Errorf("the API has %v, and the state machine %v", names, storage.ChangeableSettings())
	}
}
