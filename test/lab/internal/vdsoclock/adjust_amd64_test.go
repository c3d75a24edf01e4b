package vdsoclock

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestAdjust(t *testing.T) {
	first := bestSample()
	time.Sleep(100 * time.Millisecond)
	scale := scaleBetween(first, bestSample())

	// adjust returns the offset of a clock that is ahead by the given time, and its offset in memory after Adjust.
	adjust := func(t *testing.T, ahead time.Duration) (c *Clock, old, stored int64, err error) {
		t.Helper()
		memory, err := os.Create(filepath.Join(t.TempDir(), "memory"))
		if err != nil {
			t.Fatal(err)
		}
		defer memory.Close()
		c = &Clock{memory: memory, page: pageSize, scale: scale}
		s := bestSample()
		old = s.kernel + ahead.Nanoseconds() - c.scaled(s.after)
		c.offset = old
		if err := c.Adjust(); err != nil {
			return c, old, 0, err
		}
		data, err := readAt(memory.Name(), pageSize+offsetAt, 8)
		if err != nil {
			t.Fatal(err)
		}
		return c, old, int64(binary.LittleEndian.Uint64(data)), nil
	}

	t.Run("a late clock catches up", func(t *testing.T) {
		before := takeSample()
		c, _, stored, err := adjust(t, -time.Hour)
		after := takeSample()
		if err != nil {
			t.Fatal(err)
		}
		// Adjust has set the clock between the two samples.
		if c.scaled(after.after)+stored < before.kernel || c.scaled(before.before)+stored > after.kernel {
			t.Errorf("the clock is %v ahead", time.Duration(c.scaled(after.after)+stored-after.kernel))
		}
	})
	t.Run("an early clock does not go back", func(t *testing.T) {
		if _, old, stored, err := adjust(t, maxLead/2); err != nil || stored != old {
			t.Errorf("the offset has moved by %v: %v", time.Duration(stored-old), err)
		}
	})
	t.Run("a clock far ahead is an error", func(t *testing.T) {
		if _, _, _, err := adjust(t, time.Hour); err == nil {
			t.Error("Adjust reports no error")
		}
	})
}
