package integrity

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
)

// pacedReads takes a second for each read.
type pacedReads struct{ block.Device }

func (s pacedReads) ReadAt(ctx context.Context, p []byte, off int64) error {
	time.Sleep(time.Second)
	return s.Device.ReadAt(ctx, p, off)
}

// The bit of an idle region is cleared even while other regions are still in doubt.
func TestBitsAreClearedDuringTheScanOfDoubts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t, 64*region)
		crashed := p.open(t)
		defer crashed.Close()
		data := block.Alloc(region)
		for i := 0; i < region; i += unit {
			data[i] = 1
		}
		for r := int64(15); r >= 0; r-- {
			must(t, crashed.WriteAt(bg, data, r*region, 0))
		}
		d := open(t, pacedReads{kept{p.data}}, kept{p.side}, 0)
		defer d.Close()
		must(t, d.WriteAt(bg, data[:unit], 60*region, 0))
		must(t, d.Flush(bg))
		time.Sleep(time.Minute)
		var bits intents
		must(t, p.side.ReadAt(bg, bits[:], intentsAt))
		if bits.get(60) || bits.get(0) {
			t.Errorf("bits after a minute: flushed idle region %v, verified region %v", bits.get(60), bits.get(0))
		}
	})
}
