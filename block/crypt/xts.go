package crypt

import (
	"bytes"
	"crypto/aes"
	"crypto/subtle"
	"encoding/binary"
	"fmt"
	"sync"
)

// This file implements XTS-AES-256 (IEEE 1619, 5.3 and 5.4) for whole sectors. The package does not
// use golang.org/x/crypto/xts, because that encrypts one AES block per call, which is slower than
// the rest of the data path.

const (
	// sectorSize is the smallest unit in bytes that a disk writes completely or not at all.
	sectorSize = 512
	// batchUnits is the number of data units whose tweaks are encrypted together.
	batchUnits = sectorSize / aes.BlockSize
	// stride is the number of bytes that the widest kernel processes in one step.
	stride = 256
)

// tweak is an element of GF(2^128), as its low and high halves.
type tweak struct{ lo, hi uint64 }

// shifted returns t multiplied by x^n, for n up to 56.
func (t tweak) shifted(n uint) tweak {
	carry := t.hi >> (64 - n) // x^128 = x^7 + x^2 + x + 1
	return tweak{t.lo<<n ^ carry ^ carry<<1 ^ carry<<2 ^ carry<<7, t.hi<<n | t.lo>>(64-n)}
}

func loadTweak(b []byte) tweak {
	return tweak{binary.LittleEndian.Uint64(b), binary.LittleEndian.Uint64(b[8:])}
}

func (t tweak) store(b []byte) {
	binary.LittleEndian.PutUint64(b, t.lo)
	binary.LittleEndian.PutUint64(b[8:], t.hi)
}

// kernel encrypts or decrypts src into dst, which may be the same slice. The length is a positive
// multiple of stride, up to sectorSize. The first AES block has the tweak t, and each further block
// has x times the previous tweak. With the zero tweak, a kernel therefore computes plain AES.
type kernel func(dst, src []byte, t tweak)

// engine is an implementation of the kernels.
type engine struct {
	name    string
	kernels func(key *[32]byte) (encrypt, decrypt kernel)
}

// engines returns the engines that this processor supports, the fastest first.
var engines = sync.OnceValue(func() []engine {
	return append(hardwareEngines(), engine{"portable", portableKernels})
})

func portableKernels(key *[32]byte) (encrypt, decrypt kernel) {
	c, _ := aes.NewCipher(key[:]) // only a wrong key length is an error
	return portableKernel(c.Encrypt), portableKernel(c.Decrypt)
}

func portableKernel(cipher func(dst, src []byte)) kernel {
	return func(dst, src []byte, t tweak) {
		var mask [sectorSize]byte
		for o := 0; o < len(src); o += aes.BlockSize {
			t.store(mask[o:])
			t = t.shifted(1)
		}
		subtle.XORBytes(dst, src, mask[:])
		for o := 0; o < len(src); o += aes.BlockSize {
			cipher(dst[o:], dst[o:])
		}
		subtle.XORBytes(dst, dst[:len(src)], mask[:])
	}
}

// xtsCipher encrypts the sectors of one store. It is safe for concurrent use.
type xtsCipher struct {
	encryptData, decryptData, encryptTweaks kernel

	unitSectors uint64 // the number of sectors in an XTS data unit, which is a logical block
}

func newCipher(key []byte, blockSize int, e engine) (*xtsCipher, error) {
	if len(key) != KeySize {
		return nil, fmt.Errorf("invalid key length %d: must be %d bytes", len(key), KeySize)
	}
	if blockSize <= 0 || blockSize%sectorSize != 0 {
		return nil, fmt.Errorf("invalid block size %d: must be a multiple of %d bytes", blockSize, sectorSize)
	}
	c := &xtsCipher{unitSectors: uint64(blockSize / sectorSize)}
	c.encryptData, c.decryptData = e.kernels((*[32]byte)(key))
	c.encryptTweaks, _ = e.kernels((*[32]byte)(key[32:]))
	return c, nil
}

// encrypt encrypts the sectors src, which belong at the byte offset off, into dst.
func (c *xtsCipher) encrypt(dst, src []byte, off int64) {
	c.eachSector(off, len(src), func(o int, t tweak) {
		c.encryptData(dst[o:o+sectorSize], src[o:o+sectorSize], t)
	})
}

// decrypt decrypts the sectors p from the byte offset off in place. Sectors of zeroes are holes, and
// stay unchanged.
func (c *xtsCipher) decrypt(p []byte, off int64) {
	c.eachSector(off, len(p), func(o int, t tweak) {
		if s := p[o : o+sectorSize]; s[0] != 0 || !zero(s) {
			c.decryptData(s, s, t)
		}
	})
}

// tweakBuffers avoids an allocation per request, because the arguments of a kernel escape.
var tweakBuffers = sync.Pool{New: func() any { return new([sectorSize]byte) }}

// eachSector calls do with the relative offset and the first tweak of each sector in [off, off+n).
func (c *xtsCipher) eachSector(off int64, n int, do func(o int, t tweak)) {
	buf := tweakBuffers.Get().(*[sectorSize]byte)
	defer tweakBuffers.Put(buf)
	sector := uint64(off / sectorSize)
	unit, unitBytes := sector/c.unitSectors, int(c.unitSectors)*sectorSize
	// The offset is negative while the loop passes the part of the first unit before the range.
	for o := -int(sector%c.unitSectors) * sectorSize; o < n; {
		units := min((n-o+unitBytes-1)/unitBytes, batchUnits)
		for i := range units {
			tweak{lo: unit}.store(buf[i*aes.BlockSize:])
			unit++
		}
		tweaks := buf[:(units*aes.BlockSize+stride-1)/stride*stride]
		c.encryptTweaks(tweaks, tweaks, tweak{})
		for i := range units {
			t := loadTweak(tweaks[i*aes.BlockSize:])
			for end := min(o+unitBytes, n); o < end; o += sectorSize {
				if o >= 0 {
					do(o, t)
				}
				t = t.shifted(sectorSize / aes.BlockSize)
			}
		}
	}
}

var zeroSector [sectorSize]byte

// zero reports whether b, which is at most one sector, contains only zeroes.
func zero(b []byte) bool { return bytes.Equal(b, zeroSector[:len(b)]) }
