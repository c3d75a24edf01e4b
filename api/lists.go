package api

import (
	"net/url"
	"strconv"
)

// ListQuery holds the query parameters that every route with a List response accepts. A request
// without any of them returns all items in the route's own order. A request with one of them also
// returns List.Total, which is omitted if it is 0.
//
// A field is named as in JSON. A dot selects a nested field or a map entry, as in members.node or
// labels.app. An unknown field is an error with CodeUsage.
type ListQuery struct {
	// Filter is ?q=. It consists of terms that are separated by spaces and must all match:
	//
	//	TEXT          any text of the item contains TEXT, in upper or lower case
	//	FIELD:TEXT    the field contains TEXT, in upper or lower case
	//	FIELD=A|B     the field equals A or B
	//	FIELD!=A|B    the field equals neither A nor B
	//	FIELD>N       the number or time is greater than N; also >=, < and <=
	//	!TERM         the term does not match
	//
	// A term matches an array if it matches one element. A number may end in K, M, G, T or P, which
	// are powers of 1024. A duration has a unit, as in 1.5s, and a time is in RFC 3339 format.
	// Double quotes make spaces and operators part of a text, and a backslash within them escapes
	// the next character.
	Filter string `json:"q,omitempty"`
	// Sort is ?sort=, a comma-separated list of fields. A field with the prefix "-" sorts in
	// descending order. Numbers within a text sort by value, a Health sorts from best to worst, and
	// an array sorts by its length. Pages without Sort are in the order of the items' names, except
	// that problems, tasks, refused logins and fence events keep their order. Without Sort, a Limit
	// selects the newest entries of the audit log.
	Sort string `json:"sort,omitempty"`
	// After is ?after=, the List.Next of the previous page. Sort must be the same for both pages.
	After string `json:"after,omitempty"`
	// Limit is ?limit=, the maximum number of items.
	Limit int `json:"limit,omitempty"`
	// Fields is ?fields=, a comma-separated list of the top-level fields to return. The fields of
	// the items' key are always returned.
	Fields string `json:"fields,omitempty"`
}

// Values returns the query parameters of the fields that are set.
func (q ListQuery) Values() url.Values {
	values := url.Values{}
	for name, value := range map[string]string{"q": q.Filter, "sort": q.Sort, "after": q.After, "fields": q.Fields} {
		if value != "" {
			values.Set(name, value)
		}
	}
	if q.Limit != 0 {
		values.Set("limit", strconv.Itoa(q.Limit))
	}
	return values
}

// Rank returns a number that is higher for a worse health. Lists sort by it.
func (h Health) Rank() int {
	switch h {
	case HealthOK:
		return 0
	case HealthDegraded:
		return 1
	case HealthFaulted:
		return 2
	}
	return 3
}
