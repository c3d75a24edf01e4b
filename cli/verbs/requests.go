package verbs

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
)

// send sends a request to the clusterd that the global flags select.
func send[R any](ctx context.Context, a *app, request api.Request[R]) (R, error) {
	c, err := a.client()
	if err != nil {
		var zero R
		return zero, err
	}
	response, err := request.Send(ctx, c)
	a.answered.CompareAndSwap(false, err == nil)
	return response, err
}

// call sends the request q to a route.
func call[Q, R any](ctx context.Context, a *app, route api.Endpoint[Q, R], q Q) (R, error) {
	return send(ctx, a, route.With(q))
}

// get reads a route that has no parameters.
func get[R any](ctx context.Context, a *app, route api.Endpoint[api.None, R]) (R, error) {
	return call(ctx, a, route, api.None{})
}

// sendInTime is send with --timeout as the limit of this one request. It is for commands that also
// wait for the user or for a long operation.
func sendInTime[R any](ctx context.Context, a *app, request api.Request[R]) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	return send(ctx, a, request)
}

// callInTime is call with the time limit of sendInTime.
func callInTime[Q, R any](ctx context.Context, a *app, route api.Endpoint[Q, R], q Q) (R, error) {
	return sendInTime(ctx, a, route.With(q))
}

// getInTime is get with the time limit of sendInTime.
func getInTime[R any](ctx context.Context, a *app, route api.Endpoint[api.None, R]) (R, error) {
	return callInTime(ctx, a, route, api.None{})
}

// listAll returns the request for all items of a list. The route must have no path parameter.
func listAll[Q, T any](route api.Endpoint[Q, api.List[T]]) api.Request[api.List[T]] {
	var unfiltered Q
	return route.With(unfiltered)
}

// withName returns the request with a body about the object with a name.
func withName[B any](name string, body B) api.Named[B] { return api.Named[B]{Name: name, Body: body} }

// byName returns the function that encodes a request about the object with a name.
func byName[R any](route api.Endpoint[api.ByName, R]) func(name string) api.Request[R] {
	return func(name string) api.Request[R] { return route.With(api.ByName{Name: name}) }
}

// byID is like byName for the object with an ID.
func byID[R any](route api.Endpoint[api.ByID, R]) func(id string) api.Request[R] {
	return func(id string) api.Request[R] { return route.With(api.ByID{ID: id}) }
}
