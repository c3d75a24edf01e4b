package fsm

import (
	"errors"
	"strings"
)

// ErrKind classifies errors by what the caller can do about them. The numbers are sent between
// nodes when a follower forwards a command to the leader, so new kinds may only be appended.
type ErrKind uint8

// These are the error kinds. The number in each comment is the exit code of clusteradm.
const (
	KindOther       ErrKind = iota // 1
	KindInvalid                    // 2: the command itself is malformed
	KindNotFound                   // 3
	KindExists                     // 4
	KindConflict                   // 4: a compare-and-set failed, read again
	KindNoQuorum                   // 5: no leader, or it cannot reach a majority
	KindTimeout                    // 6: outcome unknown; repeat with the same request id
	KindDenied                     // 7: bad token, bad certificate
	KindUnreachable                // 8
	KindRefused                    // 9: refused for safety
	KindNoOpenFence                // 9: nothing to acknowledge
)

// Error is a refusal by a sub-machine, or a failure to deliver a command to it. It is part of the
// replicated outcome, so it must hold only values computed from the command and the state, and must
// survive JSON encoding.
type Error struct {
	Kind   ErrKind `json:"kind"`
	Op     string  `json:"op,omitempty"`     // "evict", "create volume"
	Object string  `json:"object,omitempty"` // name or UUID of the affected object
	Why    string  `json:"why"`
	Next   string  `json:"next,omitempty"` // the command to run next, if any
	// Reason refines Kind for client programs. It is one of the Reason constants, or empty.
	Reason string `json:"reason,omitempty"`
}

// The values of Error.Reason. They reach clients unchanged as api.Reason, which explains them.
const (
	ReasonAttached   = "attached"
	ReasonTooLarge   = "too_large"
	ReasonNoNodes    = "no_nodes"
	ReasonQuota      = "quota"
	ReasonMismatch   = "mismatch"
	ReasonStaleGrant = "stale_grant"
	ReasonNotHeld    = "not_held"
	ReasonRevoked    = "revoked"
)

// Error returns the message in the form "op object: why; next".
func (e *Error) Error() string {
	var b strings.Builder
	b.WriteString(e.Op)
	if e.Object != "" {
		if b.Len() > 0 {
			b.WriteByte(' ')
		}
		b.WriteString(e.Object)
	}
	if b.Len() > 0 {
		b.WriteString(": ")
	}
	b.WriteString(e.Why)
	if e.Next != "" {
		b.WriteString("; ")
		b.WriteString(e.Next)
	}
	return b.String()
}

// Is makes errors.Is(err, ErrNotFound) true for every error of that kind, and likewise for the
// other sentinels. KindNoOpenFence also matches ErrRefused, and KindExists also matches
// ErrConflict, because callers that only map errors to exit codes do not distinguish them.
func (e *Error) Is(target error) bool {
	t, ok := target.(*Error)
	if !ok || t.Op != "" || t.Object != "" {
		return false
	}
	switch {
	case t.Kind == e.Kind:
		return true
	case t.Kind == KindRefused:
		return e.Kind == KindNoOpenFence
	case t.Kind == KindConflict:
		return e.Kind == KindExists
	}
	return false
}

// Sentinels for errors.Is.
var (
	ErrInvalid     = &Error{Kind: KindInvalid, Why: "invalid"}
	ErrNotFound    = &Error{Kind: KindNotFound, Why: "not found"}
	ErrExists      = &Error{Kind: KindExists, Why: "exists"}
	ErrConflict    = &Error{Kind: KindConflict, Why: "conflict"}
	ErrNoQuorum    = &Error{Kind: KindNoQuorum, Why: "no quorum"}
	ErrTimeout     = &Error{Kind: KindTimeout, Why: "timed out, outcome unknown"}
	ErrDenied      = &Error{Kind: KindDenied, Why: "denied"}
	ErrUnreachable = &Error{Kind: KindUnreachable, Why: "unreachable"}
	ErrRefused     = &Error{Kind: KindRefused, Why: "refused for safety"}
	ErrNoOpenFence = &Error{Kind: KindNoOpenFence, Why: "no open fence"}
)

// ExitCode maps an error to the exit code of clusteradm, 0 for nil.
func ExitCode(err error) int {
	if err == nil {
		return 0
	}
	var e *Error
	if !errors.As(err, &e) {
		return 1
	}
	switch e.Kind {
	case KindInvalid:
		return 2
	case KindNotFound:
		return 3
	case KindExists, KindConflict:
		return 4
	case KindNoQuorum:
		return 5
	case KindTimeout:
		return 6
	case KindDenied:
		return 7
	case KindUnreachable:
		return 8
	case KindRefused, KindNoOpenFence:
		return 9
	default:
		return 1
	}
}
