// Package testwait has the one function with which tests poll for a condition.
package testwait

import (
	"fmt"
	"testing"
	"time"
)

// Condition is a function that checks whether a test may continue. It holds if it returns true or a nil
// error. The error or the string describes what the function saw, for the message of a failure.
type Condition interface {
	func() bool | func() error | func() (bool, string)
}

// The pause between two checks grows. Most conditions in one process hold within milliseconds, but a
// status request costs a cluster up to 10 ms of CPU time, so a few tests that kept polling quickly
// would use all processors.
const (
	firstPause   = time.Millisecond
	longestPause = 200 * time.Millisecond
)

// Until polls until the condition holds. It fails the test only if a check that began after the limit
// does not hold, because the test itself may have been paused until then. The argument what names the
// condition in the failure. Until must be called from the goroutine of t.
func Until[C Condition](t testing.TB, what string, limit time.Duration, condition C) {
	t.Helper()
	start := time.Now()
	for {
		late := time.Since(start) > limit
		holds, saw := check(condition)
		if holds {
			return
		}
		if late {
			t.Fatalf("not within %v: %s%s", limit, what, saw)
		}
		time.Sleep(min(firstPause+time.Since(start)/2, longestPause))
	}
}

// check calls a Condition once. It reports whether the condition holds, and returns the end of the
// message of a failure.
func check(condition any) (holds bool, saw string) {
	switch f := condition.(type) {
	case func() error:
		err := f()
		return err == nil, fmt.Sprint("; last: ", err)
	case func() (bool, string):
		holds, saw = f()
		return holds, "; last: " + saw
	}
	return condition.(func() bool)(), ""
}
