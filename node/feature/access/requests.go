package access

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// maxURL limits the path and the query of a request, in bytes.
const maxURL = 4096

// auditWait is how long an answer waits until its audit entry is replicated.
const auditWait = time.Second

// fromClient reports whether a request comes straight from a client. The node that receives it
// applies the limits and writes the audit entry, so a forwarded request counts only once.
func fromClient(c httpapi.Caller) bool { return c.Principal.Kind != "" && c.ID.Role != pki.Node }

// audited reports whether the audit log records a request that has ended with failure, which is nil
// after a success.
func audited(r *http.Request, route *api.Declaration, doc document, failure *api.Error) bool {
	poller, ok := doc.body.(api.Poller)
	if route.Audit == api.AuditDenials || ok && poller.IsPoll(httpapi.CallerOf(r.Context()).Principal) {
		return failure != nil && failure.Code == api.CodeDenied
	}
	return route.Audit != api.AuditNever
}

// Serve runs the handler of a request that the caller is authorized to make. It enforces the limits
// on requests, and writes the audit entry.
func (a *Access) Serve(w http.ResponseWriter, r *http.Request, route *api.Declaration, h http.Handler) {
	caller := httpapi.CallerOf(r.Context())
	if !fromClient(caller) {
		h.ServeHTTP(w, r)
		return
	}
	if caller.Principal.Role != api.RoleAdmin { // then maxConcurrent also limits the connections
		w.Header().Set("Connection", "close")
	}
	release, err := a.admit(caller.Principal, route.Method != http.MethodGet)
	if err != nil {
		httpapi.WriteError(w, err)
		return
	}
	defer release()
	if len(r.RequestURI) > maxURL {
		httpapi.WriteError(w, api.Errorf(api.CodeUsage, "", "the path and query are too long: the limit is %d bytes", maxURL).
			WithReason(api.ReasonTooLarge))
		return
	}
	if route.Kind == api.KindEvents && !caller.Local {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		a.Go(func() { a.cancelWhenInvalid(ctx, caller.Certificate, cancel) })
		r = r.WithContext(ctx)
	}

	if route.Audit == api.AuditTwice {
		h = a.announced(route, h)
	}
	a.awaitAudit(a.audit.serve(w, r, route, h, a.origin()))
}

// announced returns h with an audit entry that is replicated before h runs.
func (a *Access) announced(route *api.Declaration, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		doc, _ := readDocument(w, r, route) // the same body has already been read without an error
		a.awaitAudit(a.audit.add(r, route, a.origin(), doc, &api.Error{Code: api.AuditStarted}))
		h.ServeHTTP(w, r)
	})
}

// awaitAudit waits up to auditWait until stored is closed, unless stored is nil or no leader is
// known.
func (a *Access) awaitAudit(stored <-chan struct{}) {
	if leader, us := a.Leader(); stored != nil && (us || leader.API != "") {
		select {
		case <-stored:
		case <-time.After(auditWait):
		}
	}
}

// Denied writes the audit entry of a request that its authenticated caller may not make.
func (a *Access) Denied(r *http.Request, route *api.Declaration, err error) {
	if c := httpapi.CallerOf(r.Context()); fromClient(c) && route.Audit != api.AuditNever && a.mayAuditDenial(c.Principal) {
		a.audit.add(r, route, a.origin(), a.deniedDocument(r, route, c.Principal), httpapi.Error(err))
	}
}

// deniedDocument reads the body of a denied request, because many requests name their object only
// there. The caller can delay the body, so the request counts as in progress meanwhile.
func (a *Access) deniedDocument(r *http.Request, route *api.Declaration, p api.Principal) document {
	if route.In == nil || route.MaxBody > 0 || route.Kind == api.KindBytes {
		return document{}
	}
	release, err := a.admit(p, false)
	if err != nil {
		return document{}
	}
	defer release()
	body, _ := io.ReadAll(io.LimitReader(r.Body, maxTenantBody)) // an incomplete body gives the empty document
	return parseDocument(route.In, body)
}

func (a *Access) origin() Origin {
	self := a.Self()
	return Origin{Node: self.Node, Cluster: self.Cluster, Clock: a.Clock, Log: a.Log}
}

// cancelWhenInvalid closes an event stream when its credential is revoked or expires.
func (a *Access) cancelWhenInvalid(ctx context.Context, c httpapi.Certificate, cancel func()) {
	for a.Clock.Sleep(ctx, time.Second) == nil {
		c.Trusted = a.trusts(c.Authority)
		if !a.Accepts(c) {
			cancel()
		}
	}
}

// Around returns h with the length limits and the audit entry, for the requests that create a
// member.
func (q *AuditQueue) Around(route *api.Declaration, h http.Handler, at Origin) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := httpapi.CallerOf(r.Context())
		c.Principal = api.Principal{Kind: api.KindRoot, Name: at.Node, Role: api.RoleAdmin}
		q.serve(w, httpapi.WithCaller(r, c), route, h, at)
	})
}

// serve checks the lengths in a request, runs its handler, and queues its audit entry. The result
// is closed when the entry is replicated. It is nil if there is nothing to wait for.
func (q *AuditQueue) serve(w http.ResponseWriter, r *http.Request, route *api.Declaration, h http.Handler, at Origin) <-chan struct{} {
	doc, err := readDocument(w, r, route)
	out := &outcome{ResponseWriter: w}
	switch {
	case err != nil:
		httpapi.WriteError(out, err)
	case route.Audit == api.AuditNever:
		h.ServeHTTP(w, r)
	default:
		h.ServeHTTP(out, r)
	}
	failure := out.failure()
	if !audited(r, route, doc, failure) {
		return nil
	}
	stored := q.add(r, route, at, doc, failure)
	if failure != nil && (failure.Code == api.CodeNoQuorum || failure.Code == api.CodeTimeout) {
		return nil
	}
	return stored
}

// readDocument reads the body of r within its limits, and leaves it in r for the handler.
func readDocument(w http.ResponseWriter, r *http.Request, route *api.Declaration) (document, error) {
	if route.MaxBody > 0 || route.Kind == api.KindBytes { // the router or the handler applies the limit
		return document{}, nil
	}
	limit := bodyLimit(httpapi.CallerOf(r.Context()).Principal, route)
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return document{}, api.Errorf(api.CodeUsage, "", "the request is too large: the limit is %d KiB", limit>>10).
			WithReason(api.ReasonTooLarge)
	}
	if err != nil {
		return document{}, api.Errorf(api.CodeUsage, "", "read the request: %v", err)
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	doc := parseDocument(route.In, body)
	return doc, doc.checkLengths()
}

// outcome is a ResponseWriter that keeps the body of an error.
type outcome struct {
	http.ResponseWriter
	status int
	body   bytes.Buffer
}

func (o *outcome) WriteHeader(status int) {
	o.status = status
	o.ResponseWriter.WriteHeader(status)
}

func (o *outcome) Write(b []byte) (int, error) {
	if o.status >= http.StatusBadRequest {
		o.body.Write(b)
	}
	return o.ResponseWriter.Write(b)
}

// Unwrap supports http.ResponseController.
func (o *outcome) Unwrap() http.ResponseWriter { return o.ResponseWriter }

// failure returns the error that the handler has answered with, or nil.
func (o *outcome) failure() *api.Error {
	if o.status < http.StatusMultipleChoices {
		return nil
	}
	if o.status < http.StatusBadRequest { // http.ServeMux redirects an unclean path, and no handler has run
		return &api.Error{Code: api.CodeUsage}
	}
	var e api.ErrorBody
	if json.Unmarshal(o.body.Bytes(), &e) != nil || e.Error == nil {
		return &api.Error{Code: api.CodeInternal}
	}
	return e.Error
}
