package api

import (
	"context"
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"strings"
	"time"
)

// Call sends the request q to the route e, and returns the response. Every error is an *Error.
//
//	done, err := api.Call(ctx, client, api.RouteDeleteVolume, api.VolumeDelete{Name: "db", Now: true})
//
// Client.Events and Client.Watch read the routes that stream.
func Call[Q, R any](ctx context.Context, c *Client, e Endpoint[Q, R], q Q) (R, error) {
	return e.With(q).Send(ctx, c)
}

// Request is an encoded request to a route with the response type R. It lets a caller choose between
// routes, repeat a request, or add what the request type of the route cannot express.
type Request[R any] struct {
	Method string
	// Path has the escaped values of the path parameters.
	Path  string
	Query url.Values
	// Body is encoded as JSON, unless it is a RawBody. The request has no body if Body is nil.
	Body any
}

// With encodes the request q. It omits each query parameter that has its zero value and is not
// required. A caller that takes a filter from a user must therefore refuse an empty value itself,
// because the request would select everything.
func (e Endpoint[Q, R]) With(q Q) Request[R] {
	r, value := Request[R]{Method: e.Method, Path: e.Path, Query: url.Values{}}, reflect.ValueOf(q)
	for _, p := range e.Parameters {
		switch field := value.FieldByIndex(p.Field.Index); {
		case p.InPath:
			r.Path = strings.Replace(r.Path, "{"+p.Name+"}", url.PathEscape(field.String()), 1)
		case p.Required || !field.IsZero():
			r.Query[p.Name] = queryValues(reflect.Indirect(field).Interface())
		}
	}
	if e.In != nil {
		r.Body = e.BodyOf(value).Interface()
	}
	if len(e.Parameters) > 0 {
		if list := value.FieldByName("List"); list.IsValid() && !list.IsNil() {
			return r.Select(*list.Interface().(*ListQuery))
		}
	}
	return r
}

// queryValues returns the values of a query parameter, in the spelling that all releases read.
func queryValues(field any) []string {
	switch v := field.(type) {
	case []string:
		return v
	case bool:
		if v {
			return []string{"1"}
		}
		return []string{"0"}
	case time.Time:
		return []string{v.Format(time.RFC3339Nano)}
	}
	return []string{fmt.Sprint(field)}
}

// Select returns r with the filter, order and page of q. The response of the route must be a List.
func (r Request[R]) Select(q ListQuery) Request[R] {
	query := url.Values{}
	maps.Copy(query, r.Query)
	maps.Copy(query, q.Values())
	r.Query = query
	return r
}

// WithBytes returns r with data as its body, for a route that receives the bytes of a volume.
func (r Request[R]) WithBytes(data []byte) Request[R] {
	r.Body = RawBody(data)
	return r
}

// URL returns the path and the query of the request, which is also its topic for Client.Watch.
func (r Request[R]) URL() string {
	if query := r.Query.Encode(); query != "" {
		return r.Path + "?" + query
	}
	return r.Path
}

// Send sends the request, and returns the response.
func (r Request[R]) Send(ctx context.Context, c *Client) (R, error) {
	var response R
	err := r.SendInto(ctx, c, &response)
	return response, err
}

// SendInto sends the request, and decodes the response into out as Client.Do does. A *RawBody
// receives the response unchanged, including the fields that only a later release knows.
func (r Request[R]) SendInto(ctx context.Context, c *Client, out any) error {
	return c.Do(ctx, r.Method, r.URL(), r.Body, out)
}
