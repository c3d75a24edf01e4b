package api

import (
	"reflect"
	"slices"
	"strings"
)

// Route is one request of the API.
type Route struct {
	Method string
	Path   string // {x} is one segment, escaped
	Who    Who
	In     any    // zero value of the request body; nil if there is none
	Out    any    // zero value of the response body; nil if it is not a type of this package
	Text   string // additional documentation
}

// Routes lists all requests that users and applications can make, sorted by path. It is derived
// from the variables of type Endpoint in this package.
var Routes []Route

// declarations has the declaration of each entry in Routes, by pattern.
var declarations = map[string]*Declaration{}

func init() {
	slices.SortStableFunc(Routes, func(a, b Route) int { return strings.Compare(a.Path, b.Path) })
}

// Pattern returns the route as an http.ServeMux pattern.
func (r Route) Pattern() string { return r.Method + " " + r.Path }

// Declaration returns the declaration of an entry in Routes, or nil for any other route.
func (r Route) Declaration() *Declaration { return declarations[r.Pattern()] }

// Watchable reports whether the route can be a topic of PathWatch.
func (r Route) Watchable() bool { return r.Declaration() != nil && r.Declaration().Topic }

// Streams reports whether the route responds with server-sent events until the client disconnects.
func (r Route) Streams() bool { return r.pathHasKind(KindEvents) }

// Binary reports whether the route carries the bytes of a volume instead of JSON, in the response of
// a GET or in the request of a POST.
func (r Route) Binary() bool { return r.pathHasKind(KindBytes) }

// ContinuesTransfer reports whether a client repeats the request throughout an export or an import.
// The audit log records only the beginning and the end of these operations.
func (r Route) ContinuesTransfer() bool { return r.Binary() || r.pathHasKind(KindProgress) }

func (r Route) pathHasKind(kind RouteKind) bool {
	return slices.ContainsFunc([]string{"GET ", "POST "}, func(method string) bool {
		d := declarations[method+r.Path]
		return d != nil && d.Kind == kind
	})
}

// Declaration is everything that a node needs to authorize, decode and audit the requests of a route.
type Declaration struct {
	Route
	Rules
	// Request is the type into which a request is decoded. Endpoint describes it.
	Request reflect.Type
	// Parameters lists the fields of Request that come from the path or the query.
	Parameters []Parameter
}

// Parameter is a field of a request that comes from the path or the query.
type Parameter struct {
	Name   string
	Field  reflect.StructField
	InPath bool
	// Required refuses a request without the parameter.
	Required bool
	// Positive refuses the number 0. A negative number is always refused.
	Positive bool
	// AllowEmpty treats an empty value as absent, which is always done for a boolean. Otherwise an
	// empty value is refused, because ignoring a filter would select too much.
	AllowEmpty bool
}

// Endpoint is the declaration of a route with the request type Q and the response type R.
//
// Q is None, the type of the JSON body, or a struct with these fields:
//
//	Name string `path:"name"`  the parameter {name} in the path
//	Now  bool   `query:"now"`  ?now=, with the options required, positive and allowempty of Parameter
//	List *ListQuery            the parameters of a list, if the handler needs them
//	Body B                     the JSON body
//
// The audit log masks every string in a body, unless its field has the tag audit:"show", or the tag
// audit:"address" for a URL that may contain credentials. A string may have 4 KiB, unless its field
// has another limit in the tag maxlen.
//
// R is RawBody for a response that is not a type of this package.
type Endpoint[Q, R any] struct{ *Declaration }

// NewEndpoint returns a declaration that is not added to Routes, such as that of a route between nodes.
func NewEndpoint[Q, R any](method, path string, who Who, rules Rules) Endpoint[Q, R] {
	return Endpoint[Q, R]{newDeclaration(Route{Method: method, Path: path, Who: who}, rules,
		reflect.TypeFor[Q](), reflect.TypeFor[R]())}
}

// declare adds a route to the API.
func declare[Q, R any](method, path string, who Who, rules Rules, text string) Endpoint[Q, R] {
	e := NewEndpoint[Q, R](method, path, who, rules)
	e.publish(text)
	return e
}

func (d *Declaration) publish(text string) {
	d.Text = text
	Routes, declarations[d.Pattern()] = append(Routes, d.Route), d
}

func newDeclaration(route Route, rules Rules, request, response reflect.Type) *Declaration {
	d := &Declaration{Route: route, Rules: rules, Request: request}
	if request.Kind() == reflect.Struct {
		for f := range request.Fields() {
			if name, ok := f.Tag.Lookup("path"); ok {
				d.Parameters = append(d.Parameters, Parameter{Name: name, Field: f, InPath: true})
			} else if tag, ok := f.Tag.Lookup("query"); ok {
				words := strings.Split(tag, ",")
				d.Parameters = append(d.Parameters, Parameter{Name: words[0], Field: f,
					Required: slices.Contains(words[1:], "required"), Positive: slices.Contains(words[1:], "positive"),
					AllowEmpty: slices.Contains(words[1:], "allowempty")})
			}
		}
	}
	if body := d.BodyOf(reflect.Zero(request)); body.IsValid() && body.Type() != reflect.TypeFor[Empty]() {
		d.In = body.Interface()
	}
	if response != reflect.TypeFor[RawBody]() {
		d.Out = reflect.Zero(response).Interface()
	}
	return d
}

// BodyOf returns the part of a value of d.Request that holds the JSON body. The result is the zero
// Value if the route ignores the body.
func (d *Declaration) BodyOf(request reflect.Value) reflect.Value {
	if len(d.Parameters) > 0 {
		request = request.FieldByName("Body")
	}
	if request.IsValid() && request.Type() == reflect.TypeFor[None]() {
		return reflect.Value{}
	}
	return request
}
