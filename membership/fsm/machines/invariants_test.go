package machines

import (
	"reflect"
	"testing"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Every sub-machine has a checker in a build with the tag "invariants", and none in other builds.
func TestEverySubMachineHasInvariants(t *testing.T) {
	c, err := New(zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	view, found := reflect.ValueOf(c.v), 0
	for i := range view.NumField() {
		if m, ok := view.Field(i).Interface().(fsm.Machine); ok {
			found++
			if has := invariants.NewChecker(m) != nil; has != invariants.Enabled {
				t.Errorf("state machine %v has a checker: %v, want %v", m.ID(), has, invariants.Enabled)
			}
		}
	}
	if want := len(c.Kinds()); found != want {
		t.Errorf("View has %d sub-machines, want %d", found, want)
	}
}
