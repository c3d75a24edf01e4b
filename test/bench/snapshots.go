package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/test/bench/load"
)

// snapshotBench measures the cost of snapshots and encryption in a running cluster.
type snapshotBench struct {
	options
	c     *cluster
	w     io.Writer
	luns  int
	holds int
}

// The patterns of the snapshot benchmark.
var (
	smallReads  = load.Pattern{Random: true, Size: 4 << 10, Depth: 32}
	smallWrites = load.Pattern{Write: true, Scatter: true, Size: 4 << 10, Depth: 32}
)

func snapshots(args []string, w io.Writer) error {
	fl := flag.NewFlagSet("bench snapshots", flag.ContinueOnError)
	b := &snapshotBench{w: w}
	fl.DurationVar(&b.time, "time", 500*time.Millisecond, "measured duration of each run")
	fl.DurationVar(&b.warm, "warm", 100*time.Millisecond, "warm-up time before each run, which is not measured")
	fl.IntVar(&b.reps, "reps", 15, "number of pairs of runs per row; the median ratio is reported")
	fl.IntVar(&b.holds, "holds", 100, "number of snapshots whose hold is measured")
	fl.StringVar(&b.dir, "dir", "", "directory for the nodes (default: a new directory in $TMPDIR)")
	size := fl.Int64("size", 1024, "size of each filled volume in MiB")
	rows := fl.String("rows", ".", "run only the parts that match: first, later, encrypted, hold, remove")
	bin := fl.String("programs", "bin", "directory that contains clusterd and clusteradm")
	err := fl.Parse(args)
	if err != nil {
		return err
	}
	if b.rows, err = regexp.Compile(*rows); err != nil {
		return fmt.Errorf("-rows: %w", err)
	}
	if b.dir, err = testreaper.MkdirTemp(b.dir, "bench"); err != nil {
		return err
	}
	defer os.RemoveAll(b.dir)
	b.size = *size << 20
	if b.c, err = startCluster(b.dir, *bin, "normal", "", 0, 3); err != nil {
		return err
	}
	defer b.c.stop()
	for _, part := range []struct {
		name   string
		kind   volumeKind
		second *volumeKind
		run    func(ctx context.Context, v, second *benchVolume) error
	}{
		{"first", volumeKind{replicas: 1}, nil, b.firstWrites},
		{"later", volumeKind{replicas: 1}, &volumeKind{replicas: 1}, b.laterIO},
		{"encrypted", volumeKind{replicas: 1}, &volumeKind{replicas: 1, encrypted: true}, b.encryptedIO},
		{"hold", volumeKind{replicas: 3}, nil, b.hold},
		{"remove", volumeKind{replicas: 1, sparse: 1 << 40}, nil, b.removeOldest},
	} {
		if b.rows.MatchString(part.name) {
			if err := b.onVolumes(context.Background(), part.kind, part.second, part.run); err != nil {
				return fmt.Errorf("%s: %w", part.name, err)
			}
		}
	}
	return nil
}

// benchVolume is a volume with a session.
type benchVolume struct {
	*load.Client
	name string
}

// onVolumes creates one or two volumes for the duration of run.
func (b *snapshotBench) onVolumes(ctx context.Context, kind volumeKind, second *volumeKind,
	run func(ctx context.Context, v, second *benchVolume) error) error {
	var targets []load.Target
	for _, k := range []*volumeKind{&kind, second} {
		if k == nil {
			continue
		}
		b.luns++
		t, err := b.c.volume(b.luns, *k, max(k.sparse, b.size))
		if err != nil {
			return err
		}
		targets = append(targets, t)
	}
	var volumes [2]*benchVolume
	for i, t := range targets { // only now, because a new LUN raises a unit attention
		client, err := load.Open(ctx, t)
		if err != nil {
			return err
		}
		defer client.Close()
		volumes[i] = &benchVolume{client, fmt.Sprint("v", int(t.LUN))}
		if _, err = b.c.adm(1, "snapshot", "quota", volumes[i].name, "none"); err == nil && kind.sparse == 0 {
			err = client.Fill(ctx)
		}
		if err != nil {
			return err
		}
	}
	return run(ctx, volumes[0], volumes[1])
}

func (b *snapshotBench) create(v *benchVolume, name string) error {
	_, err := b.c.adm(1, "snapshot", "create", v.name, name)
	return err
}

// remove removes a snapshot, and waits until the first node has deleted one of its maps.
func (b *snapshotBench) remove(v *benchVolume, name string) error {
	maps := func() int {
		names, _ := filepath.Glob(filepath.Join(b.c.node(1), "data/volumes/*.snap/*.map"))
		return len(names)
	}
	before := maps()
	_, err := b.c.adm(1, "snapshot", "remove", v.name, name, "--yes")
	for end := time.Now().Add(time.Minute); err == nil && maps() >= before; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			return errors.New("the snapshot's files were not deleted")
		}
	}
	return err
}

func (b *snapshotBench) iops(ctx context.Context, v *benchVolume, p load.Pattern) (float64, error) {
	syscall.Sync()
	r, err := v.Run(ctx, p, b.warm, b.time, func() {}, func() {})
	return float64(r.IOs) / r.Took.Seconds(), err
}

// compare runs both measurements in turns, and prints the ratios of their results.
func (b *snapshotBench) compare(row string, plain, other func() (float64, error)) error {
	var ratios, base []float64
	for i := range b.reps {
		var iops [2]float64
		for _, k := range []int{i % 2, 1 - i%2} {
			var err error
			if iops[k], err = [](func() (float64, error)){plain, other}[k](); err != nil {
				return err
			}
		}
		ratios, base = append(ratios, iops[1]/iops[0]), append(base, iops[0])
	}
	q := quartilesOf(ratios)
	fmt.Fprintf(b.w, "%-28s %.2f of a plain volume (quartiles %.2f to %.2f), which has %.0f IOPS\n", row, q.median,
		q.low, q.high, median(base))
	return nil
}

func (b *snapshotBench) compareVolumes(ctx context.Context, row string, p load.Pattern, plain, other *benchVolume) error {
	return b.compare(row, func() (float64, error) { return b.iops(ctx, plain, p) },
		func() (float64, error) { return b.iops(ctx, other, p) })
}

// firstWrites measures the worst case, in which every write preserves a block with data.
func (b *snapshotBench) firstWrites(ctx context.Context, v, _ *benchVolume) error {
	plain := func() (float64, error) { return b.iops(ctx, v, smallWrites) }
	return b.compare("first writes 4k qd32", plain, func() (float64, error) {
		if err := b.create(v, "s"); err != nil {
			return 0, err
		}
		iops, err := plain()
		if iops*(b.warm+b.time).Seconds() > float64(b.size)/float64(smallWrites.Size) {
			err = errors.New("blocks were written twice; raise -size")
		}
		return iops, errors.Join(err, b.remove(v, "s"))
	})
}

// laterIO measures a volume all of whose blocks were rewritten after a snapshot.
func (b *snapshotBench) laterIO(ctx context.Context, plain, v *benchVolume) error {
	if err := errors.Join(b.create(v, "s"), v.Fill(ctx), plain.Fill(ctx)); err != nil {
		return err
	}
	return errors.Join(b.compareVolumes(ctx, "reads 4k qd32", smallReads, plain, v),
		b.compareVolumes(ctx, "rewrites 4k qd32", smallWrites, plain, v))
}

func (b *snapshotBench) encryptedIO(ctx context.Context, plain, v *benchVolume) error {
	for _, row := range patterns {
		if row.p.Depth == 32 || row.p.Size == 1<<20 {
			if err := b.compareVolumes(ctx, "encrypted "+row.name, row.p, plain, v); err != nil {
				return err
			}
		}
	}
	return nil
}

// hold takes snapshots while a host writes. It prints the holds that the primary has measured, and
// the slowest write that the host has seen during each snapshot.
func (b *snapshotBench) hold(ctx context.Context, v, _ *benchVolume) error {
	var holds, slowest []time.Duration
	for i := range b.holds {
		var failure error
		r, err := v.Run(ctx, smallWrites, 20*time.Millisecond, 0, func() {}, func() { failure = b.create(v, fmt.Sprint("s", i)) })
		if err := errors.Join(err, failure); err != nil {
			return err
		}
		slowest = append(slowest, r.Quantile(1))
	}
	out, err := b.c.adm(1, "snapshot", "list", v.name, "-o", "json")
	var list api.List[api.Snapshot]
	if err := errors.Join(err, json.Unmarshal([]byte(out), &list)); err != nil {
		return err
	}
	for _, s := range list.Items {
		holds = append(holds, s.Hold)
	}
	for i, times := range [][]time.Duration{holds, slowest} {
		slices.Sort(times)
		fmt.Fprintf(b.w, "%-28s median %.1f ms, p99 %.1f ms, longest %.1f ms\n", []string{"hold, three replicas", "slowest write"}[i],
			us(median(times))/1000, us(times[(len(times)-1)*99/100])/1000, us(slices.Max(times))/1000)
	}
	return nil
}

// removeOldest removes a snapshot whose changes are scattered over a large volume.
func (b *snapshotBench) removeOldest(ctx context.Context, v, _ *benchVolume) error {
	var changed int64
	for _, name := range []string{"oldest", "newest"} {
		r, err := v.Run(ctx, load.Pattern{Write: true, Scatter: true, Size: 1 << 20, Depth: 4}, 0, time.Second, func() {}, func() {})
		if err := errors.Join(err, b.create(v, name)); err != nil {
			return err
		}
		changed = r.Bytes
	}
	syscall.Sync()
	began := time.Now()
	if err := b.remove(v, "oldest"); err != nil {
		return err
	}
	fmt.Fprintf(b.w, "%-28s %v for 1 TiB with %d MiB changed\n", "remove the oldest", time.Since(began).Round(time.Millisecond), changed>>20)
	return nil
}
