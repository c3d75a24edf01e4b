package inprocess

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestSkippedTimeEndsASleep(t *testing.T) {
	c := newClock(0)
	began, woken := c.Now(), make(chan error)
	go func() { woken <- c.Sleep(t.Context(), time.Hour) }()
	for {
		select {
		case err := <-woken:
			if slept := c.Now().Sub(began); err != nil || slept < time.Hour {
				t.Errorf("the sleep ended after %v with error %v, want an hour", slept, err)
			}
			return
		case <-time.After(time.Millisecond):
			c.advance(time.Minute)
		}
	}
}

func TestACanceledSleepFails(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if err := newClock(0).Sleep(ctx, time.Hour); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("error %v, want that of the context", err)
	}
}

func TestAWrongTimeOfDayLeavesTheTimersAlone(t *testing.T) {
	right, wrong := newClock(time.Hour), newClock(time.Hour)
	wrong.setError(-48 * time.Hour)
	if d := right.Wall().Sub(wrong.Wall()).Round(time.Hour); d != 48*time.Hour {
		t.Errorf("the times of day differ by %v, want 48h", d)
	}
	if d := right.Now().Sub(wrong.Now()).Round(time.Hour); d != 0 {
		t.Errorf("the boot times differ by %v", d)
	}
}
