//go:build !purego

package crypt

import (
	"encoding/binary"
	"math/bits"

	"golang.org/x/sys/cpu"
)

// rounds is the number of rounds of AES-256.
const rounds = 14

// roundKeys holds the round keys in the order of their use.
type roundKeys [rounds + 1][4]uint32

// assemblyKernel is a kernel for n bytes, with the tweak as two halves.
type assemblyKernel func(keys *roundKeys, dst, src *byte, n int, lo, hi uint64)

func hardwareEngines() (out []engine) {
	if !cpu.X86.HasAES {
		return nil
	}
	// Package cpu reports these two features only on processors that also have AVX-512.
	const vaesAndVPCLMULQDQ = 1<<9 | 1<<10
	if cpu.X86.HasAVX2 && extendedFeatures()&vaesAndVPCLMULQDQ == vaesAndVPCLMULQDQ {
		out = append(out, assemblyEngine("vaes", encryptVAES, decryptVAES))
	}
	return append(out, assemblyEngine("aes-ni", encryptAESNI, decryptAESNI))
}

func assemblyEngine(name string, encrypt, decrypt assemblyKernel) engine {
	return engine{name, func(key *[32]byte) (kernel, kernel) {
		keys := expandKey(key)
		return encrypt.with(keys), decrypt.with(keys.inverse())
	}}
}

func (k assemblyKernel) with(keys *roundKeys) kernel {
	return func(dst, src []byte, t tweak) {
		if len(dst) < len(src) || len(src)%stride != 0 {
			panic("crypt: invalid buffer length") // the assembly would write beyond dst
		}
		k(keys, &dst[0], &src[0], len(src), t.lo, t.hi)
	}
}

// expandKey returns the round keys for encryption (FIPS 197, 5.2). Words are little-endian.
func expandKey(key *[32]byte) *roundKeys {
	keys := new(roundKeys)
	word := func(i int) *uint32 { return &keys[i/4][i%4] }
	for i := range 8 {
		*word(i) = binary.LittleEndian.Uint32(key[4*i:])
	}
	for i := 8; i < 4*len(keys); i++ {
		w := *word(i - 1)
		switch i % 8 {
		case 0:
			w = subWord(bits.RotateLeft32(w, -8)) ^ 1<<(i/8-1)
		case 4:
			w = subWord(w)
		}
		*word(i) = *word(i - 8) ^ w
	}
	return keys
}

// inverse returns the round keys of the equivalent inverse cipher (FIPS 197, 5.3.5).
func (k *roundKeys) inverse() *roundKeys {
	out := new(roundKeys)
	for i := range out {
		out[i] = k[rounds-i]
		if i > 0 && i < rounds {
			invMixColumns(&out[i])
		}
	}
	return out
}

// extendedFeatures returns register ECX of CPUID leaf 7.
func extendedFeatures() uint32

// subWord applies the S-box to each byte of w, in constant time.
func subWord(w uint32) uint32

//go:noescape
func invMixColumns(key *[4]uint32)

//go:noescape
func encryptAESNI(keys *roundKeys, dst, src *byte, n int, lo, hi uint64)

//go:noescape
func decryptAESNI(keys *roundKeys, dst, src *byte, n int, lo, hi uint64)

//go:noescape
func encryptVAES(keys *roundKeys, dst, src *byte, n int, lo, hi uint64)

//go:noescape
func decryptVAES(keys *roundKeys, dst, src *byte, n int, lo, hi uint64)
