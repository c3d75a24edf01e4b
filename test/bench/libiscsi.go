package main

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/test/bench/load"
)

//go:embed libiscsi/client.c
var libiscsiSource string

// libiscsi is a single-threaded load generator in C. It needs less CPU time than our own, and it
// confirms that the measured ratios come from the targets and not from our initiator.
type libiscsi struct {
	program func() (string, error) // program compiles the client on first use, and returns its path.
}

// newLibiscsi returns a client that keeps its executable in dir.
func newLibiscsi(dir string) *libiscsi {
	return &libiscsi{program: sync.OnceValues(func() (string, error) {
		path := filepath.Join(dir, "libiscsi-client")
		cmd := exec.Command("cc", "-O2", "-o", path, "-x", "c", "-", "-liscsi")
		cmd.Stdin = strings.NewReader(libiscsiSource)
		if out, err := cmd.CombinedOutput(); err != nil {
			return "", fmt.Errorf("compile the libiscsi client: %w\n%snext: sudo apt install gcc libiscsi-dev", err, out)
		}
		return path, nil
	})}
}

// walk is a sequence of blocks that several runs share. Its element i is the block i*step, modulo
// the number of blocks.
type walk struct{ next, step int64 }

// run does what load.Client.Run does, with one session. If w is not nil, the run uses the next blocks
// of w, and advances it.
func (l *libiscsi) run(ctx context.Context, t load.Target, p load.Pattern, w *walk, warm, measure time.Duration,
	begin, end func()) (load.Result, error) {
	program, err := l.program()
	if err != nil {
		return load.Result{}, err
	}
	blocks := t.Size / int64(p.Size)
	if w == nil {
		w = &walk{next: rand.Int64N(blocks), step: 1}
	} else {
		p.Random = false
	}
	bit := map[bool]int64{true: 1}
	args := []string{fmt.Sprintf("iscsi://%s/%s/%d", t.Portal, t.IQN, t.LUN)}
	for _, n := range []int64{bit[p.Write], bit[p.Random], bit[p.Flush], int64(p.Size), int64(p.Depth), blocks,
		w.next, w.step, warm.Nanoseconds(), measure.Nanoseconds()} {
		args = append(args, strconv.FormatInt(n, 10))
	}
	cmd := exec.CommandContext(ctx, program, args...)
	var messages strings.Builder
	cmd.Stderr = &messages
	out, err := cmd.StdoutPipe()
	if err != nil {
		return load.Result{}, err
	}
	if err := cmd.Start(); err != nil {
		return load.Result{}, err
	}
	r, err := readRun(out, w, begin, end)
	if err := errors.Join(err, cmd.Wait()); err != nil {
		return load.Result{}, fmt.Errorf("libiscsi client: %w: %s", err, strings.TrimSpace(messages.String()))
	}
	r.Bytes = int64(r.IOs) * int64(p.Size)
	return r, nil
}

// readRun reads the client's output to its end. It calls begin and end when the client reports the
// start and the end of the measured interval.
func readRun(out io.Reader, w *walk, begin, end func()) (r load.Result, err error) {
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		line := lines.Text()
		if line == "begin" {
			begin()
			continue
		}
		n, invalid := strconv.ParseInt(line[strings.IndexByte(line, ' ')+1:], 10, 64)
		err = errors.Join(err, invalid)
		switch {
		case strings.HasPrefix(line, "end "):
			end()
			r.Took = time.Duration(n)
		case strings.HasPrefix(line, "next "):
			w.next = n
		default:
			r.Latencies = append(r.Latencies, time.Duration(n))
		}
	}
	slices.Sort(r.Latencies)
	r.IOs = len(r.Latencies)
	return r, errors.Join(err, lines.Err())
}
