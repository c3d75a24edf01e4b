package crypt

import (
	"bytes"
	"crypto/aes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"golang.org/x/crypto/xts"
	"pgregory.net/rapid"
)

func must(tb rapid.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

func noise(seed byte, n int) []byte {
	p := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(p)
	return p
}

// TestIEEEVectors checks every engine with all XTS-AES-256 vectors of IEEE 1619-2007, annex B. They
// are numbered 10 to 14, and differ only in the data unit.
func TestIEEEVectors(t *testing.T) {
	t.Parallel()
	key, _ := hex.DecodeString("2718281828459045235360287471352662497757247093699959574966967627" +
		"3141592653589793238462643383279502884197169399375105820974944592")
	plain := make([]byte, sectorSize)
	for i := range plain {
		plain[i] = byte(i)
	}
	ciphertextSHA256 := map[int64]string{
		0xff:         "e97e974fa393af794f7a4684395814cf820de60a01eaec677d87b452e316b364",
		0xffff:       "def4fad29e95dfe1a24b1ad4620f86d7be094cced5b19e0b121aa82d9e6baf98",
		0xffffff:     "8bf44861a081dd660d91ce615b5cdfb4d5df9d72c3025c12e67cc0ae097fa5d5",
		0xffffffff:   "c706140a11affda7402234f5e6331eacbfeb687d8e80d83962691823bb3636f0",
		0xffffffffff: "afba71abc4e95b186d89a63a5437c1bafcfd1a18ca273970c534aba4f8d05282",
	}
	for _, e := range engines() {
		c, err := newCipher(key, sectorSize, e)
		must(t, err)
		for unit, want := range ciphertextSHA256 {
			got := make([]byte, sectorSize)
			if c.encrypt(got, plain, unit*sectorSize); fmt.Sprintf("%x", sha256.Sum256(got)) != want {
				t.Errorf("%s, unit %#x: wrong ciphertext %x", e.name, unit, got)
			}
			if c.decrypt(got, unit*sectorSize); !bytes.Equal(got, plain) {
				t.Errorf("%s, unit %#x: wrong plaintext %x", e.name, unit, got)
			}
		}
	}
}

// TestEnginesMatchXCrypto uses ranges that start and end inside data units, and unaligned buffers.
func TestEnginesMatchXCrypto(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		key := rapid.SliceOfN(rapid.Byte(), KeySize, KeySize).Draw(t, "key")
		unit := rapid.SampledFrom([]int{512, 4096}).Draw(t, "unit")
		first := rapid.Int64Range(0, math.MaxInt64/4096-100).Draw(t, "first unit")
		plain := noise(key[0], unit*rapid.IntRange(1, 2*batchUnits+3).Draw(t, "units"))
		reference, err := xts.NewCipher(aes.NewCipher, key)
		must(t, err)
		want := make([]byte, len(plain))
		for o := 0; o < len(plain); o += unit {
			reference.Encrypt(want[o:o+unit], plain[o:o+unit], uint64(first)+uint64(o/unit))
		}
		from := sectorSize * rapid.IntRange(0, unit/sectorSize-1).Draw(t, "skipped at the start")
		to := max(from, len(plain)-sectorSize*rapid.IntRange(0, 7).Draw(t, "skipped at the end"))
		off, margin := first*int64(unit)+int64(from), rapid.IntRange(1, 33).Draw(t, "margin")
		for _, e := range engines() {
			c, err := newCipher(key, unit, e)
			must(t, err)
			buf := make([]byte, to-from+2*margin)
			got := buf[margin : len(buf)-margin]
			if c.encrypt(got, plain[from:to], off); !bytes.Equal(got, want[from:to]) {
				t.Fatalf("%s: wrong ciphertext", e.name)
			}
			if c.decrypt(got, off); !bytes.Equal(got, plain[from:to]) {
				t.Fatalf("%s: wrong plaintext", e.name)
			}
			if !zero(buf[:margin]) || !zero(buf[len(buf)-margin:]) {
				t.Fatalf("%s wrote outside its buffer", e.name)
			}
		}
	})
}

// BenchmarkXTS encrypts 4 KiB in units of 512 bytes.
func BenchmarkXTS(b *testing.B) {
	key, p := noise(1, KeySize), noise(2, 4096)
	run := func(name string, encrypt func()) {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(int64(len(p)))
			b.ReportAllocs()
			for b.Loop() {
				encrypt()
			}
		})
	}
	for _, e := range engines() {
		c, err := newCipher(key, sectorSize, e)
		must(b, err)
		run(e.name, func() { c.encrypt(p, p, 0) })
	}
	reference, err := xts.NewCipher(aes.NewCipher, key)
	must(b, err)
	run("x-crypto", func() {
		for o := 0; o < len(p); o += sectorSize {
			reference.Encrypt(p[o:o+sectorSize], p[o:o+sectorSize], uint64(o/sectorSize))
		}
	})
}
