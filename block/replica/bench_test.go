package replica

import (
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
)

const benchSize = 256 << 20

// benchStore returns a fully allocated file with direct I/O on the disk of TMPDIR.
func benchStore(tb testing.TB, path string) block.Device {
	f, err := file.Create(path, benchSize, file.Options{BlockSize: 512})
	if err != nil {
		tb.Fatal(err)
	}
	p := block.Alloc(1 << 20)
	for k := range p {
		p[k] = byte(k)
	}
	for off := int64(0); off < benchSize; off += int64(len(p)) {
		if err := f.WriteAt(context.Background(), p, off, 0); err != nil {
			tb.Fatal(err)
		}
	}
	if err := f.Flush(context.Background()); err != nil {
		tb.Fatal(err)
	}
	return f
}

func cpu() time.Duration {
	var r syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &r)
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

// load issues b.N random 4 KiB writes at the given queue depth.
func load(b *testing.B, d block.Device, depth int) {
	var next atomic.Int64
	var wg sync.WaitGroup
	b.ResetTimer()
	began := cpu()
	for w := range depth {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(uint64(w), 1))
			p := block.Alloc(4096)
			for next.Add(1) <= int64(b.N) {
				if err := d.WriteAt(context.Background(), p, r.Int64N(benchSize/4096)*4096, 0); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	b.StopTimer()
	b.ReportMetric(float64(cpu()-began)/1e3/float64(b.N), "cpu-us/op")
}

// BenchmarkWrite runs the same writes on a bare store, on a volume with one replica, and on a
// volume with two replicas in separate files. To use separate disks, set BLOCKHOUSE_BENCH_DIRS to a
// directory for each replica ("/a:/b").
func BenchmarkWrite(b *testing.B) {
	dirs := filepath.SplitList(os.Getenv("BLOCKHOUSE_BENCH_DIRS"))
	for len(dirs) < 2 {
		dirs = append(dirs, b.TempDir())
	}
	for _, depth := range []struct {
		name string
		n    int
	}{{"qd1", 1}, {"qd16", 16}} {
		b.Run(depth.name, func(b *testing.B) {
			b.Run("store", func(b *testing.B) {
				path := filepath.Join(dirs[0], "plain.img")
				d := benchStore(b, path)
				defer os.Remove(path)
				defer d.Close()
				load(b, d, depth.n)
			})
			for _, nodes := range [][]string{{"a"}, {"a", "b"}} {
				b.Run([]string{"", "solo", "two"}[len(nodes)], func(b *testing.B) {
					l := newLab(b, benchSize, nodes...)
					l.mk = func(n string) block.Device {
						path := filepath.Join(dirs[n[0]-'a'], n+".img")
						b.Cleanup(func() { os.Remove(path) })
						return benchStore(b, path)
					}
					for i := range nodes {
						l.start(nodes[len(nodes)-1-i], true)
					}
					load(b, l.serving().v.Device(), depth.n)
				})
			}
		})
	}
}
