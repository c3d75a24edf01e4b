// Package leasefile keeps the lease of a node in a file that other processes see without asking, and
// that the next worker process finds. Its layout is frozen: workers are replaced while it is in use.
package leasefile

import (
	"fmt"
	"os"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Lease is the node's lease in a file mapped into memory: incarnation and end, 8
// bytes each, in the order of the machine.
type Lease struct{ page []byte }

const leaseLen = 16

// Open maps the file, and makes it if it is missing.
func Open(path string) (*Lease, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the lease: %w", err)
	}
	defer f.Close()
	if err := f.Truncate(leaseLen); err != nil {
		return nil, fmt.Errorf("open the lease: %w", err)
	}
	b, err := unix.Mmap(int(f.Fd()), 0, leaseLen, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", path, err)
	}
	return &Lease{b}, nil
}

// Set says until when the node is a member in an incarnation.
func (l *Lease) Set(incarnation uint64, end env.Boot) {
	if l.word(0).Load() != incarnation {
		l.word(8).Store(0) // a lease never stands beside another incarnation
		l.word(0).Store(incarnation)
	}
	l.word(8).Store(uint64(end)) // a renewal is one step: who finds no lease acts on it
}

// End is until when the node is a member in that incarnation; 0: it is none.
func (l *Lease) End(incarnation uint64) env.Boot {
	end := env.Boot(l.word(8).Load())
	if l.word(0).Load() != incarnation {
		return 0
	}
	return end
}

// word is one of the two numbers. Pages are aligned.
func (l *Lease) word(at int) *atomic.Uint64 { return (*atomic.Uint64)(unsafe.Pointer(&l.page[at])) }

// Close unmaps the file, which stays.
func (l *Lease) Close() error { return unix.Munmap(l.page) }
