package manager

import (
	"errors"
	"testing"
)

// If a lockspace is discarded while a caller waits in call, the function must not run after call
// has returned.
func TestNothingIsDoneAfterACall(t *testing.T) {
	t.Parallel()
	s := &space{m: &Manager{ctx: t.Context()}, ended: make(chan struct{})}
	close(s.ended)
	if err := s.call(func() { t.Error("it is done after the call has returned") }); !errors.Is(err, errClosed) {
		t.Errorf("the call ends with %v", err)
	}
	s.work()
}
