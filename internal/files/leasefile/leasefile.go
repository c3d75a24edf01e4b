// Package leasefile stores a node's lease in a file, so that other processes can read it without
// sending a request and the next worker process can find it. The layout is frozen, because workers
// are replaced while the file is in use.
package leasefile

import (
	"fmt"
	"os"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Lease is the node's lease in a memory-mapped file. The file holds the incarnation and the expiry,
// each as 8 bytes in native byte order.
type Lease struct{ page []byte }

const leaseLen = 16

// Open maps the file, creating it if necessary.
func Open(path string) (*Lease, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the lease file: %w", err)
	}
	defer f.Close()
	if err := f.Truncate(leaseLen); err != nil {
		return nil, fmt.Errorf("open the lease file: %w", err)
	}
	b, err := unix.Mmap(int(f.Fd()), 0, leaseLen, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", path, err)
	}
	return &Lease{b}, nil
}

// Set records that the node's lease for the given incarnation expires at end.
func (l *Lease) Set(incarnation uint64, end env.Boot) {
	if l.word(0).Load() != incarnation {
		l.word(8).Store(0) // never pair an expiry with the wrong incarnation
		l.word(0).Store(incarnation)
	}
	// A renewal must be a single store, because a reader that saw no lease in between would act on
	// that.
	l.word(8).Store(uint64(end))
}

// End returns the lease expiry for the given incarnation, or 0 if that incarnation has no lease.
func (l *Lease) End(incarnation uint64) env.Boot {
	end := env.Boot(l.word(8).Load())
	if l.word(0).Load() != incarnation {
		return 0
	}
	return end
}

// word returns the 64-bit value at offset at. It is aligned because the mapping is page-aligned.
func (l *Lease) word(at int) *atomic.Uint64 { return (*atomic.Uint64)(unsafe.Pointer(&l.page[at])) }

// Close unmaps the file but does not remove it.
func (l *Lease) Close() error { return unix.Munmap(l.page) }
