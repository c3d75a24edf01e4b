package access

import (
	"encoding/json"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// fill gives every string in v a long value that JSON escapes, and every list and map many items. The fields
// that name an object get a valid name instead. It returns the names outside of lists, and the first one of each list.
func fill(v reflect.Value, key string, depth int) (names []string) {
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return fill(v.Elem(), key, depth)
	case reflect.String:
		if !slices.Contains(objectFields, key) {
			v.SetString(strings.Repeat("<", 1100))
			return nil
		}
		v.SetString(key + strings.Repeat("x", 127-len(key)))
		return []string{v.String()}
	case reflect.Struct:
		for f, inner := range v.Fields() {
			if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); f.IsExported() && name != "-" {
				names = append(names, fill(inner, name, depth)...)
			}
		}
	case reflect.Slice:
		n := []int{40, 1, 0}[depth]
		v.Set(reflect.MakeSlice(v.Type(), n, n))
		for i := range n {
			found := fill(v.Index(i), key, depth+1)
			if i == 0 && slices.Contains(objectFields, key) {
				names = found
			}
		}
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		for i := range []int{40, 1, 0}[depth] {
			item := reflect.New(v.Type().Elem()).Elem()
			fill(item, "", depth+1)
			v.SetMapIndex(reflect.ValueOf(fmt.Sprint(i, strings.Repeat("k", 300))).Convert(v.Type().Key()), item)
		}
	}
	return names
}

func TestNoFieldPushesTheObjectOutOfAnEntry(t *testing.T) {
	t.Parallel()
	for _, route := range api.Routes {
		if route.In == nil || route.Declaration().MaxBody > 0 {
			continue
		}
		q := reflect.New(reflect.TypeOf(route.In))
		names := fill(q.Elem(), "", 0)
		body, err := json.Marshal(q.Interface())
		if err != nil {
			t.Fatal(err)
		}
		doc := parseDocument(route.In, body)
		got := doc.redacted()
		missing := slices.ContainsFunc(names, func(name string) bool { return !strings.Contains(got, name) })
		if doc.tree == nil || missing || len(got) > maxAuditedRequest || got != "" && !json.Valid([]byte(got)) {
			t.Errorf("%s is recorded as %s, want valid JSON with %q", route.Pattern(), got, names)
		}
	}
}

func TestAnIgnoredParameterHidesNoOther(t *testing.T) {
	t.Parallel()
	u := url.URL{Path: "/v1/volumes/db", RawQuery: "x=" + strings.Repeat("0", 2000) + "&now=1"}
	if got, want := auditedPath(&u, api.RouteDeleteVolume.Declaration), "/v1/volumes/db?now=1…"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// A route has room for its longest field, and only an administrator can make a node decode a large document.
func TestBodyLimits(t *testing.T) {
	t.Parallel()
	for _, route := range api.Routes {
		d := route.Declaration()
		limit := bodyLimit(api.Principal{Kind: api.KindUser}, d)
		if limit > 256<<10 && d.Kind != api.KindBytes && d.Who != api.ForAdmins && d.Who != api.ForRoot {
			t.Errorf("%s accepts %d bytes from %s", route.Pattern(), limit, d.Who)
		}
		if route.In == nil || reflect.TypeOf(route.In).Kind() != reflect.Struct {
			continue
		}
		for _, f := range reflect.VisibleFields(reflect.TypeOf(route.In)) {
			if n, err := strconv.ParseInt(f.Tag.Get("maxlen"), 10, 64); err == nil && n > limit {
				t.Errorf("%s accepts %d bytes, but its field %s may have %d", route.Pattern(), limit, f.Name, n)
			}
		}
	}
}
