// Package retry computes delays that double up to a limit. It uses no clock and no randomness, so
// state machines can use it too. The caller does the waiting.
package retry

import "time"

// Delay returns first doubled n times, but at most limit. It never overflows. A negative n counts
// as 0.
func Delay(first, limit time.Duration, n int) time.Duration {
	n = max(n, 0)
	if first > limit>>n {
		return limit
	}
	return min(first<<n, limit)
}

// Backoff produces the delays between the attempts of one operation: First, twice as long, and so
// on up to Max. It is not safe for concurrent use.
type Backoff struct {
	First, Max time.Duration

	doublings int
}

// Peek returns the delay that Next will return.
func (b *Backoff) Peek() time.Duration { return Delay(b.First, b.Max, b.doublings) }

// Next returns the delay before the next attempt, and doubles the one after it.
func (b *Backoff) Next() time.Duration {
	d := b.Peek()
	if d < b.Max {
		b.doublings++
	}
	return d
}

// Reset makes the next delay First again.
func (b *Backoff) Reset() { b.doublings = 0 }
