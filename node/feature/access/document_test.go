package access

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// secretFields has the JSON names of the request fields that the audit log must mask.
var secretFields = setOf("access_key secret_key ca csr params passphrase password secret secrets text token url value")

// Every string in every request is classified, so that its author decides whether it is a secret.
func TestEveryRequestFieldIsClassified(t *testing.T) {
	t.Parallel()
	var visit func(route, field string, typ reflect.Type)
	visit = func(route, field string, typ reflect.Type) {
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice:
			visit(route, field, typ.Elem())
		case reflect.Map:
			if !userKeyed[field] {
				t.Errorf("%s: the map %s is missing in userKeyed", route, field)
			}
			visit(route, field, typ.Elem())
		case reflect.Struct:
			for f := range typ.Fields() {
				if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); f.IsExported() {
					visit(route, name, f.Type)
				}
			}
		case reflect.String:
			if publicFields[field] == secretFields[field] {
				t.Errorf("%s: the field %q must be in exactly one of publicFields and secretFields", route, field)
			}
		}
	}
	for _, r := range api.Routes {
		if r.In != nil {
			visit(r.Pattern(), "", reflect.TypeOf(r.In))
		}
	}
}

func TestRedaction(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		in         any
		body, want string
	}{
		{api.AccountCreate{}, `{"NAME":"a","SeCrEt":"hush","secrt":"hush"}`, `{"name":"a","secret":"***"}`},
		{api.FenceDeviceSet{}, `{"params":{"name":"hush","passwd":"hush"}}`, `"params":{"name":"***","passwd":"***"}`},
		{api.VolumeCreate{}, `{"store":"nbd://ann:hush@h/x?key=hush","size":9007199254740993}`,
			`"size":9007199254740993,"store":"nbd://***@h/x?***"`},
		{api.Join{}, `{"token":"hush","address":"bh1-hush@n1:7420"}`, `"address":"***@n1:7420"`},
		{api.Join{}, `{"address":"bh1-hush"}`, `"address":"***"`},
		{api.VolumeLabels{}, `{"set":{"app":"db"}}`, `{"set":{"app":"db"}}`},
		{api.ServiceEdit{}, `{"params":[{"resource":"db","key":"passwd","value":"hush"}]}`,
			`"key":"passwd","resource":"db","value":"***"`},
		{api.AccountCreate{}, `{"secret":"hush"`, ``},
	} {
		got := parseDocument(api.Route{In: tc.in}, []byte(tc.body)).redacted()
		if !strings.Contains(got, tc.want) || strings.Contains(got, "hush") {
			t.Errorf("%s is recorded as %s, want %s in it", tc.body, got, tc.want)
		}
	}
}

func TestFieldLengths(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		limit int
		with  func(s string) any
	}{
		"field":     {maxField, func(s string) any { return api.FenceAck{Reason: s} }},
		"item":      {maxField, func(s string) any { return api.RotateKeys{Without: []string{"a", s}} }},
		"key":       {maxField, func(s string) any { return api.TargetSet{Params: map[string]string{s: "a"}} }},
		"parameter": {maxParameter, func(s string) any { return api.TargetSet{Params: map[string]string{"a": s}} }},
	} {
		for _, n := range []int{tc.limit, tc.limit + 1} {
			q := tc.with(strings.Repeat("x", n))
			body, err := json.Marshal(q)
			if err != nil {
				t.Fatal(err)
			}
			doc := parseDocument(api.Route{In: q}, body)
			if err := doc.checkLengths(); (err != nil) != (n > tc.limit) {
				t.Errorf("%s of %d bytes: %v", name, n, err)
			}
			if got := len(doc.redacted()); got > maxAudited+len("…") {
				t.Errorf("%s of %d bytes: the audit entry has %d bytes", name, n, got)
			}
		}
	}
}
