package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/cli/clustercheck"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/test/bench/load"
)

// checkRows names the figures of "cluster check" that are compared, and the tool that each is compared with.
var checkRows = [...][2]string{
	{"disk MB/s", "fio"}, {"disk commits/s", "fio"}, {"volume MB/s", "libiscsi"}, {"volume commits/s", "libiscsi"},
}

// checkFigures has one value for each of checkRows.
type checkFigures [len(checkRows)]float64

// checkedNodes is the size of the cluster. The figure of the disk is the mean of the nodes, which share one.
const checkedNodes = 3

// compareCheck compares the figures of "clusteradm cluster check" with those of fio and libiscsi, in alternating runs.
func compareCheck(args []string, w io.Writer) (err error) {
	fl := flag.NewFlagSet("bench check", flag.ContinueOnError)
	reps := fl.Int("reps", 5, "number of runs, of about 30 seconds each; the median is reported")
	bin := fl.String("programs", "bin", "directory that contains clusterd and clusteradm")
	if err := fl.Parse(args); err != nil {
		return err
	}
	if fl.NArg() > 0 || *reps < 1 {
		return errors.New("invalid usage: expected no arguments and -reps >= 1; see -help")
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	dir, err := testreaper.MkdirTemp("", "bench")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	c, err := startCluster(dir, *bin, "normal", "", 0, checkedNodes)
	if err != nil {
		return err
	}
	defer c.stop()
	volume, err := c.volume(1, volumeKind{replicas: checkedNodes}, 64<<20)
	if err != nil {
		return err
	}
	client := newLibiscsi(dir)
	var ours, theirs [len(checkRows)][]float64
	for range *reps {
		a, err := figuresOfCheck(ctx, c)
		if err != nil {
			return err
		}
		b, err := figuresOfTools(ctx, c, client, volume)
		if err != nil {
			return err
		}
		fmt.Fprintf(w, "check %.0f, tools %.0f\n", a, b)
		for i := range checkRows {
			ours[i], theirs[i] = append(ours[i], a[i]), append(theirs[i], b[i])
		}
	}
	fmt.Fprintf(w, "\n| figure | check | tool | its figure | ratio | within a quarter |\n|---|---|---|---|---|---|\n")
	for i, row := range checkRows {
		a, b := median(ours[i]), median(theirs[i])
		fmt.Fprintf(w, "| %s | %.0f | %s | %.0f | %.2f | %v |\n", row[0], a, row[1], b, a/b, math.Abs(a/b-1) <= 0.25)
	}
	fmt.Fprintln(w, "\nload average:", loadAverage())
	return nil
}

func figuresOfCheck(ctx context.Context, c *cluster) (f checkFigures, _ error) {
	// The exit status is 1, because the nodes have no data disks.
	cmd := exec.CommandContext(ctx, filepath.Join(c.bin, "clusteradm"), "--socket", c.node(1)+"/run/clusterd.sock", "cluster", "check", "-o", "json")
	out, err := cmd.CombinedOutput()
	var r clustercheck.Report
	if json.Unmarshal(out, &r) != nil || r.Volume == nil || r.Volume.Speed == nil || len(r.Volume.Replicas) != checkedNodes {
		return f, errors.Join(fmt.Errorf("the check has not measured a volume on all nodes: %s", out), err)
	}
	for _, n := range r.Nodes {
		f[0] += float64(n.Disk.Speed.BytesPerSecond) / 1e6 / checkedNodes
		f[1] += n.Disk.Speed.CommitsPerSecond / checkedNodes
	}
	f[2], f[3] = float64(r.Volume.Speed.BytesPerSecond)/1e6, r.Volume.Speed.CommitsPerSecond
	return f, nil
}

// figuresOfTools runs the patterns that an administrator would choose to measure throughput and commits.
func figuresOfTools(ctx context.Context, c *cluster, client *libiscsi, volume load.Target) (f checkFigures, err error) {
	const warm, measure = time.Second, 2 * time.Second
	writes, err := fioOnAllNodes(ctx, c, "--rw=write", "--bs=1m", "--iodepth=4", "--end_fsync=1", "--ramp_time=1")
	if err != nil {
		return f, err
	}
	f[0] = writes * (1 << 20) / 1e6
	if f[1], err = fioOnAllNodes(ctx, c, "--rw=randwrite", "--bs=4k", "--fdatasync=1", "--overwrite=1", "--unlink=1"); err != nil {
		return f, err
	}
	// The check counts only flushed data. Without flushes, this small volume would measure the cache of the disk.
	r, err := client.run(ctx, volume, load.Pattern{Write: true, Flush: true, Size: 1 << 20, Depth: 16}, nil, warm, measure,
		func() {}, func() {})
	if err != nil {
		return f, err
	}
	f[2] = float64(r.Bytes) / 1e6 / r.Took.Seconds()
	r, err = client.run(ctx, volume, load.Pattern{Write: true, Random: true, Flush: true, Size: 4 << 10, Depth: 1}, nil, warm/4, measure,
		func() {}, func() {})
	f[3] = float64(r.IOs) / r.Took.Seconds()
	return f, err
}

// fioOnAllNodes returns the mean writes per second of one job on each node. The jobs run at once, as the check's do.
func fioOnAllNodes(ctx context.Context, c *cluster, options ...string) (float64, error) {
	program, err := testproc.Find("fio")
	if err != nil {
		return 0, err
	}
	args := append([]string{"--direct=1", "--ioengine=libaio", "--size=256m", "--time_based", "--runtime=2", "--group_reporting",
		"--output-format=json"}, options...)
	for i := 1; i <= checkedNodes; i++ {
		args = append(args, fmt.Sprint("--name=n", i), "--filename="+c.node(i)+"/fio")
	}
	out, err := exec.CommandContext(ctx, program, args...).Output()
	var result struct {
		Jobs []struct{ Write struct{ IOPS float64 } }
	}
	if err := errors.Join(err, json.Unmarshal(out, &result)); err != nil || len(result.Jobs) != 1 {
		return 0, errors.Join(fmt.Errorf("fio has no result: %s", out), err)
	}
	return result.Jobs[0].Write.IOPS / checkedNodes, nil
}
