package access

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// maxField limits a string in a request, in bytes, unless its field has the tag maxlen.
const maxField = 4 << 10

// document is a request's body, decoded and as canonical JSON. The tree has only known fields, under
// their own names.
type document struct{ body, tree any }

// parseDocument reads a body of the same type as in, which is nil for a route without a body. It
// returns the empty document for any other body, which the router then refuses with a better message.
func parseDocument(in any, body []byte) (d document) {
	if in == nil {
		return d
	}
	typed := reflect.New(reflect.TypeOf(in)).Interface()
	if json.NewDecoder(bytes.NewReader(body)).Decode(typed) != nil {
		return d
	}
	canonical, err := json.Marshal(typed)
	if err != nil {
		return d
	}
	dec := json.NewDecoder(bytes.NewReader(canonical))
	dec.UseNumber()
	if dec.Decode(&d.tree) != nil {
		return document{}
	}
	d.body = typed
	return d
}

// field is the field of a request that holds a string. api.Endpoint describes its tags.
type field struct {
	name string // as in JSON
	tag  reflect.StructTag
}

// mapKey stands for the keys of a map, which the user chooses.
var mapKey = field{"key", `audit:"show"`}

// fieldOf returns the field with a JSON name in t, and its type. A field that t does not declare
// has no tags, so it is masked.
func fieldOf(t reflect.Type, name string) (field, reflect.Type) {
	if t.Kind() == reflect.Struct {
		for _, f := range reflect.VisibleFields(t) {
			if tagged, _, _ := strings.Cut(f.Tag.Get("json"), ","); tagged == name {
				return field{name, f.Tag}, f.Type
			}
		}
	}
	return field{name: name}, reflect.TypeFor[any]()
}

// rewrite replaces every string in v with the result of f. The value v is the JSON form of the type
// t, and belongs to the field in.
func rewrite(v any, t reflect.Type, in field, f func(in field, text string) string) any {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	switch x := v.(type) {
	case string:
		return f(in, x)
	case []any:
		out := make([]any, len(x))
		for i, item := range x {
			out[i] = rewrite(item, t, in, f)
		}
		return out
	case map[string]any:
		out := make(map[string]any, len(x))
		for key, item := range x {
			if t.Kind() == reflect.Map {
				out[f(mapKey, key)] = rewrite(item, t.Elem(), in, f)
			} else if item != nil && item != "" {
				inner, typ := fieldOf(t, key)
				out[key] = rewrite(item, typ, inner, f)
			}
		}
		return out
	}
	return v
}

// checkLengths returns an error if a string in the document is longer than its limit.
func (d document) checkLengths() (err error) {
	if d.tree == nil {
		return nil
	}
	rewrite(d.tree, reflect.TypeOf(d.body), field{}, func(in field, text string) string {
		limit, invalid := strconv.Atoi(in.tag.Get("maxlen"))
		if invalid != nil {
			limit = maxField
		}
		if len(text) > limit && err == nil {
			err = api.Errorf(api.CodeUsage, "", "the field %s is too long: it has %d bytes, and the limit is %d",
				in.name, len(text), limit).WithReason(api.ReasonTooLarge)
		}
		return text
	})
	return err
}
