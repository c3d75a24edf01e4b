// Package web is what the handlers of the API have in common: who calls, how a document is read
// and answered, and the routes of the tables in api. It decides nothing about the cluster.
package web

import (
	"context"
	"encoding/json"
	"errors"

	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/printable"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// Caller is who made a request.
type Caller struct {
	Local bool         // over the unix socket: root, or the user that runs clusterd
	ID    pki.Identity // over mTLS; zero without a certificate
	// incarnation in which a node says that it is.
	Incarnation uint64
	// Retired reports that an earlier authority of the cluster signed the certificate. Such a
	// caller may only ask for the history of this node.
	Retired bool
	// Principal is the identity on whose behalf the request is made. If a follower has forwarded
	// the request, ID names that follower and Principal names the follower's caller.
	Principal api.Principal
	// Certificate is that of the principal. It is zero for root.
	Certificate Certificate
	// Who names the callers of the requested route.
	Who api.Who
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
}

// WithCaller returns r with the caller c.
func WithCaller(r *http.Request, c Caller) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), KeyCaller, c))
}

func (c Caller) String() string {
	if c.Local {
		return "local"
	}
	if c.ID.Name == "" {
		return "without certificate"
	}
	return string(c.ID.Role) + " " + c.ID.Name
}

type ctxKey int

// What the context of a request has.
const (
	KeyCaller ctxKey = iota // Caller
	KeyCred                 // *unix.Ucred, of a unix connection
	KeyBody                 // []byte, read before the request was passed on
)

// Headers between nodes.
const (
	Incarnation = "X-Blockhouse-Incarnation"  // of the calling node
	Forwarded   = api.HeaderForwarded         // by whom; a forwarded request is not forwarded again
	Life        = "X-Blockhouse-Life"         // incarnation of the cluster that the caller's log is of
	OnBehalfOf  = "X-Blockhouse-On-Behalf-Of" // the Certificate of the client whose request a node forwards, as JSON
)

// MaxBody bounds a request.
const MaxBody = 4 << 20

// Local notes the peer's uid of a unix connection.
func Local(ctx context.Context, c net.Conn) context.Context {
	uc, ok := c.(*net.UnixConn)
	if !ok {
		return ctx
	}
	raw, err := uc.SyscallConn()
	if err != nil {
		return ctx
	}
	var cred *unix.Ucred
	if cerr := raw.Control(func(fd uintptr) {
		cred, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	}); cerr != nil || err != nil {
		return ctx
	}
	return context.WithValue(ctx, KeyCred, cred)
}

// CallerOf is who made a request that was let in.
func CallerOf(r *http.Request) Caller {
	c, _ := r.Context().Value(KeyCaller).(Caller)
	return c
}

// Handler is a request whose answer or error becomes a document.
type Handler func(r *http.Request) (any, error)

func (h Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, MaxBody)
	v, err := h(r)
	if err != nil {
		WriteError(w, err)
		return
	}
	WriteJSON(w, http.StatusOK, v)
}

// WriteJSON answers with a document.
func WriteJSON(w http.ResponseWriter, status int, v any) {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(append(b, '\n')) // the peer is gone; nobody to tell
}

// WriteError answers with an api.ErrorBody.
func WriteError(w http.ResponseWriter, err error) {
	e := *Error(err)
	e.Message, e.Next = printable.Shorten(e.Message), printable.Shorten(e.Next)
	WriteJSON(w, e.Code.HTTP(), api.ErrorBody{APIVersion: api.Version, Error: &e})
}

// Error turns what rose from below into what a user is told.
func Error(err error) *api.Error {
	var ae *api.Error
	if errors.As(err, &ae) {
		return ae
	}
	var fe *fsm.Error
	if errors.As(err, &fe) {
		next := strings.TrimPrefix(fe.Next, "run ")
		short := *fe
		short.Next = ""
		return &api.Error{Code: codeOf(fe.Kind), Message: short.Error(), Next: next, Reason: api.Reason(fe.Reason)}
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return &api.Error{Code: api.CodeTimeout, Message: err.Error()}
	}
	return api.AsError(err)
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

// Decode reads a request's document; unknown fields are errors.
func Decode[T any](r *http.Request) (T, error) {
	var v T
	d := json.NewDecoder(r.Body)
	d.DisallowUnknownFields()
	if err := d.Decode(&v); err != nil && !errors.Is(err, io.EOF) {
		return v, api.Errorf(api.CodeUsage, "", "read the request: %v", err)
	}
	return v, nil
}

// Timeout bounds a request that has no deadline of its own: every command
// has an end (pacemaker#839: a status that hangs for ever helps nobody).
const Timeout = 60 * time.Second

// TimeoutOf is how long a request may take: a little less than its client waits,
// so that it is the server who says what is missing.
func TimeoutOf(r *http.Request) time.Duration {
	ms, err := strconv.Atoi(r.Header.Get(api.HeaderTimeout))
	if err != nil || ms <= 0 {
		return Timeout
	}
	d := time.Duration(ms) * time.Millisecond
	return min(Timeout, d-min(d/10, 500*time.Millisecond))
}

// List is the answer of a route that lists things, with the age of status s.
func List[T any](kind string, s api.Status, items []T) api.List[T] {
	if items == nil {
		items = []T{}
	}
	return api.List[T]{APIVersion: api.Version, Kind: kind, Stale: s.Stale, Index: s.Index, Items: items}
}

// Done is the answer of a route that changes something: what Apply gave, and a sentence.
func Done(res fsm.Result, err error, msg string) (any, error) {
	if err != nil {
		return nil, err
	}
	return api.Done{APIVersion: api.Version, Index: res.Index, Message: msg}, nil
}

// Value is what a command returned.
func Value[T any](res fsm.Result, err error) (T, error) {
	if err != nil {
		var zero T
		return zero, err
	}
	return fsm.As[T](res)
}

// AsItself refuses a node that speaks for another one.
func AsItself(r *http.Request, node string) error {
	if c := CallerOf(r); c.ID.Role != pki.Node || c.ID.Name != node {
		return api.Errorf(api.CodeDenied, "", "%v speaks for %s: each node speaks for itself alone", c, node)
	}
	return nil
}
