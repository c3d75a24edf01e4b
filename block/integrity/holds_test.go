package integrity

import (
	"bytes"
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/mem"
)

// resizableDisk is a disk whose visible size is controlled externally.
type resizableDisk struct {
	*mem.Mem
	size int64
}

func (s *resizableDisk) Info() block.Info {
	i := s.Mem.Info()
	i.Size = s.size
	return i
}

func (s *resizableDisk) Close() error { return nil }

func (s *resizableDisk) Resize(n int64) error {
	s.size = n
	return nil
}

// TestGrowthThatHoldsData enlarges a disk whose added space contains old data. That data must get
// checksums instead of counting as damaged, while damage in the original part is still detected.
func TestGrowthThatHoldsData(t *testing.T) {
	t.Parallel()
	for _, old := range []int64{8 * region, 5*region + 12*unit} {
		for _, online := range []bool{true, false} {
			const size = 20 * region
			m := newMem(t, size)
			was := bytes.Repeat([]byte{9}, 1<<20)
			for off := old; off < size; off += 1 << 20 {
				if err := m.WriteAt(bg, was[:min(1<<20, size-off)], off, 0); err != nil {
					t.Fatal(err)
				}
			}
			data, side := &resizableDisk{m, old}, newMem(t, SideSize(old))
			if err := Format(bg, side, old, id, false); err != nil {
				t.Fatal(err)
			}
			begin := func() *Device {
				d, err := Open(bg, data, grows{side, side}, Options{UUID: id, Tick: -1, Holds: true})
				if err != nil {
					t.Fatal(err)
				}
				return d
			}

			d := begin()
			if err := errors.Join(d.WriteAt(bg, was[:unit], 0, 0), m.WriteAt(bg, []byte("rot"+string(was[3:512])), 0,
				0)); err != nil {
				t.Fatal(err)
			}
			if online {
				if err := d.Resize(size); err != nil {
					t.Fatal(err)
				}
			} else {
				if err := errors.Join(d.Close(), data.Resize(size)); err != nil {
					t.Fatal(err)
				}
				d = begin()
			}

			got := make([]byte, 1<<20)
			for _, off := range []int64{old, size - 1<<20} {
				if err := d.ReadAt(bg, got, off); err != nil || !bytes.Equal(got, was) {
					t.Errorf("%d bytes, online %v: what lay at %d: %v", old, online, off, err)
				}
			}
			if err := d.Close(); err != nil {
				t.Fatal(err)
			}
			d = begin()
			if err := d.ReadAt(bg, got, size-1<<20); err != nil {
				t.Errorf("opened again: %v", err)
			}
			if err := d.ReadAt(bg, got[:unit], 0); !errors.Is(err, block.ErrChecksum) {
				t.Errorf("damage in the old part: %v", err)
			}
			if err := d.Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
}
