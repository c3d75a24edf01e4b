package access

import (
	"encoding/json"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// secretName matches the JSON names of request fields that may hold a secret.
var secretName = regexp.MustCompile(`^(access_key|secret_key|ca|csr|params|passphrase|password|secrets?|text|token|url|value)$`)

// The tags of every request field are valid, and no field that is named like a secret is shown.
func TestTagsOfRequestFields(t *testing.T) {
	t.Parallel()
	var visit func(typ reflect.Type)
	visit = func(typ reflect.Type) {
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Map:
			visit(typ.Elem())
		case reflect.Struct:
			for f := range typ.Fields() {
				name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
				audit, shown := f.Tag.Lookup("audit")
				if shown && (secretName.MatchString(name) || audit != "show" && audit != "address") {
					t.Errorf("%v.%s must not have the tag audit:%q", typ, f.Name, audit)
				}
				if limit, ok := f.Tag.Lookup("maxlen"); ok && strings.Trim(limit, "0123456789") != "" {
					t.Errorf("%v.%s has the invalid tag maxlen:%q", typ, f.Name, limit)
				}
				if f.IsExported() {
					visit(f.Type)
				}
			}
		}
	}
	for _, r := range api.Routes {
		if r.In != nil {
			visit(reflect.TypeOf(r.In))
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
		{struct {
			Name string `json:"name"`
		}{}, `{"name":"hush"}`, `{"name":"***"}`}, // a field without a tag
	} {
		got := parseDocument(tc.in, []byte(tc.body)).redacted()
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
		"parameter": {64 << 10, func(s string) any { return api.TargetSet{Params: map[string]string{"a": s}} }},
	} {
		for _, n := range []int{tc.limit, tc.limit + 1} {
			q := tc.with(strings.Repeat("x", n))
			body, err := json.Marshal(q)
			if err != nil {
				t.Fatal(err)
			}
			doc := parseDocument(q, body)
			if err := doc.checkLengths(); (err != nil) != (n > tc.limit) {
				t.Errorf("%s of %d bytes: %v", name, n, err)
			}
			if got := len(doc.redacted()); got > maxAuditedRequest {
				t.Errorf("%s of %d bytes: the audit entry has %d bytes", name, n, got)
			}
		}
	}
}
