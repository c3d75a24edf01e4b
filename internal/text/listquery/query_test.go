package listquery

import (
	"encoding/json"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

type grade string

func (g grade) Rank() int { return slices.Index([]grade{"ok", "degraded", "faulted"}, g) }

type roles string

func (r roles) List() []string { return strings.Fields(string(r)) }

type part struct {
	Node string `json:"node"`
}

type limits struct {
	IOPS int `json:"iops,omitempty"`
}

type item struct {
	Name   string            `json:"name"`
	Size   int64             `json:"size"`
	Health grade             `json:"health"`
	Pause  time.Duration     `json:"pause_ns,omitempty"`
	Since  time.Time         `json:"since,omitzero"`
	Shared bool              `json:"shared,omitempty"`
	Roles  roles             `json:"roles,omitempty"`
	Parts  []part            `json:"parts"`
	Labels map[string]string `json:"labels,omitempty"`
	Owner  *part             `json:"owner,omitempty"`
	limits
}

var items = []item{
	{Name: "v10", Size: 10 << 30, Health: "ok", Parts: []part{{"n1"}, {"n2"}}, Roles: "voter host", Shared: true},
	{Name: "v2", Size: 512, Health: "faulted", Pause: 2 * time.Second, Labels: map[string]string{"example.org/app": "My DB"}},
	{Name: "iqn.a:b", Size: 512, Health: "degraded", Parts: []part{{"n2"}}, Owner: &part{`a|"b"`}, limits: limits{7},
		Since: time.Date(2027, 1, 31, 0, 0, 0, 0, time.UTC)},
}

func parse[T any](t testing.TB, values url.Values) *Query {
	t.Helper()
	q, err := Parse(reflect.TypeFor[T](), values)
	if err != nil {
		t.Fatalf("%v: %v", values, err)
	}
	return q
}

func names(t *testing.T, list []item, values url.Values) (out []string, page Page) {
	t.Helper()
	page = parse[item](t, values).Select(reflect.ValueOf(list))
	for _, i := range page.Indexes {
		out = append(out, list[i].Name)
	}
	return out, page
}

func TestFilter(t *testing.T) {
	for filter, want := range map[string]string{
		"": "v10 v2 iqn.a:b", "V1": "v10", "!v1": "v2 iqn.a:b", "iqn.a:b": "iqn.a:b", `"my db"`: "v2", "n2 !n1": "iqn.a:b",
		"name=v1": "", "name:V1": "v10", "name=V2": "", "name=v2|v10": "v10 v2", "health!=ok|faulted": "iqn.a:b",
		"!health!=ok": "v10", "size>512": "v10", "size>=512": "v10 v2 iqn.a:b", "size<10G": "v2 iqn.a:b",
		"size<=10GiB": "v10 v2 iqn.a:b", "size=0.5k": "v2 iqn.a:b", "pause_ns>1.5s": "v2", "since>2027-01-01T00:00:00Z": "iqn.a:b",
		"shared=true": "v10", "shared=false": "v2 iqn.a:b", "roles=host": "v10", "parts.node=n2": "v10 iqn.a:b",
		"parts.node!=n1": "v2 iqn.a:b", "parts:n1": "v10", `labels.example.org/app="My DB"`: "v2",
		`labels.example.org/app=""`: "v10 iqn.a:b", `owner.node="a|\"b\""`: "iqn.a:b", "iops=7": "iqn.a:b", `"size=512"`: "",
	} {
		if got, page := names(t, items, url.Values{"q": {filter}}); strings.Join(got, " ") != want || page.Total != len(got) {
			t.Errorf("%s selects %q with the total %d, want %q", filter, got, page.Total, want)
		}
	}
}

func TestSort(t *testing.T) {
	for order, want := range map[string]string{
		"name": "iqn.a:b v2 v10", "-name": "v10 v2 iqn.a:b", "-health": "v2 iqn.a:b v10", "size": "iqn.a:b v2 v10",
		"size,-name": "v2 iqn.a:b v10", "-parts": "v10 iqn.a:b v2", "-since": "iqn.a:b v10 v2", "owner.node": "v10 v2 iqn.a:b",
	} {
		if got, _ := names(t, items, url.Values{"sort": {order}}); strings.Join(got, " ") != want {
			t.Errorf("sort=%s gives %q, want %q", order, got, want)
		}
	}
}

func TestInvalidQueriesAreRefused(t *testing.T) {
	_, first := names(t, items, url.Values{"sort": {"size"}, "limit": {"1"}})
	for _, query := range []string{
		"q=nme%3Dv1", "q=name%3D", "q=name%3Da|", "q=name>a", "q=size>big", "q=size>NaN", "q=shared%3Dyes", "q=since>today",
		"q=pause_ns>5", "q=parts%3Dn1", "q=name.x%3D1", `q="open`, "q=!", "q=a&q=b", "q=" + strings.Repeat("a+", maxTerms+1),
		"q=" + strings.Repeat("a", maxParameter+1), "sort=", "sort=nme", "sort=name,", "sort=parts.node", "sort=owner",
		"sort=name,name,name,name,name", "limit=0", "limit=-1", "limit=x", "limit=", "fields=", "fields=nme", "fields=parts.node",
		"sort=size&after=v2", "sort=-size&after=" + first.Next,
	} {
		values, err := url.ParseQuery(query)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Parse(reflect.TypeFor[item](), values); err == nil {
			t.Errorf("%.60s is accepted", query)
		}
	}
}

// Paging must return each item once, even if the item at the cursor is deleted between two pages.
func TestPagesSurviveDeletions(t *testing.T) {
	for _, order := range [][]string{nil, {"size"}, {"-size,name"}, {"-health"}} {
		var list []item
		for i := range 40 {
			list = append(list, item{Name: fmt.Sprint("v", i*7%40), Size: int64(i % 3), Health: items[i%3].Health})
		}
		values := url.Values{"limit": {"100"}}
		if order != nil {
			values["sort"] = order
		}
		want, _ := names(t, list, values)
		values.Set("limit", "7")
		var got []string
		for range list {
			more, page := names(t, list, values)
			got = append(got, more...)
			if page.Total != len(list) {
				t.Errorf("sort=%v: the total is %d, want %d", order, page.Total, len(list))
			}
			if page.Next == "" {
				break
			}
			values.Set("after", page.Next)
			list = slices.Delete(list, page.Indexes[6], page.Indexes[6]+1)
		}
		if !slices.Equal(got, want) || len(got) != 40 {
			t.Errorf("sort=%v: the pages have %q, want %q", order, got, want)
		}
	}
}

func TestOwnOrderAndTail(t *testing.T) {
	type Problem struct {
		Code string `json:"code"`
		Name string `json:"name"`
	}
	problems := reflect.ValueOf([]Problem{{"z", "a"}, {"z", "a"}, {"z", "a#2"}})
	q := parse[Problem](t, url.Values{"limit": {"2"}})
	first := q.Select(problems)
	second := parse[Problem](t, url.Values{"after": {first.Next}}).Select(problems)
	if !slices.Equal(first.Indexes, []int{0, 1}) || !slices.Equal(second.Indexes, []int{2}) {
		t.Errorf("the pages are %v and %v", first, second)
	}
	if keys := q.Keys(problems, []int{0, 1, 2}); len(slices.Compact(slices.Sorted(slices.Values(keys)))) != 3 {
		t.Errorf("the keys %q are not distinct", keys)
	}

	type AuditEntry struct {
		Seq int `json:"seq"`
	}
	log := reflect.ValueOf([]AuditEntry{{1}, {2}, {3}})
	if page := parse[AuditEntry](t, url.Values{"limit": {"2"}}).Select(log); !slices.Equal(page.Indexes, []int{1, 2}) {
		t.Errorf("the newest entries are %v", page)
	}
	page := parse[AuditEntry](t, url.Values{"limit": {"2"}, "sort": {"-seq"}}).Select(log)
	if !slices.Equal(page.Indexes, []int{2, 1}) || page.Next == "" {
		t.Errorf("the sorted entries are %v", page)
	}
}

func TestFields(t *testing.T) {
	all := parse[item](t, url.Values{"fields": {"size,health,pause_ns,since,shared,roles,parts,labels,owner,iops"}})
	for _, x := range items {
		want, _ := json.Marshal(x)
		if got, err := all.Encode(reflect.ValueOf(x)); err != nil || string(got) != string(want) {
			t.Errorf("all fields: %s, %v; want %s", got, err, want)
		}
	}
	got, err := parse[item](t, url.Values{"fields": {"shared,size"}}).Encode(reflect.ValueOf(items[1]))
	if want := `{"name":"v2","size":512}`; err != nil || string(got) != want {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
}

func FuzzQuery(f *testing.F) {
	f.Add(`parts.node=n1|"n 2" !size>1G`, "-health,labels.a", "", "size")
	f.Add("owner:a labels:b roles:c", "roles", "eyJzIjoicm9sZXMiLCJ2Ijpbe30se31dfQ", "owner")
	f.Fuzz(func(t *testing.T, filter, order, after, fields string) {
		q, err := Parse(reflect.TypeFor[item](), url.Values{"q": {filter}, "sort": {order}, "after": {after}, "fields": {fields}})
		if err != nil {
			return
		}
		for _, i := range q.Select(reflect.ValueOf(items)).Indexes {
			if b, err := q.Encode(reflect.ValueOf(items[i])); err != nil || !json.Valid(b) {
				t.Errorf("item %d is %s, %v", i, b, err)
			}
		}
	})
}
