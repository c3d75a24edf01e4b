// Package crypt encrypts a backing store with AES-256 in XTS mode (IEEE 1619), using the block
// number as the tweak. Destroying the key destroys all data ever written, which implements SANITIZE
// CRYPTOGRAPHIC ERASE (SBC-3 4.11.2.4).
//
// The data is not authenticated. Anyone who can write to the inner store can change blocks, and
// only the checksums of another layer detect that. A sector of 512 zero bytes in the inner store is
// treated as unmapped and reads as zeroes, so that holes stay holes. The chance that a ciphertext
// is all zeroes is negligible. Each sector is decrypted independently, so a write that a power loss
// tears leaves every sector with its old or its new data.
package crypt

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/block"
)

// KeySize is the size of a key in bytes: two AES-256 keys.
const KeySize = 64

// Keys stores the key of one backing store. Files implements it with a file, and a cluster may keep
// sealed keys elsewhere.
type Keys interface {
	// Load returns the key.
	Load() ([]byte, error)
	// Replace sets a new key. When it returns nil, the previous key is unrecoverable, even after a
	// power loss. After an error, Load still returns the previous key, unless the error matches
	// ErrOldKeyRemains or ErrKeyUnknown.
	Replace(key []byte) error
}

var (
	// ErrOldKeyRemains means that Replace has stored the new key, which Load returns from now on,
	// but could not destroy the previous key.
	ErrOldKeyRemains = errors.New("the new key is stored, but the previous key could not be destroyed")
	// ErrKeyUnknown means that Replace failed in such a way that Load may return either key.
	ErrKeyUnknown = errors.New("cannot determine which key is stored")
)

// Device is an encrypted store. It implements block.CryptoEraser, and supports block.AtomicWriter,
// block.ReadStarter and block.Resizer if the inner store does.
type Device struct {
	inner   block.Device
	starter block.ReadStarter // inner, if it implements ReadStarter
	keys    Keys              // nil if the key cannot be replaced

	// mu is read-locked by every synchronous call that uses the key.
	mu  sync.RWMutex
	key atomic.Pointer[activeKey]
}

// activeKey is the key that a Device uses. It is replaced, never modified.
type activeKey struct {
	*xtsCipher
	// err is set while the next Open might load another key. Writes then fail with it, because
	// their data could become unreadable.
	err error
}

// Open returns a Device that encrypts inner with the key loaded from keys.
func Open(inner block.Device, keys Keys) (*Device, error) {
	key, err := keys.Load()
	if err != nil {
		return nil, fmt.Errorf("open encrypted store: %w", err)
	}
	d, err := New(inner, key)
	if err == nil {
		d.keys = keys
	}
	return d, err
}

// New returns a Device that encrypts inner with a fixed key. It does not support CryptoErase.
func New(inner block.Device, key []byte) (*Device, error) {
	c, err := newCipher(key, inner.Info().BlockSize, engines()[0])
	if err != nil {
		return nil, fmt.Errorf("open encrypted store: %w", err)
	}
	return newDevice(inner, &activeKey{xtsCipher: c}), nil
}

func newDevice(inner block.Device, key *activeKey) *Device {
	d := &Device{inner: inner}
	d.starter, _ = inner.(block.ReadStarter)
	d.key.Store(key)
	return d
}

// View returns a Device that uses the current key of d for another store with the same offsets,
// such as a snapshot of the inner store. Closing the view closes only that store.
func (d *Device) View(ciphertext block.Device) *Device { return newDevice(ciphertext, d.key.Load()) }

// NewKey generates a random key.
func NewKey() ([]byte, error) {
	k := make([]byte, KeySize)
	if _, err := rand.Read(k); err != nil {
		return nil, fmt.Errorf("generate key: %w", err)
	}
	return k, nil
}

// Inner returns the store that holds the ciphertext (block.Wrapper).
func (d *Device) Inner() block.Device { return d.inner }

// Info returns the inner store's Info.
func (d *Device) Info() block.Info { return d.inner.Info() }

// ReadAt reads and decrypts.
func (d *Device) ReadAt(ctx context.Context, p []byte, off int64) error {
	d.mu.RLock()
	defer d.mu.RUnlock()
	if err := d.inner.ReadAt(ctx, p, off); err != nil {
		return err
	}
	d.key.Load().decrypt(p, off)
	return nil
}

// maxPiece is the size in bytes of the largest pooled buffer. WriteAt splits longer writes.
const maxPiece = 1 << 20

// WriteAt encrypts and writes.
func (d *Device) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	d.mu.RLock()
	defer d.mu.RUnlock()
	key := d.key.Load()
	if key.err != nil {
		return key.err
	}
	if err := d.inner.Info().Check(off, int64(len(p))); err != nil {
		return err
	}
	if len(p) == 0 {
		return d.inner.WriteAt(ctx, p, off, fl)
	}
	b := block.Get(min(len(p), maxPiece))
	defer b.Free()
	for len(p) > 0 {
		c := b.B[:min(len(p), maxPiece)]
		if len(p) > maxPiece {
			// A layer below can repair a damaged page only if a single write covers that page.
			c = c[:maxPiece-off%block.Align]
		}
		key.encrypt(c, p[:len(c)], off)
		if err := d.inner.WriteAt(ctx, c, off, fl); err != nil {
			return err
		}
		p, off = p[len(c):], off+int64(len(c))
	}
	return nil
}

// AtomicLimits returns the inner store's limits.
func (d *Device) AtomicLimits() (longest, unit int64) {
	if a, ok := d.inner.(block.AtomicWriter); ok {
		return a.AtomicLimits()
	}
	return 0, 0
}

// WriteAtomic encrypts p and writes all of it or none of it.
func (d *Device) WriteAtomic(ctx context.Context, p []byte, off int64) error {
	a, ok := d.inner.(block.AtomicWriter)
	if !ok {
		return errors.New("atomic write: the backing store does not support atomic writes")
	}
	if err := d.inner.Info().Check(off, int64(len(p))); err != nil {
		return err
	}
	d.mu.RLock()
	defer d.mu.RUnlock()
	key := d.key.Load()
	if key.err != nil {
		return key.err
	}
	b := block.Get(len(p))
	defer b.Free()
	key.encrypt(b.B, p, off)
	return a.WriteAtomic(ctx, b.B, off)
}

// Flush flushes the inner store.
func (d *Device) Flush(ctx context.Context) error { return d.inner.Flush(ctx) }

// Unmap deallocates a range of the inner store.
func (d *Device) Unmap(ctx context.Context, off, n int64) error { return d.inner.Unmap(ctx, off, n) }

// WriteZeroes writes zeroes, which are not encrypted.
func (d *Device) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	return d.inner.WriteZeroes(ctx, off, n, fl)
}

// Extents returns the inner store's extents.
func (d *Device) Extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	return d.inner.Extents(ctx, off, n)
}

// Resize grows the inner store to size bytes, if it can.
func (d *Device) Resize(size int64) error {
	r, ok := d.inner.(block.Resizer)
	if !ok {
		return errors.New("resize: the backing store cannot be resized")
	}
	return r.Resize(size)
}

// CanCryptoErase returns true unless the store is read-only or its key is fixed.
func (d *Device) CanCryptoErase() bool { return d.keys != nil && !d.inner.Info().Caps.ReadOnly }

// CryptoErase waits for all calls in flight and replaces the key with a new one. After an error,
// the previous key stays in use, with two exceptions. After ErrOldKeyRemains, the new key is in
// use. After ErrKeyUnknown, writes fail until the device is reopened or another erase stores a key.
// An asynchronous request that has already been started completes with the previous key.
func (d *Device) CryptoErase(context.Context) error {
	if d.keys == nil {
		return errors.New("cryptographic erase: the key of this store cannot be replaced")
	}
	key, err := NewKey()
	if err != nil {
		return fmt.Errorf("cryptographic erase: %w", err)
	}
	c, err := newCipher(key, d.Info().BlockSize, engines()[0])
	if err != nil {
		return fmt.Errorf("cryptographic erase: %w", err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	defer clear(key)
	err = d.keys.Replace(key)
	switch {
	case err == nil, errors.Is(err, ErrOldKeyRemains):
		d.key.Store(&activeKey{xtsCipher: c})
	case errors.Is(err, ErrKeyUnknown):
		d.key.Store(&activeKey{d.key.Load().xtsCipher, fmt.Errorf("write after a failed cryptographic erase: %w", err)})
	}
	if err != nil {
		return fmt.Errorf("cryptographic erase: %w", err)
	}
	return nil
}

// Close closes the inner store.
func (d *Device) Close() error { return d.inner.Close() }
