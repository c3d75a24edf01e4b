package listquery

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// maxSortFields limits the fields of a sort order.
const maxSortFields = 4

type sortField struct {
	path
	text       string // as in the query
	descending bool
}

func parseSort(item reflect.Type, text string) (out []sortField, err error) {
	if text == "" {
		return nil, nil
	}
	for part := range strings.SplitSeq(text, ",") {
		name, descending := strings.CutPrefix(part, "-")
		p, err := parsePath(item, name)
		if err != nil {
			return nil, err
		}
		switch typ, array := element(p.typ); {
		case p.many, !array && typ.Kind() == reflect.Struct && typ != timeType:
			return nil, fmt.Errorf("%s does not have a single value for each item", name)
		case len(out) == maxSortFields:
			return nil, fmt.Errorf("the limit is %d fields", maxSortFields)
		}
		out = append(out, sortField{p, part, descending})
	}
	return out, nil
}

// ranked is a text with an order of its own, such as a health.
type ranked interface{ Rank() int }

// sortValue is the value of a field in a form that can be compared, and stored in a cursor.
type sortValue struct {
	Number float64 `json:"n,omitempty"`
	Text   string  `json:"t,omitempty"`
}

func sortValueOf(v reflect.Value) sortValue {
	switch v.Kind() {
	case reflect.Slice, reflect.Map:
		return sortValue{Number: float64(v.Len())}
	case reflect.String:
		if v.Type().NumMethod() > 0 {
			if r, ok := reflect.TypeAssert[ranked](v); ok {
				return sortValue{Number: float64(r.Rank())}
			}
		}
		// The length keeps a cursor short. The key decides between texts with the same beginning.
		return sortValue{Text: strings.ToValidUTF8(v.String()[:min(v.Len(), 256)], "")}
	}
	return sortValue{Number: number(v)}
}

// cursor is the position of an item in the order of a query. It stays meaningful when that item
// is deleted, unless the list has its own order.
type cursor struct {
	Sort   string      `json:"s,omitempty"`
	Values []sortValue `json:"v"` // the sort fields, and then the key or the item's position
}

// valuesOf appends the values of the cursor of item i to dst.
func (q *Query) valuesOf(dst []sortValue, items reflect.Value, i int) []sortValue {
	for _, f := range q.sort {
		dst = append(dst, sortValueOf(f.value(items.Index(i))))
	}
	if q.kind.ownOrder {
		return append(dst, sortValue{Number: float64(i)})
	}
	for _, p := range q.key {
		dst = append(dst, sortValueOf(p.value(items.Index(i))))
	}
	return dst
}

// width returns the number of values in a cursor.
func (q *Query) width() int {
	if q.kind.ownOrder {
		return len(q.sort) + 1
	}
	return len(q.sort) + len(q.key)
}

func (q *Query) compare(a, b []sortValue) int {
	for i := range a {
		c := cmp.Compare(a[i].Number, b[i].Number)
		switch {
		case c != 0:
		case i < len(q.sort):
			c = compareNaturally(a[i].Text, b[i].Text)
		default:
			c = strings.Compare(a[i].Text, b[i].Text)
		}
		if c != 0 && i < len(q.sort) && q.sort[i].descending {
			return -c
		}
		if c != 0 {
			return c
		}
	}
	return 0
}

// compareNaturally compares texts so that "v2" comes before "v10".
func compareNaturally(a, b string) int {
	for a != "" && b != "" {
		x, y := leadingDigits(a), leadingDigits(b)
		if x == "" || y == "" {
			if a[0] != b[0] {
				return cmp.Compare(a[0], b[0])
			}
			a, b = a[1:], b[1:]
			continue
		}
		a, b, x, y = a[len(x):], b[len(y):], strings.TrimLeft(x, "0"), strings.TrimLeft(y, "0")
		if c := cmp.Or(cmp.Compare(len(x), len(y)), strings.Compare(x, y)); c != 0 {
			return c
		}
	}
	return cmp.Compare(len(a), len(b))
}

func leadingDigits(s string) string {
	n := 0
	for n < len(s) && '0' <= s[n] && s[n] <= '9' {
		n++
	}
	return s[:n]
}

// ordered sorts the items with the given indexes, and returns the page after the query's cursor.
func (q *Query) ordered(items reflect.Value, indexes []int, limit int) (page []int, next string) {
	type row struct {
		index  int
		values []sortValue
	}
	rows, values := make([]row, 0, len(indexes)), make([]sortValue, 0, len(indexes)*q.width())
	for _, i := range indexes {
		values = q.valuesOf(values, items, i)
		if own := values[len(values)-q.width():]; q.after == nil || q.compare(own, q.after.Values) > 0 {
			rows = append(rows, row{i, own})
		}
	}
	slices.SortFunc(rows, func(a, b row) int { return cmp.Or(q.compare(a.values, b.values), a.index-b.index) })
	if limit > 0 && len(rows) > limit {
		rows, next = rows[:limit], q.formatCursor(rows[limit-1].values)
	}
	for _, r := range rows {
		page = append(page, r.index)
	}
	return page, next
}

// plainCursor reports whether a cursor is just the name of an item.
func (q *Query) plainCursor() bool {
	return q.width() == 1 && !q.kind.ownOrder && q.key[0].typ.Kind() == reflect.String
}

func (q *Query) sortText() string {
	var parts []string
	for _, f := range q.sort {
		parts = append(parts, f.text)
	}
	return strings.Join(parts, ",")
}

func (q *Query) formatCursor(values []sortValue) string {
	if q.plainCursor() {
		return values[0].Text
	}
	b, _ := json.Marshal(cursor{q.sortText(), values}) // cannot fail for texts and finite numbers
	return base64.RawURLEncoding.EncodeToString(b)
}

func (q *Query) parseCursor(text string) (*cursor, error) {
	if text == "" {
		return nil, nil
	}
	if q.plainCursor() {
		return &cursor{Values: []sortValue{{Text: text}}}, nil
	}
	var c cursor
	b, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || json.Unmarshal(b, &c) != nil || c.Sort != q.sortText() || len(c.Values) != q.width() {
		return nil, errors.New(`invalid value of "after": must be the "next" of a page with the same sort order`)
	}
	return &c, nil
}
