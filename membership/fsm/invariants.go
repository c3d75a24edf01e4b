package fsm

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

// recordsPerEntry limits the average cost of the checks. A sub-machine with n times as many records
// is checked after every n-th entry, so that tests with thousands of volumes stay fast.
const recordsPerEntry = 128

// machineCheck is the invariant checker of one sub-machine.
type machineCheck struct {
	id      ID
	checker invariants.Checker
	skipped int // skipped counts the entries since the last check.
}

// resetInvariants makes the checkers forget the previous state, which a restored snapshot need not
// continue. It then checks the current state. The caller must have exclusive access to f.
func (f *FSM) resetInvariants() {
	f.mu.checks = nil
	for _, m := range f.machines {
		if checker := invariants.NewChecker(m); checker != nil {
			f.mu.checks = append(f.mu.checks, machineCheck{id: m.ID(), checker: checker})
			if err := checker.Check(); err != nil {
				invariants.Failf("state machine %v in the snapshot at index %d: %v", m.ID(), f.mu.applied, err)
			}
		}
	}
}

// exemptFixtures stops checking the sub-machines whose state is invalid before the first command.
// Only a test can cause that, by installing a partial state directly in a sub-machine. The caller
// must hold f.mu.
func (f *FSM) exemptFixtures() {
	if f.mu.applied == 0 && f.mu.restores == 0 {
		f.mu.checks = slices.DeleteFunc(f.mu.checks, func(c machineCheck) bool { return c.checker.Check() != nil })
	}
}

// checkInvariants panics if the command has left an invalid state. It checks every sub-machine,
// because some rules involve two of them. The caller must hold f.mu.
func (f *FSM) checkInvariants(command kindRow) {
	if f.mu.stop != nil {
		return // a sub-machine has panicked in the middle of the command
	}
	for i := range f.mu.checks {
		c := &f.mu.checks[i]
		if large, ok := c.checker.(invariants.Sizer); ok && large.Size() > (c.skipped+1)*recordsPerEntry {
			c.skipped++
			continue
		}
		c.skipped = 0
		if err := c.checker.Check(); err != nil {
			invariants.Failf("state machine %v after command %v/%s at index %d: %v",
				c.id, command.m.ID(), command.k.Name, f.mu.applied, err)
		}
	}
}
