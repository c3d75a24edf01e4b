package httpapi

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/listquery"
)

// Listing is an api.List with any type of items.
type Listing struct {
	// Head has all fields of the list except the items.
	Head  api.List[json.RawMessage]
	Items reflect.Value
}

// ListingOf returns v as a Listing, and reports whether v is an api.List.
func ListingOf(v any) (l Listing, ok bool) {
	list, head := reflect.ValueOf(v), reflect.ValueOf(&l.Head).Elem()
	if !list.IsValid() || list.Type().PkgPath() != head.Type().PkgPath() || !strings.HasPrefix(list.Type().Name(), "List[") {
		return l, false
	}
	for field, value := range list.Fields() {
		if field.Name == "Items" {
			l.Items = value
		} else {
			head.FieldByIndex(field.Index).Set(value)
		}
	}
	return l, true
}

// ParseQuery parses the parameters of an api.ListQuery for the items of l.
func (l Listing) ParseQuery(values url.Values) (*listquery.Query, error) {
	q, err := listquery.Parse(l.Items.Type().Elem(), values)
	if err != nil {
		return nil, api.Errorf(api.CodeUsage, "", "%v", err)
	}
	return q, nil
}

// Select returns the page of l that q requests. A list whose Total is set is that page already,
// because its handler could select the items more cheaply.
func (l Listing) Select(q *listquery.Query) listquery.Page {
	if l.Head.Total == 0 {
		return q.Select(l.Items)
	}
	page := listquery.Page{Total: l.Head.Total, Next: l.Head.Next}
	for i := range l.Items.Len() {
		page.Indexes = append(page.Indexes, i)
	}
	return page
}

// WriteForwarded writes the leader's response to a request that this node has forwarded. A leader of
// an earlier release ignores an api.ListQuery, so this node then applies the query itself.
func WriteForwarded(w http.ResponseWriter, r *http.Request, response json.RawMessage) {
	v, err := completeList(r, response)
	if err != nil {
		WriteError(w, err)
		return
	}
	WriteJSON(w, http.StatusOK, v)
}

func completeList(r *http.Request, response json.RawMessage) (any, error) {
	if r.Method != http.MethodGet || r.URL.RawQuery == "" {
		return response, nil
	}
	i := slices.IndexFunc(api.Routes, func(route api.Route) bool { return route.Pattern() == r.Pattern })
	if i < 0 {
		return response, nil
	}
	values, malformed := url.ParseQuery(r.URL.RawQuery)
	if _, isList := ListingOf(api.Routes[i].Out); !isList || malformed == nil && !listquery.Given(values) {
		return response, nil
	}
	var head struct {
		Total int `json:"total"`
	}
	if json.Unmarshal(response, &head) == nil && head.Total > 0 {
		return response, nil
	}
	list := reflect.New(reflect.TypeOf(api.Routes[i].Out))
	if err := json.Unmarshal(response, list.Interface()); err != nil {
		return nil, fmt.Errorf("decode the leader's response to %s: %w", r.Pattern, err)
	}
	return applyListQuery(r, list.Elem().Interface())
}

// applyListQuery applies the api.ListQuery of a request to its response v. It returns v itself if v
// is not a list or the request has no such query.
func applyListQuery(r *http.Request, v any) (any, error) {
	if r.URL.RawQuery == "" {
		return v, nil
	}
	l, ok := ListingOf(v)
	if !ok {
		return v, nil
	}
	values, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil { // ignoring a malformed filter would select too much
		return nil, api.Errorf(api.CodeUsage, "", "invalid query: %v", err)
	}
	if !listquery.Given(values) {
		return v, nil
	}
	q, err := l.ParseQuery(values)
	if err != nil {
		return nil, err
	}
	page, out := l.Select(q), l.Head
	out.Total, out.Next, out.Items = page.Total, page.Next, make([]json.RawMessage, len(page.Indexes))
	for n, i := range page.Indexes {
		if out.Items[n], err = q.Encode(l.Items.Index(i)); err != nil {
			return nil, err
		}
	}
	return out, nil
}
