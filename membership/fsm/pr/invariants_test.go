package pr

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testinvariants"
	"github.com/blockhouse-san/blockhouse/scsi"
)

func validState(t *testing.T) (*State, invariants.Checker) {
	m := newMachine(t)
	m.ask(register(1, 0, 11))
	m.ask(register(2, 0, 22))
	m.ask(out(1, scsi.SAReserve, writeExclusive, 11, 0))
	return m.s, newChecker(m.Machine)
}

// These are reservation types of SPC-4.
const (
	writeExclusive               scsi.PRType = 1
	writeExclusiveAllRegistrants scsi.PRType = 7
)

func TestInvariants(t *testing.T) {
	of := func(change func(*Volume)) func(*State) { return func(s *State) { change(s.Volumes["v1"]) } }
	testinvariants.Detects(t, validState, map[string]func(*State){
		"does not exist":        func(s *State) { s.Volumes["v2"] = &Volume{} },
		"without a key":         of(func(v *Volume) { v.Registrations[1].Key = 0 }),
		"registered twice":      of(func(v *Volume) { v.Registrations[1].Nexus = nexus(1) }),
		"type 0 does not match": of(func(v *Volume) { v.Type = 0 }),
		"type 1 does not match": of(func(v *Volume) { v.Holder = nil }),
		"is not registered":     of(func(v *Volume) { v.Registrations = v.Registrations[1:] }),
		"has no registrations": of(func(v *Volume) {
			v.Type, v.Holder, v.Registrations = writeExclusiveAllRegistrants, nil, nil
		}),
		"after the latest change": of(func(v *Volume) { v.Horizon = v.Seq + 1 }),
		"out of order":            of(func(v *Volume) { v.Notices = []Notice{{At: 2}, {At: 1}} }),
	})
}
