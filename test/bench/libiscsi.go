package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"regexp"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

// Our own load generator uses one or two threads. libiscsi's single-threaded C client, driven by
// qemu-img, confirms that the measured ratios come from the targets and not from the generator.

var qemuTook = regexp.MustCompile(`completed in ([0-9.]+) seconds`)

// libiscsi runs the pattern with qemu-img, for about the duration of one run. Widely spaced offsets
// stand in for random ones.
func (c *cell) libiscsi(ctx context.Context, o *options, s *series) error {
	prog, err := testproc.Find("qemu-img")
	if err != nil {
		return err
	}
	n := int(o.time/time.Millisecond) * 30 // commands; a deeper queue completes them faster
	if s.Pattern.Depth == 1 {
		n /= 6
	}
	step := s.Pattern.Size
	if s.Pattern.Random {
		step *= 7919 // a prime, so that no offset repeats
	} else {
		n = max(1, n*4096/s.Pattern.Size*8)
	}
	first := rand.Int64N(c.t.Size/int64(s.Pattern.Size)) * int64(s.Pattern.Size)
	args := []string{"bench", "-f", "raw", "-t", "none", "-c", strconv.Itoa(n), "-d", strconv.Itoa(s.Pattern.Depth),
		"-s", strconv.Itoa(s.Pattern.Size), "-S", strconv.Itoa(step), "-o", strconv.FormatInt(first, 10)}
	if s.Pattern.Flush {
		args = append(args, "--flush-interval=1")
	}
	if s.Pattern.Write {
		args = append(args, "-w")
	}
	before, err := cpuTimes(c.pids())
	if err != nil {
		return err
	}
	out, err := exec.CommandContext(ctx, prog,
		append(args, fmt.Sprintf("iscsi://%s/%s/%d", c.t.Portal, c.t.IQN, c.t.LUN))...).CombinedOutput()
	m := qemuTook.FindSubmatch(out)
	if err != nil || m == nil {
		return fmt.Errorf("qemu-img on %s printed no result: %w: %s", c.name, err, out)
	}
	secs, err := strconv.ParseFloat(string(m[1]), 64)
	if err != nil {
		return err
	}
	after, err := cpuTimes(c.pids())
	if err != nil {
		return err
	}
	iops := float64(n) / secs
	s.Samples = append(s.Samples, sample{IOPS: iops, MBs: iops * float64(s.Pattern.Size) / 1e6,
		CPU: float64((after - before).Microseconds()) / float64(n)})
	return nil
}
