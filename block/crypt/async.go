package crypt

import (
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Starts reports whether the inner store supports asynchronous writes (block.Starter).
func (d *Device) Starts() bool { return d.starter != nil && d.starter.Starts() }

// StartsReads reports whether the inner store supports asynchronous reads (block.ReadStarter).
func (d *Device) StartsReads() bool { return d.starter != nil && d.starter.StartsReads() }

// Waits implements block.ReadStarter.
func (d *Device) Waits() bool { return d.starter != nil && d.starter.Waits() }

// Push submits all started requests to the inner store.
func (d *Device) Push() {
	if d.starter != nil {
		d.starter.Push()
	}
}

// StartRead starts a read, and decrypts the data when the read completes.
func (d *Device) StartRead(p []byte, off int64, end block.Ender) {
	d.starter.StartRead(p, off, &asyncRead{Ender: end, key: d.key.Load(), p: p, off: off})
}

type asyncRead struct {
	block.Ender
	key *activeKey
	p   []byte
	off int64
}

// Ended implements block.Ender.
func (r *asyncRead) Ended(err error, now block.Boot) {
	if err == nil {
		r.key.decrypt(r.p, r.off)
	}
	r.Ender.Ended(err, now)
}

// StartWrite encrypts p and starts to write it. It leaves p unchanged, because the caller may be
// sending the same buffer to other replicas.
func (d *Device) StartWrite(p []byte, off int64, fl block.Flags, end block.Ender) {
	key := d.key.Load()
	err := key.err
	if err == nil && (off < 0 || off%sectorSize != 0 || len(p)%sectorSize != 0) {
		err = d.Info().Check(off, int64(len(p))) // the inner store checks all other ranges
	}
	if err != nil {
		end.Ended(err, env.Real{}.Now())
		end.Told()
		return
	}
	w := &asyncWrite{Ender: end, ciphertext: block.Get(len(p))}
	key.encrypt(w.ciphertext.B, p, off)
	d.starter.StartWrite(w.ciphertext.B, off, fl, w)
}

type asyncWrite struct {
	block.Ender
	ciphertext *block.Buf
}

// Ended implements block.Ender.
func (w *asyncWrite) Ended(err error, now block.Boot) {
	w.ciphertext.Free()
	w.Ender.Ended(err, now)
}
