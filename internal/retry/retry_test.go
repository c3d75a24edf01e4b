package retry

import (
	"math"
	"testing"
	"time"
)

func TestDelay(t *testing.T) {
	for _, c := range []struct {
		first, limit time.Duration
		n            int
		want         time.Duration
	}{
		{3, 100, -1, 3}, {3, 100, 0, 3}, {3, 100, 5, 96}, {3, 100, 6, 100}, {25, 101, 2, 100}, {200, 100, 0, 100},
		{0, 100, 70, 0}, {time.Second, time.Hour, 63, time.Hour}, {time.Second, time.Hour, math.MaxInt, time.Hour},
		{time.Hour, math.MaxInt64, 40, math.MaxInt64},
	} {
		if got := Delay(c.first, c.limit, c.n); got != c.want {
			t.Errorf("Delay(%d, %d, %d) = %d, want %d", c.first, c.limit, c.n, got, c.want)
		}
	}
}

func TestBackoffDoublesUntilItIsReset(t *testing.T) {
	b := Backoff{First: 2, Max: 10}
	for range 2 {
		for i, want := range []time.Duration{2, 4, 8, 10, 10} {
			if peeked, got := b.Peek(), b.Next(); peeked != want || got != want {
				t.Errorf("delay %d: Peek = %d and Next = %d, want %d", i, peeked, got, want)
			}
		}
		b.Reset()
	}
}
