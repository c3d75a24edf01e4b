//go:build invariants

package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

// checkedCounter is a counter that must never be negative or decrease.
type checkedCounter struct {
	counter
	records, checks int
}

type counterChecker struct {
	c       *checkedCounter
	history invariants.Counter
}

func init() {
	invariants.Register(func(c *checkedCounter) invariants.Checker { return &counterChecker{c: c} })
}

func (k *counterChecker) Size() int { return k.c.records }

func (k *counterChecker) Check() error {
	k.c.checks++
	if k.c.n < 0 {
		return errors.New("the counter is negative")
	}
	return k.history.Advance("the counter", uint64(k.c.n))
}

func newCheckedCounter(t *testing.T) (*FSM, *checkedCounter) {
	t.Helper()
	c := &checkedCounter{counter: counter{id: 9, sect: 1}}
	f, err := New(zap.NewNop(), c)
	if err != nil {
		t.Fatal(err)
	}
	return f, c
}

func increment(f *FSM, by int) {
	f.ApplyEntry(f.Index()+1, entry(9, 0, 1, 1, fmt.Sprintf(`{"by":%d}`, by)))
}

func wantViolation(t *testing.T, run func()) {
	t.Helper()
	defer func() {
		if message, _ := recover().(string); !strings.HasPrefix(message, invariants.Prefix) {
			t.Errorf("the panic is %q, want a violated invariant", message)
		}
	}()
	run()
}

// A panic of a sub-machine only stops the FSM. A violation must not be handled in that way.
func TestViolationAfterApplyPanics(t *testing.T) {
	f, _ := newCheckedCounter(t)
	increment(f, 2)
	wantViolation(t, func() { increment(f, -1) })
}

func TestOnlyAnInvalidFixtureIsExempt(t *testing.T) {
	f, c := newCheckedCounter(t)
	c.n = -5
	increment(f, 1)

	f, _ = newCheckedCounter(t)
	wantViolation(t, func() { increment(f, -1) })

	f, c = newCheckedCounter(t)
	increment(f, 1)
	c.n = -5
	wantViolation(t, func() { increment(f, 1) })
}

func TestRestoreIsCheckedWithoutHistory(t *testing.T) {
	f, _ := newCheckedCounter(t)
	restore := func(n int) {
		source, c := newCounter(t)
		c.n = n
		if err := f.Restore(io.NopCloser(bytes.NewReader(snap(t, source)))); err != nil {
			t.Fatal(err)
		}
	}
	increment(f, 5)
	restore(1)
	increment(f, 1)
	wantViolation(t, func() { restore(-1) })
}

func TestLargeStatesAreCheckedLessOften(t *testing.T) {
	for records, want := range map[int]int{0: 20, recordsPerEntry: 20, 10 * recordsPerEntry: 2} {
		f, c := newCheckedCounter(t)
		increment(f, 1)
		c.records, c.checks = records, 0
		for range 20 {
			increment(f, 1)
		}
		if c.checks != want {
			t.Errorf("%d records were checked %d times in 20 entries, want %d", records, c.checks, want)
		}
	}
}
