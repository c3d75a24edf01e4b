package httpapi

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"reflect"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestListQuery(t *testing.T) {
	list := List("LUNList", api.Status{Stale: true, Index: 7},
		[]api.LUN{{Target: "t", LUN: 2, Volume: "b"}, {Target: "t", LUN: 1, Volume: "a"}, {Target: "u", LUN: 1}})
	get := func(query string) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		Handler(func(*http.Request) (any, error) { return list, nil }).ServeHTTP(w, httptest.NewRequest("GET", "/"+query, nil))
		return w
	}
	plain := httptest.NewRecorder()
	WriteJSON(plain, http.StatusOK, list)
	for _, query := range []string{"", "?other=1"} {
		if got := get(query).Body.String(); got != plain.Body.String() {
			t.Errorf("%q changes the response to %s", query, got)
		}
	}

	var got api.List[map[string]any]
	if err := json.Unmarshal(get("?q=target%3Dt&limit=1&fields=volume").Body.Bytes(), &got); err != nil {
		t.Fatal(err)
	}
	want := api.List[map[string]any]{APIVersion: api.Version, Kind: "LUNList", Stale: true, Index: 7, Total: 2, Next: got.Next,
		Items: []map[string]any{{"target": "t", "lun": 1.0, "volume": "a"}}}
	if !reflect.DeepEqual(got, want) || got.Next == "" {
		t.Errorf("got %+v, want %+v", got, want)
	}
	for _, query := range []string{"?sort=nothing", "?q=%zz", "?limit=0"} {
		if code := get(query).Code; code != api.CodeUsage.HTTP() {
			t.Errorf("%s: status %d", query, code)
		}
	}
}

// Without a key, a stream could not tell the rows of a list apart.
func TestEveryListHasAKey(t *testing.T) {
	lists := 0
	for _, route := range api.Routes {
		l, ok := ListingOf(route.Out)
		if !ok {
			continue
		}
		lists++
		q, err := l.ParseQuery(url.Values{"limit": {"1"}})
		if err != nil {
			t.Errorf("%s: %v", route.Pattern(), err)
			continue
		}
		item := reflect.New(l.Items.Type().Elem()).Elem()
		for _, value := range item.Fields() {
			if value.Kind() == reflect.String {
				value.SetString("x")
			}
		}
		if q.Keys(reflect.Append(l.Items, item), []int{0})[0] == "" {
			t.Errorf("%s has no key: add its type to internal/text/listquery/kinds.go", route.Pattern())
		}
	}
	if lists < 30 {
		t.Errorf("found only %d lists", lists)
	}
}
