package replica

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/file"
)

// sealed returns a block that ends with the checksum of its preceding bytes, as ext4 directory
// blocks do. All such blocks have the same crc32c.
func sealed(v byte) []byte {
	b := bytes.Repeat([]byte{v}, 4096)
	binary.LittleEndian.PutUint32(b[4092:], crc32.Checksum(b[:4092], castagnoli))
	return b
}

// A returning replica receives every block that was written in its absence, even one whose old and
// new contents have the same crc32c.
func TestBlocksWithTheirOwnSum(t *testing.T) {
	ctx := context.Background()
	l := newLab(t, 4<<20, "a", "b")
	l.start("a", true)
	l.start("b", true)
	n := l.serving()
	d := n.v.Device()
	if err := errors.Join(d.WriteAt(ctx, sealed(1), 0, 0), d.Flush(ctx)); err != nil {
		t.Fatal(err)
	}
	away := "a"
	if n.name == "a" {
		away = "b"
	}
	l.nodes[away].stop()
	l.died(away)
	l.inSync(1)
	if err := errors.Join(d.WriteAt(ctx, sealed(2), 0, 0), d.Flush(ctx)); err != nil {
		t.Fatal(err)
	}
	l.start(away, false)
	l.inSync(2)
	l.same("a", "b")
}

// A hole is not read, and has the same checksums as written zeroes.
func TestSumsOfAHole(t *testing.T) {
	f, err := file.Create(t.TempDir()+"/img", 8*verifyPiece, file.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := f.WriteAt(t.Context(), block.Alloc(verifyPiece), 0, 0); err != nil {
		t.Fatal(err)
	}
	d := fault.New(f)
	want, _, err := sums(t.Context(), d, 0, verifyPiece)
	if err != nil {
		t.Fatal(err)
	}
	d.Set(fault.Rule{Ops: fault.Read, Len: 8 * verifyPiece, Err: block.ErrMedium})
	if got, _, err := sums(t.Context(), d, 7*verifyPiece, verifyPiece); err != nil || !slices.Equal(got, want) {
		t.Errorf("a hole is read, or differs from zeroes: %v", err)
	}
	if _, _, err := sums(t.Context(), d, 0, verifyPiece); err == nil {
		t.Error("allocated blocks are not read")
	}
}
