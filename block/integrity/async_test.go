package integrity

import (
	"bytes"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestStarted runs the conformance suite with every second read and write asynchronous.
func TestStarted(t *testing.T) {
	t.Parallel()
	blocktest.Run(t, blocktest.Store{New: func(tb rapid.TB) block.Device {
		p := newPair(tb, 6<<20+512)
		return blocktest.Started(open(tb, fault.Starts(p.data), p.side, time.Millisecond))
	}})
}

// onDisk returns a device with checksums on a file that uses direct I/O.
func onDisk(tb testing.TB, size int64) *Device {
	tb.Helper()
	testproc.Tier(tb, testproc.System) // not every filesystem supports asynchronous direct I/O
	dir := tb.TempDir()
	f, err := file.Create(filepath.Join(dir, "data"), size, file.Options{BlockSize: 4096})
	if err != nil {
		tb.Fatal(err)
	}
	if !f.StartsReads() {
		_ = f.Close()
		tb.Fatal("the kernel does no asynchronous direct I/O here")
	}
	s, err := file.Create(filepath.Join(dir, "sums"), SideSize(size), file.Options{Cache: file.Buffered})
	if err == nil {
		err = Format(bg, s, size, id, false)
	}
	if err != nil {
		tb.Fatal(err)
	}
	return open(tb, f, s, 0)
}

// TestManyAtOnce writes every unit in one Push, reads all of them back, and finds the corrupt one.
// Some requests in one Push need the same lock. The later one must wait without deadlocking.
func TestManyAtOnce(t *testing.T) {
	t.Parallel()
	const n = 2048
	d := onDisk(t, n*unit)
	bufs, ends := make([]*block.Buf, n), make([]*blocktest.End, n)
	mark := func(i int) []byte { return bytes.Repeat([]byte{byte(i), byte(i >> 8), 1, 2}, unit/4) }
	wait := func(bad int) {
		t.Helper()
		for i, e := range ends {
			if err := e.Wait(); (i == bad) != errors.Is(err, block.ErrChecksum) || i != bad && err != nil {
				t.Errorf("unit %d: %v", i, err)
			}
		}
	}
	for i := range n {
		bufs[i], ends[i] = block.Get(unit), blocktest.NewEnd()
		copy(bufs[i].B, mark(i))
		d.StartWrite(bufs[i].B, int64(i)*unit, 0, ends[i])
	}
	d.Push()
	wait(-1)

	const rotten = 77
	if err := d.data.WriteAt(bg, bufs[0].B, rotten*unit, 0); err != nil {
		t.Fatal(err)
	}
	again := blocktest.NewEnd()
	same := block.Get(unit)
	copy(same.B, mark(5))
	d.StartWrite(same.B, 5*unit, block.FUA, again) // locks a unit that is also read
	for i := range n {
		clear(bufs[i].B)
		ends[i] = blocktest.NewEnd()
		d.StartRead(bufs[i].B, int64(i)*unit, ends[i])
	}
	d.Push()
	wait(rotten)
	if err := errors.Join(again.Wait(), d.Close()); err != nil {
		t.Error(err)
	}
	for i := range n {
		if i != rotten && !bytes.Equal(bufs[i].B, mark(i)) {
			t.Fatalf("unit %d has other data", i)
		}
	}

	late := blocktest.NewEnd()
	d.StartRead(bufs[0].B, 0, late)
	d.Push()
	if err := late.Wait(); !errors.Is(err, block.ErrClosed) {
		t.Errorf("pushed behind the close: %v", err)
	}
}

// BenchmarkStarted runs 32 concurrent random 4 KiB commands, with a thread each and asynchronously.
func BenchmarkStarted(b *testing.B) {
	const size, depth = 256 << 20, 32
	for _, op := range []string{"read", "write"} {
		for _, how := range []string{"threads", "started"} {
			b.Run(op+"/"+how, func(b *testing.B) {
				d := onDisk(b, size)
				defer d.Close()
				fill := block.Alloc(piece)
				for off := int64(0); off < size; off += piece {
					if err := d.WriteAt(bg, fill, off, 0); err != nil {
						b.Fatal(err)
					}
				}
				bufs, ends := make([]*block.Buf, depth), make([]*blocktest.End, depth)
				for i := range bufs {
					bufs[i] = block.Get(unit)
				}
				at := int64(1)
				b.SetBytes(depth * unit)
				for b.Loop() {
					for i := range depth {
						at = (at*1103515245 + 12345) % (size / unit)
						p, off, e := bufs[i].B, at*unit, blocktest.NewEnd()
						ends[i] = e
						switch {
						case how == "started" && op == "read":
							d.StartRead(p, off, e)
						case how == "started":
							d.StartWrite(p, off, 0, e)
						case op == "read":
							go func() { e.Ended(d.ReadAt(bg, p, off), 0); e.Told() }()
						default:
							go func() { e.Ended(d.WriteAt(bg, p, off, 0), 0); e.Told() }()
						}
					}
					d.Push()
					for _, e := range ends {
						if err := e.Wait(); err != nil {
							b.Fatal(err)
						}
					}
				}
			})
		}
	}
}
