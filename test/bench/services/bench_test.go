//go:build bench

package services

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

var (
	reps    = flag.Int("reps", 3, "number of runs per result; the median is reported")
	many    = flag.Int("many", 50, "number of single-address services on the node that fails")
	outFile = flag.String("out", "", "also write the table to this Markdown file")
)

func TestMain(m *testing.M) {
	flag.Parse()
	cluster.Tags = "mutations" // needed to simulate reboots; no rule is disabled
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

const patience = 3 * time.Minute

// stack is a cluster of three machines with one database on them.
type stack interface {
	address() string
	// owner returns the machine that has the address.
	owner(address string) int
	cut(machine int)  // cuts its power
	back(machine int) // restarts it and waits for the cluster to recover
}

// lab is the environment of both stacks: a network, and directories that every machine sees, as on
// a shared disk.
type lab struct {
	t   *testing.T
	net *testnet.Net
	seg *testnet.Bridge
	dir string
}

func newLab(t *testing.T) *lab {
	testproc.Need(t, "pacemakerd", "corosync", "crm_mon", "mariadbd", "mariadb", "ping", "unshare", "fence_dummy")
	dir, err := os.MkdirTemp("", "bench") // not t.TempDir, because the server's user needs access
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	l := &lab{t: t, net: testnet.New(t), dir: dir}
	l.seg = l.net.Bridge("10.79.0.254/24")
	l.write("init.sql", `CREATE DATABASE IF NOT EXISTS b;
CREATE TABLE IF NOT EXISTS b.t (a INT AUTO_INCREMENT PRIMARY KEY);
CREATE USER IF NOT EXISTS app@'%' IDENTIFIED BY 'secret';
GRANT ALL ON b.* TO app@'%';
`)
	if out, err := exec.Command("sh", "-ec", "chmod 755 $0; cd $0; mkdir ours theirs; "+
		"mariadb-install-db --user=mysql --datadir=$0/ours/mysql --skip-test-db --innodb-log-file-size=16M "+
		"--tmpdir=$0/ours/mysql --debug-no-sync; cp -a ours/mysql theirs", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return l
}

func (l *lab) write(name, text string) string {
	l.t.Helper()
	name = filepath.Join(l.dir, name)
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		l.t.Fatal(err)
	}
	if err := os.WriteFile(name, []byte(text), 0o755); err != nil {
		l.t.Fatal(err)
	}
	return name
}

// has reports whether a machine has an address.
func has(nd *testnet.Node, address string) bool {
	out, err := nd.Run("ip", "-o", "-4", "addr", "show", "to", address)
	return err == nil && strings.TrimSpace(out) != ""
}

// killAll kills every process of a machine except the holder of its network namespace.
func killAll(nd *testnet.Node) {
	of := func(pid string) string { at, _ := os.Readlink("/proc/" + pid + "/ns/net"); return at }
	keeper := strconv.Itoa(nd.PID())
	own := of(keeper)
	for again := true; again; {
		again = false
		all, _ := filepath.Glob("/proc/[0-9]*")
		for _, p := range all {
			pid := filepath.Base(p)
			if n, err := strconv.Atoi(pid); err == nil && pid != keeper && of(pid) == own && own != "" &&
				syscall.Kill(n, syscall.SIGKILL) == nil {
				again = true
			}
		}
		time.Sleep(time.Millisecond)
	}
}

// watch records the times at which an address responds to periodic probes.
type watch struct {
	mu   sync.Mutex
	seen []time.Time
}

func (l *lab) watch(ctx context.Context, address string, every string) *watch {
	w := &watch{}
	args := l.net.Hub().Command("ping", "-n", "-i", every, address)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		l.t.Fatal(err)
	}
	go func() {
		for s := bufio.NewScanner(out); s.Scan(); {
			if strings.Contains(s.Text(), "bytes from") {
				w.mu.Lock()
				w.seen = append(w.seen, time.Now())
				w.mu.Unlock()
			}
		}
		_ = cmd.Wait()
	}()
	return w
}

// after returns the time of the first response more than 100 ms after the machine was lost.
func (w *watch) after(gone time.Time) (time.Time, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	i := slices.IndexFunc(w.seen, func(t time.Time) bool { return t.Sub(gone) > 100*time.Millisecond })
	if i < 0 {
		return time.Time{}, false
	}
	return w.seen[i], true
}

// commit writes a row.
func (l *lab) commit(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	args := l.net.Hub().Command("mariadb", "--no-defaults", "--connect-timeout=2", "-h", address, "-u", "app",
		"-psecret", "-e", "INSERT INTO b.t VALUES ()")
	return exec.CommandContext(ctx, args[0], args[1:]...).Run() == nil
}

// away holds the downtime of the address and of database commits.
type away struct{ address, commit time.Duration }

// lose cuts the power of the machine that runs the database, and waits until the database is
// available again. If again is set, it also brings the machine back.
func (l *lab) lose(s stack, again bool) (a away) {
	l.t.Helper()
	testwait.Until(l.t, "rows are written", patience, func() bool { return l.commit(l.t.Context(), s.address()) })
	victim := s.owner(s.address())
	ctx, cancel := context.WithCancel(l.t.Context())
	defer cancel()
	w := l.watch(ctx, s.address(), "0.05")
	time.Sleep(300 * time.Millisecond)

	gone := time.Now()
	s.cut(victim)
	written := make(chan time.Time, 1)
	go func() { // start five clients a second, without waiting for earlier ones
		for ctx.Err() == nil {
			go func() {
				if l.commit(ctx, s.address()) {
					select {
					case written <- time.Now():
					default:
					}
				}
			}()
			time.Sleep(200 * time.Millisecond)
		}
	}()
	select {
	case t := <-written:
		a.commit = t.Sub(gone)
	case <-time.After(patience):
		l.t.Fatalf("no row is written within %v", patience)
	}
	t, ok := w.after(gone)
	if !ok {
		l.t.Fatal("a row was written, and the address does not answer")
	}
	a.address = t.Sub(gone)
	if again {
		s.back(victim)
	}
	return a
}

func median(ds []time.Duration) time.Duration {
	s := slices.Sorted(slices.Values(ds))
	return s[len(s)/2]
}

// table collects result rows with their goals.
type table struct{ strings.Builder }

func (b *table) line(what string, ours time.Duration, beside string, theirs time.Duration, goal float64) {
	if b.Len() == 0 {
		b.WriteString("| time from the loss of a node until | ours | compared with | ratio | goal |\n|---|---|---|---|---|\n")
	}
	fmt.Fprintf(b, "| %s | %.1f s | %s %.1f s | %.2f | ≤ %.2f |\n", what, ours.Seconds(), beside, theirs.Seconds(),
		ours.Seconds()/theirs.Seconds(), goal)
}

func (b *table) print(t *testing.T) {
	fmt.Fprintf(b,
		"\nMedians of %d runs, with three-node clusters, default settings and an instantaneous fence device.\n", *reps)
	fmt.Print("\n" + b.String())
	if *outFile == "" {
		return
	}
	f, err := os.OpenFile(*outFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err == nil {
		_, err = f.WriteString(b.String())
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		t.Error(err)
	}
}

// TestBenchPacemaker makes the two stacks alternately lose the machine that runs the database.
func TestBenchPacemaker(t *testing.T) {
	l := newLab(t)
	theirs := newPacemaker(l)
	ours := newOurs(l)
	var addr, rows [2][]time.Duration
	for i := range *reps {
		for k, s := range []stack{ours, theirs} {
			a := l.lose(s, i+1 < *reps)
			addr[k], rows[k] = append(addr[k], a.address), append(rows[k], a.commit)
			t.Logf("run %d, %s: the address answers after %.1f s, a row is written after %.1f s", i+1,
				[]string{"ours", "Pacemaker"}[k], a.address.Seconds(), a.commit.Seconds())
		}
	}
	b := &table{}
	b.line("its address responds", median(addr[0]), "Pacemaker", median(addr[1]), .45)
	b.line("MariaDB commits", median(rows[0]), "Pacemaker", median(rows[1]), .5)
	b.print(t)
}

// TestBenchMany alternately fails a machine with one service and a machine with many.
func TestBenchMany(t *testing.T) {
	l := newLab(t)
	ours := newOurs(l)
	testwait.Until(l.t, "the database runs", patience, func() bool { return l.commit(t.Context(), ours.address()) })
	var one, all []time.Duration
	for range *reps {
		one, all = append(one, ours.crowd(1)), append(all, ours.crowd(*many))
	}
	b := &table{}
	b.line(fmt.Sprintf("the last of %d single-address services responds", *many), median(all), "one service", median(one), 1.5)
	b.print(t)
}
