package keep

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// This file fails to compile if a part of the API of release 0.2.0 disappears or changes its type.
// tools/api/check cannot detect that here, because apidiff does not follow an alias into another
// package.

var (
	_ = View{Node: *new(string), Incarnation: *new(uint64), Leased: *new(bool), Leaves: *new(bool),
		Services: map[string]*service.Service{}}
	_ = Local{Seq: *new(uint64), Incarnation: *new(uint64), Spec: service.Spec{}, Phase: service.Started,
		Failure: &service.Failure{}}
	_ = Step{Name: *new(string), Do: *new(Do), Why: *new(string), As: &Local{}, Say: &service.Report{}}

	_ = map[Step]bool{} // Step is comparable

	_ func(View, map[string]*Local) []Step = Next
)

var _ interface {
	Started() *Local
	Ended(*service.Failure) *Local
	Left(*service.Failure) *Local
	Unwell(*service.Failure) *Local
} = Local{}

var _ interface{ Lives() bool } = (*Local)(nil)

func TestReleasedConstants(t *testing.T) {
	for got, want := range map[Do]string{Nothing: "", Start: "start", Stop: "stop", Kill: "kill"} {
		if string(got) != want {
			t.Errorf("a constant is %q, want %q", got, want)
		}
	}
}
