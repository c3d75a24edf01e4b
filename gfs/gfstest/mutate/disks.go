package mutate

import (
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// Device is the device that Disk damages.
type Device interface {
	io.ReaderAt
	io.WriterAt
	Size() int64
}

// Disk injects one fault of the kind that disks, controllers and cables cause. It zeroes a range of
// 512 bytes to 1 MiB, tears a write, swaps two blocks, duplicates a block over another, or flips a
// bit. It targets the metadata blocks that Blocks found, choosing each type equally often, and
// returns a description of the fault.
func Disk(rng *rand.Rand, dev Device, blockSize int, blocks map[ondisk.MetaType][]uint64) (string, error) {
	types := slices.Sorted(maps.Keys(blocks))
	draw := func() (ondisk.MetaType, uint64) {
		t := types[rng.IntN(len(types))]
		return t, blocks[t][rng.IntN(len(blocks[t]))]
	}
	read := func(a uint64) ([]byte, error) {
		b := make([]byte, blockSize)
		_, err := dev.ReadAt(b, int64(a)*int64(blockSize))
		return b, err
	}
	write := func(a uint64, b []byte) error {
		_, err := dev.WriteAt(b, int64(a)*int64(blockSize))
		return err
	}

	t, a := draw()
	b, err := read(a)
	if err != nil {
		return "", err
	}
	what := fmt.Sprintf("%s %d", t, a)
	u, other := draw()
	c, err := read(other)
	if err != nil {
		return "", err
	}
	with := fmt.Sprintf("%s %d", u, other)
	switch kind := rng.IntN(10); kind {
	case 0, 1, 2, 3, 4:
		n := int64(512) << []int{0, 0, 3, 7, 11}[kind]
		at := int64(a)*int64(blockSize) + int64(rng.IntN(blockSize))
		at -= at % n
		_, err := dev.WriteAt(make([]byte, min(n, dev.Size()-at)), at)
		return fmt.Sprintf("%d bytes zeroed at %s", n, what), err
	case 5: // the end of the block comes from another block
		at := 512 * rng.IntN(blockSize/512)
		if at == 0 {
			at = blockSize / 2
		}
		copy(b[at:], c[at:])
		return fmt.Sprintf("%s torn at byte %d, with the rest taken from %s", what, at, with), write(a, b)
	case 6:
		if err := write(a, c); err != nil {
			return "", err
		}
		return fmt.Sprintf("%s and %s swapped", what, with), write(other, b)
	case 7:
		return fmt.Sprintf("%s also written over %s", what, with), write(other, b)
	default:
		at := rng.IntN(blockSize)
		if kind == 8 { // within the header fields
			at = rng.IntN(256)
		}
		bit := byte(1) << rng.IntN(8)
		b[at] ^= bit
		return fmt.Sprintf("bit %#x of byte %d of %s", bit, at, what), write(a, b)
	}
}
