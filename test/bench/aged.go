package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/test/bench/load"
)

// agedSize is the size of the volumes that are written in order and at random.
const agedSize = 512 << 20

var (
	longReads  = load.Pattern{Size: 1 << 20, Depth: 4}
	longWrites = load.Pattern{Write: true, Size: 1 << 20, Depth: 4}
)

// agedBench measures what a volume's history costs, and the speed of the work that reads or copies whole volumes.
type agedBench struct {
	dir, programs string
	reps          int
	size          int64 // of the volume for exports, verifications and rebuilds
	rows          *regexp.Regexp
	client        *libiscsi
	w             io.Writer
}

// seconds measures one run of some work.
type seconds func() (float64, error)

// aged runs the benchmark of aged volumes and of whole-volume work.
func aged(args []string, w io.Writer) (err error) {
	fl := flag.NewFlagSet("bench aged", flag.ContinueOnError)
	b := &agedBench{w: w}
	fl.IntVar(&b.reps, "reps", 5, "number of rounds per row; the median of their ratios is reported")
	fl.StringVar(&b.dir, "dir", "", "directory for the nodes, with five times -size of free space (default: $TMPDIR)")
	fl.StringVar(&b.programs, "programs", "bin", "directory that contains clusterd and clusteradm")
	mib := fl.Int64("size", 3072, "MiB in the volume that is exported, verified and rebuilt")
	rows := fl.String("rows", "", "run only the rows that match this regular expression: aged, export, verify, rebuild")
	if err := fl.Parse(args); err != nil {
		return err
	}
	if b.rows, err = regexp.Compile(*rows); err != nil || fl.NArg() > 0 || b.reps < 1 || *mib < 1 {
		return errors.Join(err, errors.New("invalid usage: expected no arguments, -reps >= 1 and -size >= 1; see -help"))
	}
	if b.dir, err = testreaper.MkdirTemp(b.dir, "bench"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(b.dir)) }()
	b.size, b.client = *mib<<20, newLibiscsi(b.dir)
	fmt.Fprintf(w, "Medians and quartiles of %d rounds; load average %s.\n\n| work | ratio | goal | seconds |\n|---|---|---|---|\n",
		b.reps, loadAverage())
	if b.rows.MatchString("aged") {
		err = b.onXFS(b.agedRows)
	}
	if b.rows.MatchString("export") || b.rows.MatchString("verify") || b.rows.MatchString("rebuild") {
		err = errors.Join(err, b.withCluster(b.dir, b.wholeVolumeRows))
	}
	return err
}

// onXFS runs rows in a cluster on a new XFS, which is on a loop device with direct I/O.
func (b *agedBench) onXFS(rows func(*cluster) error) (err error) {
	dir := filepath.Join(b.dir, "xfs")
	const script = `PATH=$PATH:/usr/sbin; mkdir "$0" && truncate -s 20G "$0.img" && mkfs.xfs -q "$0.img" &&
		loop=$(losetup --find --show --direct-io=on "$0.img") && rm "$0.img" && mount "$loop" "$0"; losetup -d "$loop"; mountpoint -q "$0"`
	if out, err := exec.Command("sh", "-c", script, dir).CombinedOutput(); err != nil {
		return fmt.Errorf("mount an XFS, which needs root and xfsprogs: %w: %s", err, out)
	}
	defer func() { err = errors.Join(err, syscall.Unmount(dir, syscall.MNT_DETACH)) }()
	return b.withCluster(dir, rows)
}

func (b *agedBench) withCluster(dir string, rows func(*cluster) error) error {
	c, err := startCluster(dir, b.programs, "wan", "", 0, 2)
	if err != nil {
		return err
	}
	defer c.stop()
	return rows(c)
}

func (b *agedBench) agedRows(c *cluster) error {
	fresh, err := b.filledVolume(c, 1, 1, agedSize)
	if err != nil {
		return err
	}
	old, err := c.volume(2, volumeKind{replicas: 1}, agedSize)
	// Three random writes for each block leave about 5% of the blocks unwritten.
	for writes := 0; err == nil && writes < 3*agedSize/4096; {
		var r load.Result
		r, err = b.run(old, load.Pattern{Write: true, Random: true, Size: 4096, Depth: 32}, nil)
		writes += r.IOs
	}
	if err != nil {
		return err
	}
	return errors.Join(
		b.row("1 MiB reads of an aged volume on XFS, of a new one", "≥ 0.8", b.pass(fresh, longReads), b.pass(old, longReads)),
		b.row("time to rebuild that volume, of a new one", "≤ 1.5", rebuild(c, "v2"), rebuild(c, "v1")))
}

func (b *agedBench) wholeVolumeRows(c *cluster) error {
	two, err := b.filledVolume(c, 1, 2, b.size)
	if err == nil && b.rows.MatchString("export") {
		image := filepath.Join(b.dir, "image.raw")
		url := fmt.Sprintf("iscsi://%s/%s/%d", two.Portal, two.IQN, two.LUN)
		convert := func(cache string) seconds {
			return writing(image, func() error { return exec.Command("qemu-img", "convert", "-t", cache, "-f", "raw", url, image).Run() })
		}
		export := writing(image, func() error { return c.admAll("volume export v1 " + image) })
		err = errors.Join(b.row("time of `volume export`, of `qemu-img convert` over iSCSI", "≤ 1.2", export, convert("unsafe")),
			b.row("the same, if `qemu-img` also syncs its file", "", export, convert("writeback")))
	}
	if err == nil && b.rows.MatchString("verify") {
		reads := b.pass(two, longReads)
		twice := func() (float64, error) { took, err := reads(); return 2 * took, err }
		err = b.row("rate of `volume verify` with two replicas on one disk, of half the rate of 1 MiB reads", "≥ 0.7", twice,
			timed(func() error { return c.admAll("volume verify v1 --wait") }))
	}
	if err == nil && b.rows.MatchString("rebuild") {
		if _, err = b.filledVolume(c, 2, 1, b.size); err == nil {
			err = b.row("rate of a rebuild, of sequential writes to two replicas", "≥ 0.9", b.pass(two, longWrites), rebuild(c, "v2"))
		}
	}
	return err
}

// row prints the ratio of two times, which are measured alternately.
func (b *agedBench) row(name, goal string, above, below seconds) error {
	var ratios, tops, bottoms []float64
	for range b.reps {
		syscall.Sync()
		top, err := above()
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		syscall.Sync()
		bottom, err := below()
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		ratios, tops, bottoms = append(ratios, top/bottom), append(tops, top), append(bottoms, bottom)
	}
	fmt.Fprintf(b.w, "| %s | %v | %s | %.2f / %.2f |\n", name, quartilesOf(ratios), goal, median(tops), median(bottoms))
	return nil
}

func (b *agedBench) run(t load.Target, p load.Pattern, w *walk) (load.Result, error) {
	return b.client.run(context.Background(), t, p, w, 0, time.Second, func() {}, func() {})
}

// filledVolume creates a volume, and writes all of it in order.
func (b *agedBench) filledVolume(c *cluster, lun, replicas int, size int64) (load.Target, error) {
	t, err := c.volume(lun, volumeKind{replicas: replicas}, size)
	for w, written := (&walk{step: 1}), int64(0); err == nil && written < size; {
		var r load.Result
		r, err = b.run(t, longWrites, w)
		written += r.Bytes
	}
	return t, err
}

// pass measures the time that a pattern would need for the whole volume.
func (b *agedBench) pass(t load.Target, p load.Pattern) seconds {
	return func() (float64, error) {
		r, err := b.run(t, p, nil)
		return r.Took.Seconds() * float64(t.Size) / float64(r.Bytes), err
	}
}

func timed(work func() error) seconds {
	return func() (float64, error) {
		began := time.Now()
		err := work()
		return time.Since(began).Seconds(), err
	}
}

// writing measures work that creates a file, and then removes the file.
func writing(path string, work func() error) seconds {
	return func() (float64, error) {
		took, err := timed(work)()
		return took, errors.Join(err, os.Remove(path))
	}
}

// rebuild measures the creation of a second replica, and then removes that replica.
func rebuild(c *cluster, volume string) seconds {
	return func() (float64, error) {
		took, err := timed(func() error { return c.admAll("volume replica add " + volume + " n2 --wait") })()
		if err == nil {
			err = c.admAll("volume handover "+volume+" --to n1", "volume replica remove "+volume+" n2 --yes")
		}
		time.Sleep(2 * time.Second) // the node erases the replica
		return took, err
	}
}

// admAll runs commands on the first node, and gives each of them ample time.
func (c *cluster) admAll(commands ...string) error {
	for _, command := range commands {
		if _, err := c.adm(1, append(strings.Fields(command), "--timeout", "10m")...); err != nil {
			return err
		}
	}
	return nil
}
