package core

import (
	"encoding/binary"
	"math/bits"
)

// Hash returns the hash of a resource name, from which the members of a lockspace derive the
// resource's directory node. It is Bob Jenkins' lookup3, as used by the Linux kernel's DLM.
func Hash(name []byte) uint32 {
	a := 0xdeadbeef + uint32(len(name))
	b, c := a, a
	for len(name) > 12 {
		a += binary.LittleEndian.Uint32(name)
		b += binary.LittleEndian.Uint32(name[4:])
		c += binary.LittleEndian.Uint32(name[8:])
		name = name[12:]

		a = (a - c) ^ bits.RotateLeft32(c, 4)
		c += b
		b = (b - a) ^ bits.RotateLeft32(a, 6)
		a += c
		c = (c - b) ^ bits.RotateLeft32(b, 8)
		b += a
		a = (a - c) ^ bits.RotateLeft32(c, 16)
		c += b
		b = (b - a) ^ bits.RotateLeft32(a, 19)
		a += c
		c = (c - b) ^ bits.RotateLeft32(b, 4)
		b += a
	}
	if len(name) == 0 {
		return c
	}

	var last [12]byte
	copy(last[:], name)
	a += binary.LittleEndian.Uint32(last[:])
	b += binary.LittleEndian.Uint32(last[4:])
	c += binary.LittleEndian.Uint32(last[8:])

	c = (c ^ b) - bits.RotateLeft32(b, 14)
	a = (a ^ c) - bits.RotateLeft32(c, 11)
	b = (b ^ a) - bits.RotateLeft32(a, 25)
	c = (c ^ b) - bits.RotateLeft32(b, 16)
	a = (a ^ c) - bits.RotateLeft32(c, 4)
	b = (b ^ a) - bits.RotateLeft32(a, 14)
	return (c ^ b) - bits.RotateLeft32(b, 24)
}
