package testwait

import (
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
)

// recorder keeps the failure of a test instead of reporting it.
type recorder struct {
	testing.TB
	failure string
}

func (r *recorder) Fatalf(format string, args ...any) {
	r.failure = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

// failureOf returns the message with which Until fails within a minute of simulated time, or "".
func failureOf[C Condition](t *testing.T, condition C) (failure string) {
	synctest.Test(t, func(t *testing.T) {
		r := &recorder{TB: t}
		done := make(chan struct{})
		go func() {
			defer close(done)
			Until(r, "a leader", time.Minute, condition)
		}()
		<-done
		failure = r.failure
	})
	return failure
}

func TestUntil(t *testing.T) {
	calls := 0
	third := func() bool { calls++; return calls%3 == 0 }
	paused := func() bool {
		time.Sleep(time.Hour)
		calls++
		return calls%2 == 0
	}
	for _, c := range []struct{ name, got, want string }{
		{"true", failureOf(t, third), ""},
		{"true with a text", failureOf(t, func() (bool, string) { return third(), "" }), ""},
		{"nil", failureOf(t, func() error { return nil }), ""},
		{"paused beyond the limit", failureOf(t, paused), ""},
		{"false", failureOf(t, func() bool { return false }), "not within 1m0s: a leader"},
		{"false with a text", failureOf(t, func() (bool, string) { return false, "none" }),
			"not within 1m0s: a leader; last: none"},
		{"error", failureOf(t, func() error { return fmt.Errorf("term %d", 7) }),
			"not within 1m0s: a leader; last: term 7"},
	} {
		if c.got != c.want {
			t.Errorf("%s: the failure is %q, want %q", c.name, c.got, c.want)
		}
	}
	if calls != 8 {
		t.Errorf("the conditions were checked %d times, want 8", calls)
	}
}

func TestLongWaitPollsSlowly(t *testing.T) {
	calls := 0
	failureOf(t, func() bool { calls++; return false })
	if calls < 300 || calls > 320 {
		t.Errorf("a minute has %d checks, want about five each second", calls)
	}
}
