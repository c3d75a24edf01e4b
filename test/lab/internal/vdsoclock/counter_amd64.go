package vdsoclock

// counter returns the processor's time stamp counter.
func counter() uint64
