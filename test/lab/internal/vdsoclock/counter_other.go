//go:build !amd64

package vdsoclock

// counter is never called, because only the vDSO of x86-64 contains systemCall.
func counter() uint64 { panic("no time stamp counter") }
