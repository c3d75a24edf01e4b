// Package mutate damages filesystems one field at a time, so that tests can see what the checkers
// report.
package mutate

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// Mutation replaces the value of one field of one structure.
type Mutation struct {
	What  string
	Addr  uint64 // block
	Off   int    // byte in the block
	Value []byte
}

// Draw picks n mutations for a filesystem. They cover every kind of block and every field, with
// both plausible and extreme values. The same seed produces the same mutations.
func Draw(t testing.TB, f *fs.FS, n int, seed uint64) []Mutation {
	t.Helper()
	byType := Blocks(t, f)
	rng := rand.New(rand.NewPCG(seed, 5))
	types := []ondisk.MetaType{ondisk.TypeDI, ondisk.TypeRG, ondisk.TypeLF, ondisk.TypeIN, ondisk.TypeRB,
		ondisk.TypeEA, ondisk.TypeDI, ondisk.TypeDI}
	var out []Mutation
	for i := 0; len(out) < n; i++ {
		typ := types[i%len(types)]
		if len(byType[typ]) == 0 {
			continue
		}
		a := byType[typ][rng.IntN(len(byType[typ]))]
		b, err := f.Block(a)
		if err != nil {
			t.Fatal(err)
		}
		fields := ondisk.Fields(typ)
		if i/len(types)%3 == 2 { // after the header: pointers, entries, bitmaps
			size := map[ondisk.MetaType]int{ondisk.TypeDI: ondisk.DinodeSize, ondisk.TypeRG: ondisk.RgrpSize,
				ondisk.TypeLF: ondisk.LeafSize}[typ]
			if size == 0 {
				size = ondisk.MetaHeaderSize
			}
			off := size + rng.IntN(64)
			v := byte(rng.Uint32())
			if b[off] == v {
				continue
			}
			out = append(out, Mutation{fmt.Sprintf("%s %d byte %d: %#x to %#x", typ, a, off, b[off], v), a, off, []byte{v}})
			continue
		}
		fd := fields[rng.IntN(len(fields))]
		old := fd.Uint(b)
		v := []uint64{0, 1, old + 1, old - 1, old ^ 1<<rng.IntN(8*fd.Size), rng.Uint64(), ^uint64(0)}[rng.IntN(7)]
		if fd.Size < 8 {
			v &= 1<<(8*fd.Size) - 1
		}
		if v == old {
			continue
		}
		val := make([]byte, fd.Size)
		for k := range val {
			val[k] = byte(v >> (8 * (fd.Size - 1 - k)))
		}
		out = append(out, Mutation{fmt.Sprintf("%s %d %s: %d to %d", typ, a, fd.Name, old, v), a, fd.Off, val})
	}
	return out
}

// Blocks returns the addresses of a filesystem's metadata blocks, grouped by type and sorted. It
// excludes the content of journals.
func Blocks(t testing.TB, f *fs.FS) map[ondisk.MetaType][]uint64 {
	t.Helper()
	byType := map[ondisk.MetaType][]uint64{}
	rgs, err := f.RGs()
	if err != nil {
		t.Fatal(err)
	}
	journals := map[uint64]bool{}
	n, err := f.Journals()
	if err != nil {
		t.Fatal(err)
	}
	for i := range n {
		ip, err := f.Journal(i)
		if err != nil {
			t.Fatal(err)
		}
		if err := ip.EachBlock(func(a uint64, _ int, data bool) error {
			if data {
				journals[a] = true
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	for _, r := range rgs {
		for a := r.Addr; a < r.Data0+uint64(r.Data); a++ {
			if a >= r.Data0 {
				if s, err := f.State(a); err != nil || s == ondisk.Free {
					continue
				}
			}
			b, err := f.Block(a)
			if err != nil {
				t.Fatal(err)
			}
			if typ := ondisk.TypeOf(b); typ != ondisk.TypeNone && !journals[a] {
				byType[typ] = append(byType[typ], a)
			}
		}
	}
	return byType
}
