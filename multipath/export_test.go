package multipath

import "time"

// Careless makes a device immediately retry a write that a lost path may still execute, like a
// multipath layer without fencing.
func Careless(o *Options) { o.careless, o.Silence = true, time.Nanosecond }

// Drain sets how long a closed device waits for writes in doubt.
func Drain(o *Options, d time.Duration) { o.drain = d }
