// Package listquery filters, sorts, pages and projects the items of a list, for any struct type
// with JSON tags. api.ListQuery documents the syntax. The daemon uses the package for every list
// route, and clusteradm uses it for the response of an older daemon.
package listquery

import (
	"encoding/json"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// Parameters lists the query parameters that Parse reads.
var Parameters = []string{"q", "sort", "after", "limit", "fields"}

// maxParameter limits the length of each parameter, in bytes.
const maxParameter = 4096

// Query is a parsed query for the items of one type. It is safe for concurrent use.
type Query struct {
	kind   kind
	key    []path
	terms  []term
	sort   []sortField
	after  *cursor
	limit  int
	fields []field // nil selects all fields
}

// Given reports whether values has one of the Parameters.
func Given(values url.Values) bool { return slices.ContainsFunc(Parameters, values.Has) }

// Parse returns the query that values describe for items of the given struct type. It ignores
// other parameters.
func Parse(item reflect.Type, values url.Values) (*Query, error) {
	for _, name := range Parameters {
		switch all := values[name]; {
		case len(all) > 1, len(all) == 1 && all[0] == "" && name != "q" && name != "after":
			return nil, fmt.Errorf("invalid query: %s must have exactly one value", name)
		case len(values.Get(name)) > maxParameter:
			return nil, fmt.Errorf("invalid query: %s is longer than %d bytes", name, maxParameter)
		}
	}
	q := &Query{kind: kindOf(item)}
	for _, name := range q.kind.key {
		p, err := parsePath(item, name)
		if err != nil {
			return nil, fmt.Errorf("the key of %s: %w", item.Name(), err)
		}
		q.key = append(q.key, p)
	}
	var err error
	if q.terms, err = parseFilter(item, values.Get("q")); err != nil {
		return nil, fmt.Errorf("invalid filter: %w", err)
	}
	if q.sort, err = parseSort(item, values.Get("sort")); err != nil {
		return nil, fmt.Errorf("invalid sort order: %w", err)
	}
	if q.fields, err = parseFields(item, values.Get("fields"), q.kind.key); err != nil {
		return nil, fmt.Errorf("invalid fields: %w", err)
	}
	if values.Has("limit") {
		if q.limit, err = strconv.Atoi(values.Get("limit")); err != nil || q.limit < 1 {
			return nil, fmt.Errorf("invalid limit %.40q: must be a positive integer", values.Get("limit"))
		}
	}
	if q.after, err = q.parseCursor(values.Get("after")); err != nil {
		return nil, err
	}
	return q, nil
}

// Page is the result of a query.
type Page struct {
	Indexes []int  // the positions of the page's items in the list, in order
	Total   int    // the number of items that match the filter
	Next    string // the value of "after" for the next page; empty on the last page
}

// Select returns the requested page of items, which must be a slice of the query's type.
func (q *Query) Select(items reflect.Value) Page {
	var page Page
	for i := range items.Len() {
		if q.matches(items.Index(i)) {
			page.Indexes = append(page.Indexes, i)
		}
	}
	page.Total = len(page.Indexes)
	limit := q.limit
	if limit == 0 {
		limit = q.kind.defaultLimit
	}
	switch {
	case q.sort != nil || q.after != nil || limit > 0 && !q.kind.tail:
		page.Indexes, page.Next = q.ordered(items, page.Indexes, limit)
	case limit > 0:
		page.Indexes = page.Indexes[max(0, page.Total-limit):]
	}
	return page
}

// Keys returns a distinct key for each of the given items. An item keeps its key while its other
// fields change.
func (q *Query) Keys(items reflect.Value, indexes []int) []string {
	keys, seen := make([]string, 0, len(indexes)), make(map[string]int, len(indexes))
	parts := make([]string, len(q.key))
	for _, i := range indexes {
		for j, p := range q.key {
			parts[j] = keyEscaper.Replace(fmt.Sprint(p.value(items.Index(i))))
		}
		key := strings.Join(parts, "/")
		if seen[key]++; seen[key] > 1 {
			key += "#" + strconv.Itoa(seen[key])
		}
		keys = append(keys, key)
	}
	return keys
}

var keyEscaper = strings.NewReplacer("%", "%25", "/", "%2F", "#", "%23")

// Encode returns the requested fields of an item as JSON.
func (q *Query) Encode(item reflect.Value) (json.RawMessage, error) {
	if q.fields == nil {
		return encode(item)
	}
	out := []byte{'{'}
	for _, f := range q.fields {
		value := item.FieldByIndex(f.index)
		if f.omits(value) {
			continue
		}
		b, err := encode(value)
		if err != nil {
			return nil, err
		}
		if len(out) > 1 {
			out = append(out, ',')
		}
		out = append(append(strconv.AppendQuote(out, f.name), ':'), b...)
	}
	return append(out, '}'), nil
}

func encode(v reflect.Value) ([]byte, error) {
	b, err := json.Marshal(v.Interface())
	if err != nil {
		return nil, fmt.Errorf("encode %v: %w", v.Type(), err)
	}
	return b, nil
}

// parseFields returns the named fields and those of the key, in the order of the struct.
func parseFields(item reflect.Type, text string, key []string) ([]field, error) {
	if text == "" {
		return nil, nil
	}
	all, names := fieldsOf(item), strings.Split(text, ",")
	for _, name := range names {
		if _, err := findField(all, name); err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(all, func(f field) bool {
		return !slices.Contains(names, f.name) && !slices.Contains(key, f.name)
	}), nil
}
