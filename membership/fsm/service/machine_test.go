package service

import (
	"errors"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// The error for a stuck service advises a reset of the node, not another stop.
func TestAStuckServiceIsNotRemoved(t *testing.T) {
	t.Parallel()
	m := New(nil)
	m.s.Services["a"] = &Service{Spec: Spec{Name: "a"}, Owner: &Owner{Node: "n1", Phase: Stuck}}
	var e *fsm.Error
	if _, err := m.Apply(1, &Remove{Name: "a"}); !errors.As(err, &e) || !strings.HasPrefix(e.Next, "reset n1") {
		t.Errorf("%v", err)
	}
}
