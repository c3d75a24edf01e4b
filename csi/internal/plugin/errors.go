package plugin

import (
	"cmp"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/api"
)

// RecreateClaim follows the advice to correct a claim, because Kubernetes refuses changes to a claim that is not bound.
const RecreateClaim = "; to change a Pending claim, delete it and create it again"

var (
	byCode = map[api.Code]codes.Code{
		api.CodeUsage:       codes.InvalidArgument,
		api.CodeNotFound:    codes.NotFound,
		api.CodeExists:      codes.AlreadyExists,
		api.CodeRefused:     codes.FailedPrecondition,
		api.CodeConflict:    codes.Aborted,
		api.CodeDenied:      codes.PermissionDenied,
		api.CodeNoQuorum:    codes.Unavailable,
		api.CodeUnreachable: codes.Unavailable,
		api.CodeTimeout:     codes.DeadlineExceeded,
	}
	byReason = map[api.Reason]codes.Code{
		api.ReasonTooLarge: codes.OutOfRange,
		api.ReasonTooSmall: codes.OutOfRange,
		api.ReasonNoNodes:  codes.ResourceExhausted,
		api.ReasonNoSpace:  codes.ResourceExhausted,
		api.ReasonQuota:    codes.ResourceExhausted,
		api.ReasonMismatch: codes.AlreadyExists,
		api.ReasonNotHeld:  codes.FailedPrecondition,
	}
	// defaultNext has the next step for errors that name none.
	defaultNext = map[codes.Code]string{
		codes.InvalidArgument:  "correct the claim or its StorageClass" + RecreateClaim,
		codes.OutOfRange:       "correct the size of the claim" + RecreateClaim,
		codes.PermissionDenied: "clusteradm credential list, on a storage node",
		codes.Unavailable:      "clusteradm status, on a storage node",
		codes.DeadlineExceeded: "clusteradm status, on a storage node",
	}
)

// Status converts an error to a gRPC status. The message includes the next step, because it is all
// that users see in "kubectl describe".
func Status(err error) *status.Status {
	if s, ok := status.FromError(err); ok {
		return s
	}
	e, message := api.AsError(err), err.Error()
	code := cmp.Or(byReason[e.Reason], byCode[e.Code], codes.Internal)
	next := e.Next
	if next == "" || code == codes.OutOfRange { // the cluster's advice about sizes names flags of clusteradm
		next = defaultNext[code]
	}
	if next != "" {
		message += "; next: " + next
	}
	return status.New(code, message)
}

// Invalid returns an error with the code INVALID_ARGUMENT.
func Invalid(format string, a ...any) error {
	return status.Errorf(codes.InvalidArgument, format, a...)
}

// Required returns an error if the value of a required field is empty.
func Required(field, value string) error {
	if value == "" {
		return Invalid("invalid request: %s is missing", field)
	}
	return nil
}
