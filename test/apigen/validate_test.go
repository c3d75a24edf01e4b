package apigen

import (
	"encoding/json"
	"reflect"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/blockhouse-san/blockhouse/api"
)

// fill gives every field within v a value, so that its JSON document omits nothing.
func fill(v reflect.Value) {
	switch {
	case !v.CanSet():
	case v.Type() == reflect.TypeFor[json.RawMessage]():
		v.SetBytes([]byte("{}"))
	case v.Type() == reflect.TypeFor[api.PackedAction]():
		v.SetString(string(api.ActionOf("clusteradm volume handover x --to NODE")))
	case v.CanInt():
		v.SetInt(1)
	case v.CanUint():
		v.SetUint(1)
	case v.CanFloat():
		v.SetFloat(0.5)
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		v.SetString("x")
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case v.Kind() == reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(key)
		fill(value)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case v.Kind() == reflect.Struct:
		for _, field := range v.Fields() {
			fill(field)
		}
	}
}

// TestOpenAPIDescribesTheRoutes validates the document, and then checks an empty and a complete body
// of each request and response against its schema.
func TestOpenAPIDescribesTheRoutes(t *testing.T) {
	_, generated := generate(t)
	doc, err := openapi3.NewLoader().LoadFromData(generated)
	if err != nil {
		t.Fatal(err)
	}
	if err := doc.Validate(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, schema := range doc.Components.Schemas { // so that an undocumented field is an error
		if len(schema.Value.Properties) > 0 {
			schema.Value.AdditionalProperties.Has = new(false)
		}
	}
	check := func(route api.Route, body any, content openapi3.Content) {
		v := reflect.New(reflect.TypeOf(body)).Elem()
		items := v.FieldByName("Items")
		if typeName(v.Type()) == "List" { // httpapi.List never returns null
			items.Set(reflect.MakeSlice(items.Type(), 1, 1))
		}
		for range 2 {
			b, err := json.Marshal(v.Interface())
			var value any
			if err == nil {
				err = json.Unmarshal(b, &value)
			}
			for _, media := range content {
				if err == nil {
					err = media.Schema.Value.VisitJSON(value)
				}
			}
			if err != nil || len(content) != 1 {
				t.Errorf("%s: %s: %.500v", route.Pattern(), b, err)
			}
			fill(v)
		}
	}
	for _, route := range api.Routes {
		operation := doc.Paths.Value(route.Path).GetOperation(route.Method)
		if route.In != nil {
			check(route, route.In, operation.RequestBody.Value.Content)
		}
		if route.Out != nil {
			check(route, route.Out, operation.Responses.Status(200).Value.Content)
		}
	}
}
