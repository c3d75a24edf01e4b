// Package httpapi contains what the API handlers share: the caller's identity, JSON requests and
// responses, and a router that decodes and validates requests as their routes declare. It makes no
// decisions about the cluster.
//
// Its Guard protects the API port, on which new nodes join, because the control process must keep
// renewing its node's lease under load. Clients without a certificate get few connections, short
// timeouts, small requests and few log lines.
package httpapi

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// Caller identifies the sender of a request.
type Caller struct {
	Local bool         // over the unix socket: root, or the user that runs clusterd
	ID    pki.Identity // over mTLS; zero without a certificate
	// Incarnation is the incarnation that a calling node claims to have.
	Incarnation uint64
	// Retired reports that an earlier CA of the cluster signed the certificate. Such a caller may
	// only request the history of this node.
	Retired bool
	// Principal is the identity on whose behalf the request is made. If a follower has forwarded
	// the request, ID names that follower and Principal names the follower's caller.
	Principal api.Principal
	// Certificate is that of the principal. It is zero for root.
	Certificate Certificate
	// Browser reports that the web worker of this node has passed on the request. Certificate then
	// describes the browser's session.
	Browser bool
	// Who is the class of callers that the requested route allows.
	Who api.Who
	// Address is the remote address of the connection.
	Address string
	// Leaf is the certificate that the peer of the connection has presented, or nil.
	Leaf *x509.Certificate
}

// Certificate is what a node has read from the certificate of a user, host or tenant. The TLS
// handshake has proved that the client holds the key.
type Certificate struct {
	Role     pki.Role  `json:"role"`
	Name     string    `json:"name"`
	Key      string    `json:"key"`
	NotAfter time.Time `json:"not_after"`
	// Authority and Trusted are the results of pki.Files.Issuer.
	Authority string `json:"authority,omitempty"`
	Trusted   bool   `json:"trusted,omitempty"`
	// Stamp is set for a session that a node has opened without quorum, so that the cluster has no
	// record of it. It is the stamp of the user's login at that time.
	Stamp string `json:"stamp,omitempty"`
}

// RoleSession is the Role of a Certificate that stands for a session of the web console. Its Key is
// the ID of the session. No real certificate has this role.
const RoleSession pki.Role = "session"

// WithCaller returns r with the caller c.
func WithCaller(r *http.Request, c Caller) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), KeyCaller, c))
}

func (c Caller) String() string {
	if c.Local {
		return "local"
	}
	if c.Browser {
		return "browser of user " + c.Certificate.Name
	}
	if c.ID.Name == "" {
		return "unauthenticated client"
	}
	return string(c.ID.Role) + " " + c.ID.Name
}

type ctxKey int

// These are the keys of the values in a request's context.
const (
	KeyCaller ctxKey = iota // Caller
	KeyCred                 // *unix.Ucred, of a unix connection
	KeyBody                 // []byte, the body as read before forwarding
	keyHeader               // http.Header
)

// These headers are used between nodes.
const (
	Incarnation = "X-Blockhouse-Incarnation" // of the calling node
	// Forwarded names the forwarding node. A forwarded request is not forwarded again.
	Forwarded = api.HeaderForwarded
	// Life is the cluster incarnation to which the caller's Raft log belongs.
	Life = "X-Blockhouse-Life"
	// OnBehalfOf is the Certificate, as JSON, of the client whose request a node forwards.
	OnBehalfOf = "X-Blockhouse-On-Behalf-Of"
)

// MaxBody is the maximum size of a request body in bytes.
const MaxBody = 4 << 20

// maxDocument limits a user's request to a route without api.Rules.LargeBody, in bytes.
const maxDocument = 256 << 10

// UserBodyLimit returns the size in bytes that the body of a user's request to a route may have.
func UserBodyLimit(route *api.Declaration) int64 {
	if route.LargeBody || route.MaxBody > 0 || route.Kind == api.KindBytes {
		return max(MaxBody, route.MaxBody)
	}
	return maxDocument
}

// Local adds the peer credentials of a unix connection to ctx.
func Local(ctx context.Context, c net.Conn) context.Context {
	cred, err := sockname.Peer(c)
	if err != nil {
		return ctx
	}
	return context.WithValue(ctx, KeyCred, cred)
}

// CallerOf returns the caller of an accepted request.
func CallerOf(ctx context.Context) Caller {
	c, _ := ctx.Value(KeyCaller).(Caller)
	return c
}

// Header returns a header of the request to which ctx belongs, or "".
func Header(ctx context.Context, name string) string {
	header, _ := ctx.Value(keyHeader).(http.Header)
	return header.Get(name)
}

// Forwarder returns the name of the node that has forwarded the request, or "".
func Forwarder(ctx context.Context) string { return Header(ctx, Forwarded) }

// Handler is an HTTP handler whose result or error is written as JSON. If the result is an
// api.List, the request's api.ListQuery is applied to it. An api.RawBody is JSON already.
type Handler func(r *http.Request) (any, error)

func (h Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	v, err := h(r)
	if err == nil {
		v, err = applyListQuery(r, v)
	}
	if err != nil {
		WriteError(w, err)
		return
	}
	if raw, ok := v.(api.RawBody); ok {
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(raw) // fails only if the client is gone
		return
	}
	WriteJSON(w, http.StatusOK, v)
}

// WriteJSON writes v as a JSON response.
func WriteJSON(w http.ResponseWriter, status int, v any) {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(append(b, '\n')) // fails only if the client is gone
}

// WriteError writes err as an api.ErrorBody response.
func WriteError(w http.ResponseWriter, err error) {
	e := *Error(err)
	e.NextAction = api.ActionOf(e.Next)
	e.Message, e.Next = printable.Shorten(e.Message), printable.Shorten(e.Next)
	WriteJSON(w, e.Code.HTTP(), api.ErrorBody{APIVersion: api.Version, Error: &e})
}

// Error converts an error from a lower layer to the API error that the user sees.
func Error(err error) *api.Error {
	var ae *api.Error
	if errors.As(err, &ae) {
		return ae
	}
	var fe *fsm.Error
	if errors.As(err, &fe) {
		next := bareCommand(fe.Next)
		short := *fe
		short.Next = ""
		return &api.Error{Code: codeOf(fe.Kind), Message: short.Error(), Next: next, Reason: api.Reason(fe.Reason)}
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return &api.Error{Code: api.CodeTimeout, Message: err.Error()}
	}
	return api.AsError(err)
}

// bareCommand drops the verb from a hint of the form "run clusteradm ...". A state machine words
// its hint as the last clause of an error, whereas api.Error.Next starts with the command to type.
// Only the presentation depends on this, and any other hint is passed on unchanged.
func bareCommand(hint string) string {
	if strings.HasPrefix(hint, "run clusteradm ") {
		return strings.TrimPrefix(hint, "run ")
	}
	return hint
}

func codeOf(k fsm.ErrKind) api.Code {
	switch k {
	case fsm.KindInvalid:
		return api.CodeUsage
	case fsm.KindNotFound:
		return api.CodeNotFound
	case fsm.KindExists:
		return api.CodeExists
	case fsm.KindConflict:
		return api.CodeConflict
	case fsm.KindNoQuorum:
		return api.CodeNoQuorum
	case fsm.KindTimeout:
		return api.CodeTimeout
	case fsm.KindDenied:
		return api.CodeDenied
	case fsm.KindUnreachable:
		return api.CodeUnreachable
	case fsm.KindRefused, fsm.KindNoOpenFence:
		return api.CodeRefused
	}
	return api.CodeInternal
}

// Timeout limits a request that has no deadline of its own, so that no command hangs indefinitely
// (see pacemaker#839 for a status command that did).
const Timeout = 60 * time.Second

// TimeoutOf returns how long a request may take. That is slightly less than the client's timeout,
// so that the server can still report what it was waiting for.
func TimeoutOf(ctx context.Context) time.Duration {
	ms, err := strconv.Atoi(Header(ctx, api.HeaderTimeout))
	if err != nil || ms <= 0 {
		return Timeout
	}
	d := time.Duration(ms) * time.Millisecond
	return min(Timeout, d-min(d/10, 500*time.Millisecond))
}

// List returns the response of a list route, with the index and staleness of the status s.
func List[T any](kind string, s api.Status, items []T) api.List[T] {
	if items == nil {
		items = []T{}
	}
	return api.List[T]{APIVersion: api.Version, Kind: kind, Stale: s.Stale, Index: s.Index, Items: items}
}

// Done returns the response of a route that makes a change, from the result of Apply and a message.
func Done(res fsm.Result, err error, msg string) (api.Done, error) {
	if err != nil {
		return api.Done{}, err
	}
	return api.Done{APIVersion: api.Version, Index: res.Index, Message: msg}, nil
}

// Value returns the typed result of a command, or err if that is not nil.
func Value[T any](res fsm.Result, err error) (T, error) {
	if err != nil {
		var zero T
		return zero, err
	}
	return fsm.As[T](res)
}

// AsItself returns an error unless the caller is the named node, because no node may act for
// another.
func AsItself(ctx context.Context, node string) error {
	if c := CallerOf(ctx); c.ID.Role != pki.Node || c.ID.Name != node {
		return api.Errorf(api.CodeDenied, "", "request from %v on behalf of node %s: a node may act only for itself", c, node)
	}
	return nil
}
