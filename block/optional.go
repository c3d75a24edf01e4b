package block

import "context"

// This file defines optional device interfaces. A caller detects them with a type assertion and
// must also check the reported limits, if any, because a wrapper may have the method without
// supporting the feature.

// AtomicWriter is a Device that supports all-or-nothing writes.
type AtomicWriter interface {
	// AtomicLimits returns the maximum length of an atomic write and the required alignment of
	// offsets and lengths, both in bytes. It returns 0, 0 if atomic writes are not supported.
	AtomicLimits() (longest, unit int64)
	// WriteAtomic writes p at off. If it returns nil, all of p is durable. After an error, or a
	// power loss before it returned, reads return the previous data.
	WriteAtomic(ctx context.Context, p []byte, off int64) error
}

// CryptoEraser is a Device whose data is encrypted with a key that it can destroy.
type CryptoEraser interface {
	// CanCryptoErase reports whether the device has such a key.
	CanCryptoErase() bool
	// CryptoErase durably replaces the key with a new one. Data written earlier then reads as noise
	// and cannot be recovered.
	CryptoErase(ctx context.Context) error
}
