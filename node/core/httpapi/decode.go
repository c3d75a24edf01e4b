package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/listquery"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// withParameters returns a handler that decodes the path and the query of a request for the route d,
// and then calls h with a copy of the request. That happens on the node that receives the request,
// because a leader of an earlier release does not validate all parameters.
func withParameters(d *api.Declaration, h func(w http.ResponseWriter, r *http.Request, q reflect.Value)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := CallerOf(r.Context())
		c.Address = r.RemoteAddr
		if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
			c.Leaf = r.TLS.PeerCertificates[0]
		}
		r = r.WithContext(context.WithValue(context.WithValue(r.Context(), KeyCaller, c), keyHeader, r.Header))
		r.URL = new(*r.URL) // the audit log records the original query

		q, unknown, err := decodeParameters(d, r)
		if err != nil {
			WriteError(w, err)
			return
		}
		if unknown != "" {
			w.Header().Set("Warning", "299 - "+strconv.QuoteToASCII(fmt.Sprintf("unknown query parameter %.40s", unknown)))
		}
		h(w, r, q)
	})
}

// decodeParameters returns a value of d.Request with the parameters of r, and the first unknown
// parameter that the route accepts. It respells the booleans in the query of r for earlier releases.
func decodeParameters(d *api.Declaration, r *http.Request) (q reflect.Value, unknown string, err error) {
	q = reflect.New(d.Request).Elem()
	for _, p := range d.Parameters {
		if p.InPath {
			q.FieldByIndex(p.Field.Index).SetString(r.PathValue(p.Name))
		}
	}
	values, err := url.ParseQuery(r.URL.RawQuery)
	switch {
	case err != nil && d.AcceptUnknown && len(QueryNames(d)) == 0: // no part of the query can matter
		return q, r.URL.RawQuery, nil
	case err != nil: // ignoring a malformed filter would select too much
		return q, "", api.Errorf(api.CodeUsage, "", "invalid query: %v", err)
	}
	if unknown, err = checkNames(d, values); err != nil {
		return q, "", err
	}
	// A node of an earlier release that forwards another spelling has applied the weaker rules.
	if rulesFor(d, r) != d && values.Get(d.Raised.Parameter) != "1" && CallerOf(r.Context()).ID.Role == pki.Node {
		return q, "", api.Errorf(api.CodeUsage, "", "invalid query: %s must be 1 until all nodes are upgraded", d.Raised.Parameter)
	}
	for _, p := range d.Parameters {
		if p.InPath {
			continue
		}
		field := q.FieldByIndex(p.Field.Index)
		if err := setParameter(p, field, values[p.Name]); err != nil {
			return q, "", err
		}
		if isBoolean(p) && values.Has(p.Name) {
			respell(values, p.Name, field)
			r.URL.RawQuery = values.Encode()
		}
	}
	return q, unknown, setListQuery(d, q, values)
}

// checkNames returns the first parameter that the route does not have, or an error if the route
// refuses such parameters.
func checkNames(d *api.Declaration, values url.Values) (unknown string, err error) {
	if len(values) == 0 {
		return "", nil
	}
	known := QueryNames(d)
	for _, name := range slices.Sorted(maps.Keys(values)) {
		switch {
		case slices.Contains(known, name):
		case d.AcceptUnknown:
			return name, nil
		default:
			return "", api.Errorf(api.CodeUsage, "", "unknown parameter %.40q: the route has %s", name,
				cmp.Or(strings.Join(known, ", "), "no parameters"))
		}
	}
	return "", nil
}

// QueryNames returns the names of a route's query parameters, including those of an api.ListQuery.
func QueryNames(d *api.Declaration) (names []string) {
	for _, p := range d.Parameters {
		if !p.InPath {
			names = append(names, p.Name)
		}
	}
	if _, isList := ListingOf(d.Out); isList {
		names = append(names, listquery.Parameters...)
	}
	return names
}

func isBoolean(p api.Parameter) bool {
	return p.Field.Type == reflect.TypeFor[bool]() || p.Field.Type == reflect.TypeFor[*bool]()
}

func isTrue(text string) bool {
	return slices.Contains([]string{"1", "true", "yes", "on"}, strings.ToLower(text))
}

func isFalse(text string) bool {
	return slices.Contains([]string{"0", "false", "no", "off"}, strings.ToLower(text))
}

// respell replaces a boolean parameter with the only spelling that all releases read correctly.
func respell(values url.Values, name string, field reflect.Value) {
	switch {
	case field.IsZero():
		values.Del(name)
	case reflect.Indirect(field).Bool():
		values.Set(name, "1")
	default:
		values.Set(name, "0")
	}
}

// setParameter stores the given values of the query parameter p in field.
func setParameter(p api.Parameter, field reflect.Value, given []string) error {
	repeats := field.Kind() == reflect.Slice
	switch {
	case len(given) == 0 && p.Required:
		return api.Errorf(api.CodeUsage, "", "invalid query: the parameter %s is missing", p.Name)
	case len(given) == 0, len(given) == 1 && given[0] == "" && (p.AllowEmpty || isBoolean(p)):
		return nil
	case len(given) > 1 && !repeats:
		return api.Errorf(api.CodeUsage, "", "invalid query: %s must have exactly one value", p.Name)
	case slices.Contains(given, ""):
		return api.Errorf(api.CodeUsage, "", "invalid query: %s must not be empty", p.Name)
	case repeats:
		field.Set(reflect.ValueOf(given))
		return nil
	case field.Kind() == reflect.Pointer:
		field.Set(reflect.New(field.Type().Elem()))
		field = field.Elem()
	}
	return setValue(p, field, given[0])
}

func setValue(p api.Parameter, field reflect.Value, text string) (err error) {
	invalid := func(want string) error {
		return api.Errorf(api.CodeUsage, "", "invalid %s %.40q: must be %s", p.Name, text, want)
	}
	switch to := field.Addr().Interface().(type) {
	case *bool:
		if !isTrue(text) && !isFalse(text) {
			return invalid("1, true, yes or on, or 0, false, no or off")
		}
		*to = isTrue(text)
	case *int, *int64, *uint64:
		n, err := strconv.ParseUint(strings.TrimPrefix(text, "+"), 10, 64)
		switch tooLarge := field.CanInt() && (int64(n) < 0 || field.OverflowInt(int64(n))); {
		case p.Positive && (err != nil || tooLarge || n == 0):
			return invalid("a positive integer")
		case err != nil || tooLarge:
			return invalid("a non-negative integer")
		}
		field.Set(reflect.ValueOf(n).Convert(field.Type()))
	case *time.Time:
		if *to, err = time.Parse(time.RFC3339Nano, text); err != nil {
			return invalid("a time in RFC 3339 format")
		}
	case *api.Selector:
		*to, err = api.ParseSelector(text)
	default:
		if field.Kind() != reflect.String {
			return api.Errorf(api.CodeInternal, "", "the parameter %s has the unsupported type %v", p.Name, field.Type())
		}
		field.SetString(text)
	}
	return err
}

// setListQuery validates the api.ListQuery of a request for a list, and stores it in the field List of
// the request q, if q has that field.
func setListQuery(d *api.Declaration, q reflect.Value, values url.Values) error {
	l, isList := ListingOf(d.Out)
	if !isList || !listquery.Given(values) {
		return nil
	}
	if _, err := l.ParseQuery(values); err != nil {
		return err
	}
	if len(d.Parameters) > 0 && q.FieldByName("List").IsValid() {
		limit, _ := strconv.Atoi(values.Get("limit")) // valid or absent
		q.FieldByName("List").Set(reflect.ValueOf(&api.ListQuery{Filter: values.Get("q"), Sort: values.Get("sort"),
			After: values.Get("after"), Limit: limit, Fields: values.Get("fields")}))
	}
	return nil
}

func limitedBody(w http.ResponseWriter, r *http.Request, d *api.Declaration) io.Reader {
	return http.MaxBytesReader(w, r.Body, max(MaxBody, d.MaxBody))
}

// decodeBody decodes the JSON body into the request q, unless the route ignores its body.
func decodeBody(d *api.Declaration, body io.Reader, q reflect.Value) error {
	into := d.BodyOf(q)
	if !into.IsValid() {
		return nil
	}
	return Decode(body, into.Addr().Interface())
}

// Decode decodes the JSON body of a request, which may be empty. Unknown fields and further
// values are errors, because ignoring them would drop a part of the request. Stray punctuation after
// the value says nothing, and releases have accepted it.
func Decode(body io.Reader, into any) error {
	decoder := json.NewDecoder(body)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(into); err != nil && !errors.Is(err, io.EOF) {
		return api.Errorf(api.CodeUsage, "", "read the request: %v", err)
	}
	rest, err := io.ReadAll(io.MultiReader(decoder.Buffered(), body))
	if err != nil {
		return api.Errorf(api.CodeUsage, "", "read the request: %v", err)
	}
	if bytes.ContainsFunc(rest, func(c rune) bool { return unicode.IsLetter(c) || unicode.IsDigit(c) }) {
		return api.Errorf(api.CodeUsage, "", "read the request: the body must be one JSON value")
	}
	return nil
}
