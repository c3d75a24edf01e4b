package notify

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// A follower and a client with several addresses repeat a request that fails with a code which
// means that a node is unavailable.
func TestFailedTestIsAFinalAnswer(t *testing.T) {
	t.Parallel()
	for warning, err := range map[string]error{"": errors.New("no route"), "no such user": nil} {
		cause, failure := testFailure("ops", "n1", refusals{warning: warning}, err)
		if cause == "" || failure == nil || api.AsError(failure).Code != api.CodeRefused {
			t.Errorf("%q, %v: the cause is %q, and the error is %#v", warning, err, cause, failure)
		}
	}
	if _, failure := testFailure("ops", "n1", refusals{}, nil); failure != nil {
		t.Error(failure)
	}
}
