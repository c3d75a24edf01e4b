package integrity

import (
	"bytes"
	"errors"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
)

// Writes of single entries and of whole sectors do not undo each other, and a read of cached
// entries detects damage in any of its units.
func TestCachedEntries(t *testing.T) {
	t.Parallel()
	const units = 8
	d := onDisk(t, region)
	defer d.Close()
	var wg sync.WaitGroup
	for u := range int64(units) {
		wg.Go(func() {
			for i := range 100 {
				p := bytes.Repeat([]byte{byte(i % 2 * i)}, unit) // zeroes rewrite the whole sector
				if err := errors.Join(d.WriteAt(bg, p, u*unit, 0), d.ReadAt(bg, p, u*unit)); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	p := block.Alloc(units * unit)
	read := func() error {
		end := blocktest.NewEnd()
		d.StartRead(p, 0, end)
		d.Push()
		return end.Wait()
	}
	must(t, read())
	must(t, d.data.WriteAt(bg, zeroUnit[:], (units-1)*unit, 0))
	if err := read(); !errors.Is(err, block.ErrChecksum) {
		t.Errorf("a read whose last unit is damaged returns %v", err)
	}
}
