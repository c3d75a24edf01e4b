package api

import (
	"errors"
	"fmt"
)

// Code is the machine-readable reason of an error. Codes are only ever appended.
type Code string

// The error codes, each with the exit status of clusteradm (docs/manual/clusteradm.md).
const (
	CodeInternal    Code = "internal"    // 1
	CodeUsage       Code = "usage"       // 2
	CodeNotFound    Code = "not_found"   // 3
	CodeExists      Code = "exists"      // 4
	CodeConflict    Code = "conflict"    // 4
	CodeNoQuorum    Code = "no_quorum"   // 5
	CodeTimeout     Code = "timeout"     // 6
	CodeDenied      Code = "denied"      // 7
	CodeUnreachable Code = "unreachable" // 8
	CodeRefused     Code = "refused"     // 9: refused for safety
)

// Exit returns the exit status for the code.
func (c Code) Exit() int {
	switch c {
	case CodeUsage:
		return 2
	case CodeNotFound:
		return 3
	case CodeExists, CodeConflict:
		return 4
	case CodeNoQuorum:
		return 5
	case CodeTimeout:
		return 6
	case CodeDenied:
		return 7
	case CodeUnreachable:
		return 8
	case CodeRefused:
		return 9
	}
	return 1
}

// HTTP returns the HTTP status for the code.
func (c Code) HTTP() int {
	switch c {
	case CodeUsage:
		return 400
	case CodeNotFound:
		return 404
	case CodeExists, CodeConflict:
		return 409
	case CodeNoQuorum, CodeUnreachable:
		return 503
	case CodeTimeout:
		return 504
	case CodeDenied:
		return 403
	case CodeRefused:
		return 412
	}
	return 500
}

// Error is a user-facing error. It states what failed, why, and what to do next.
type Error struct {
	Code    Code   `json:"code" yaml:"code"`
	Message string `json:"message" yaml:"message"`               // what and why, lowercase
	Next    string `json:"next,omitempty" yaml:"next,omitempty"` // the next command to type
	// Reason narrows Code down for programs. It is empty for most errors.
	Reason Reason `json:"reason,omitempty" yaml:"reason,omitempty"`
	// NextAction is the command with which Next begins, as data. Release 0.3.0 and older omit it.
	NextAction PackedAction `json:"next_action,omitempty" yaml:"next_action,omitempty"`
	// NoDisks is set in the denial of a managed host if a quorum has confirmed that the host's key
	// has no grant, for example because the host was removed. Release 0.3.0 omits it.
	NoDisks bool `json:"no_disks,omitempty" yaml:"no_disks,omitempty"`
}

// Reason is the machine-readable cause of an error, where its Code has several causes. Reasons are
// only ever appended.
type Reason string

// The reasons.
const (
	ReasonAttached   Reason = "attached"    // another host has the volume
	ReasonTooLarge   Reason = "too_large"   // the size exceeds what a volume can have
	ReasonTooSmall   Reason = "too_small"   // the size of a clone is below that of its source
	ReasonNoNodes    Reason = "no_nodes"    // too few storage nodes are available
	ReasonQuota      Reason = "quota"       // the tenant's quota does not allow it
	ReasonMismatch   Reason = "mismatch"    // the object exists with other parameters
	ReasonStaleGrant Reason = "stale_grant" // the host lost the disk while it was in use
	ReasonNotHeld    Reason = "not_held"    // the host does not have the disk
	ReasonRole       Reason = "role"        // the credential is valid, but may not make this request
	ReasonRevoked    Reason = "revoked"     // the credential was revoked or replaced
	ReasonExpired    Reason = "expired"     // the credential has expired
	ReasonRateLimit  Reason = "rate_limit"  // the credential makes too many changes; repeat the request later
	// ReasonIdentical means that the object exists with exactly the requested parameters and secrets.
	// Release 0.3.0 and older give no reason in that case.
	ReasonIdentical Reason = "identical"
	// ReasonInProgress narrows a timeout. The cluster continues the read, and the same request waits for it again.
	ReasonInProgress Reason = "in_progress"
)

// WithReason sets the reason of e and returns e.
func (e *Error) WithReason(r Reason) *Error {
	e.Reason = r
	return e
}

func (e *Error) Error() string { return e.Message }

// Errorf returns an Error with a formatted message.
func Errorf(c Code, next, format string, a ...any) *Error {
	return &Error{Code: c, Message: fmt.Sprintf(format, a...), Next: next}
}

// AsError returns the *Error in err's chain. If there is none, it returns a CodeInternal error with
// the message of err.
func AsError(err error) *Error {
	var e *Error
	if errors.As(err, &e) {
		return e
	}
	return &Error{Code: CodeInternal, Message: err.Error()}
}

// ErrorBody is the response body of a failed request.
type ErrorBody struct {
	APIVersion string `json:"apiVersion"`
	Error      *Error `json:"error"`
}
