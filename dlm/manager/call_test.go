package manager

import (
	"errors"
	"testing"
)

// A lockspace ends while somebody waits for it. What he asked for is not done behind his back.
func TestNothingIsDoneAfterACall(t *testing.T) {
	t.Parallel()
	s := &space{m: &Manager{ctx: t.Context()}, ended: make(chan struct{})}
	close(s.ended)
	if err := s.call(func() { t.Error("it is done after the call has returned") }); !errors.Is(err, errClosed) {
		t.Errorf("the call ends with %v", err)
	}
	s.work()
}
