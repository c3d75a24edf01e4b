//go:build race

package local

import "sync/atomic"

// order gives the race detector the happens-before edge that package syscall provides for its own
// reads and writes: everything done before a send is visible to the receiver. This matters because
// a cluster lock can protect memory too.
var order atomic.Int64

func sent()     { order.Add(1) }
func received() { order.Add(1) }
