// Package rows is a test client for a database. It records acknowledgments outside the system under
// test and checks two properties: a row whose INSERT was acknowledged is never lost, and no row
// exists that was not sent.
//
// Its workers run mariadb(1), which also works with MySQL.
package rows

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// silence is how long a client waits for a response before it reconnects. The unacknowledged row
// may or may not have been inserted.
const silence = 5 * time.Second

// Rows inserts rows and tracks which of them must exist.
type Rows struct {
	client []string // mariadb command line with the server address

	stop context.CancelFunc
	wg   sync.WaitGroup

	mu     sync.Mutex
	acked  []map[int]bool // by worker: numbers whose INSERT was acknowledged
	issued []int          // by worker: the last number that was sent
	last   time.Time      // time of the last acknowledgment
	gap    time.Duration  // longest time between two acknowledgments
	count  int            // number of acknowledgments
	why    string         // last error of any client
}

// New creates the table. client is the mariadb(1) command line, including the server address and
// the user.
func New(t testing.TB, workers int, client ...string) *Rows {
	t.Helper()
	r := &Rows{client: client, issued: make([]int, workers)}
	for range workers {
		r.acked = append(r.acked, map[int]bool{})
	}
	r.Must(t, "CREATE DATABASE IF NOT EXISTS acked; DROP TABLE IF EXISTS acked.t; "+
		"CREATE TABLE acked.t (w INT, s INT, pad CHAR(200), PRIMARY KEY (w, s)) ENGINE=InnoDB")
	return r
}

func (r *Rows) command(ctx context.Context, args ...string) *exec.Cmd {
	args = append(append([]string{}, r.client...), args...)
	c := exec.CommandContext(ctx, args[0], args[1:]...)
	c.WaitDelay = time.Minute // a busy machine may take seconds to read the last output
	return c
}

// Ask runs a query and returns the result, one line per row.
func (r *Rows) Ask(ctx context.Context, query string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	out, err := r.command(ctx, "--connect-timeout=2", "-N", "-e", query).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", query, err, out)
	}
	return string(out), nil
}

// Must retries a query until it succeeds, and fails the test after two minutes.
func (r *Rows) Must(t testing.TB, query string) (out string) {
	t.Helper()
	testwait.Until(t, "the query succeeds", 2*time.Minute, func() (err error) {
		out, err = r.Ask(t.Context(), query)
		return err
	})
	return out
}

// Load starts inserting rows. Each worker sleeps for pause between two rows, to leave CPU time for
// the server.
func (r *Rows) Load(pause time.Duration) {
	ctx, cancel := context.WithCancel(context.Background())
	r.stop = cancel
	r.Mark()
	for w := range r.issued {
		r.wg.Go(func() {
			for ctx.Err() == nil {
				if err := r.connected(ctx, w, pause); err != nil && ctx.Err() == nil {
					r.mu.Lock()
					r.why = err.Error()
					r.mu.Unlock()
				}
				select {
				case <-time.After(50 * time.Millisecond):
				case <-ctx.Done():
				}
			}
		})
	}
}

// connected writes rows over one connection until it fails.
func (r *Rows) connected(ctx context.Context, w int, pause time.Duration) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c := r.command(ctx, "--connect-timeout=2", "--batch", "--unbuffered", "-N")
	var said strings.Builder
	c.Stderr = &said
	in, err := c.StdinPipe()
	if err != nil {
		return err
	}
	out, err := c.StdoutPipe()
	if err != nil {
		return err
	}
	if err := c.Start(); err != nil {
		return err
	}
	dead := time.AfterFunc(silence, cancel)
	defer dead.Stop()
	answers := bufio.NewScanner(out)
	for ctx.Err() == nil {
		r.mu.Lock()
		r.issued[w]++
		seq := r.issued[w]
		r.mu.Unlock()
		// The client prints the number once the INSERT is acknowledged. After an error it prints no
		// number and exits.
		if _, err := fmt.Fprintf(in, "INSERT INTO acked.t VALUES (%d, %d, 'x'); SELECT %d;\n", w, seq,
			seq); err != nil || !answers.Scan() {
			break
		}
		if answers.Text() != strconv.Itoa(seq) {
			break
		}
		r.answered(w, seq)
		dead.Reset(silence)
		time.Sleep(pause)
	}
	cancel()
	_, _ = io.Copy(io.Discard, out)
	err = c.Wait()
	return fmt.Errorf("%w: %s", err, said.String())
}

func (r *Rows) answered(w, seq int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	r.acked[w][seq] = true
	r.gap = max(r.gap, now.Sub(r.last))
	r.last = now
	r.count++
}

// Mark starts a new measurement of the longest gap.
func (r *Rows) Mark() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last, r.gap = time.Now(), 0
}

// Since returns the total number of acknowledged rows, the longest gap between two acknowledgments
// since Mark, and the last client error.
func (r *Rows) Since() (count int, gap time.Duration, why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.count, max(r.gap, time.Since(r.last)), r.why
}

// Halt stops the load and waits for the workers.
func (r *Rows) Halt() {
	if r.stop != nil {
		r.stop()
		r.wg.Wait()
		r.stop = nil
	}
}

// Verify compares the table with the recorded acknowledgments. It returns the acknowledged rows
// that are missing and the rows that were never sent. The load must not be running.
func (r *Rows) Verify(t testing.TB) (lost, ghosts []string) {
	t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	there := make([]map[int]bool, len(r.issued))
	for w := range there {
		there[w] = map[int]bool{}
	}
	for l := range strings.Lines(r.Must(t, "SELECT w, s FROM acked.t")) {
		var w, s int
		if _, err := fmt.Sscan(l, &w, &s); err != nil || w < 0 || w >= len(there) || s > r.issued[w] {
			ghosts = append(ghosts, strings.TrimSpace(l))
			continue
		}
		there[w][s] = true
	}
	for w, all := range r.acked {
		for s := range all {
			if !there[w][s] {
				lost = append(lost, fmt.Sprintf("%d of worker %d", s, w))
			}
		}
	}
	return lost, ghosts
}
