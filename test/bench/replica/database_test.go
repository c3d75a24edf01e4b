//go:build bench

package replica

import (
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/lab"
)

var runTime = flag.Duration("time", 10*time.Second, "TestDatabase: duration of each run, in whole seconds")

const (
	databaseClients = 16
	// databaseMiB is the size of the database's filesystem. The backing disks have room for metadata too.
	databaseMiB = 160
	backingMiB  = 256

	primaryIP   = "10.99.0.11"
	secondaryIP = "10.99.0.12"
	databaseIP  = "10.99.0.13"
)

// serverOptions makes every commit durable, and keeps all tables in memory.
const serverOptions = "--no-defaults --user=root --skip-grant-tables --skip-name-resolve --innodb-flush-log-at-trx-commit=1 " +
	"--innodb-flush-method=O_DIRECT --innodb-log-file-size=48M --innodb-buffer-pool-size=128M " +
	"--loose-innodb-buffer-pool-size-max=128M" // a guest cannot map the default of 8 TiB

// stack is one of the two storage systems, with the database on it.
type stack struct {
	name    string
	iqn     string
	portal  string
	backing string // backing is the name of the stack's disk in both storage guests.
	port    int    // port is that of the database.
	disk    string // disk is the name of the LUN in the database's guest.
	runs    []databaseRun
}

// databaseRun is the result of one run of sysbench. The arrays are indexed like databaseRig.guests.
type databaseRun struct {
	rate    float64    // transactions per second
	p95     float64    // milliseconds
	flushes [3]float64 // per transaction
	busy    [3]float64 // percent of the guest's CPU
}

// databaseRig runs both storage systems in the same two guests, each on its own disk. A third guest
// logs in to both with open-iscsi, and runs one MariaDB on each. sysbench runs on the host, because
// its system calls in a guest would take CPU time from the database.
//
// A guest's disk does not pass a flush on to the host's disk, so flushes are cheap for both systems.
type databaseRig struct {
	t      *testing.T
	lab    *lab.Lab
	guests [3]*lab.Guest // the database, the primary and the secondary
}

// TestDatabase compares MariaDB's write transactions on a volume with two replicas and on DRBD with
// protocol C behind tgtd. `make bench-database` runs it.
func TestDatabase(t *testing.T) {
	testproc.Need(t, "/lib/drbd/drbdsetup-84", "drbdmeta", "tgtd", "iscsid", "mkfs.ext4", "mariadbd", "mariadb-install-db", "sysbench")
	if *reps < 1 || *runTime < time.Second || *runTime > 50*time.Second || *runTime%time.Second != 0 {
		t.Fatal("-reps must be at least 1, and -time must be a whole number of seconds from 1 to 50")
	}
	ours := &stack{name: "Blockhouse, two replicas", iqn: "iqn.2026-01.org.blockhouse:db", portal: primaryIP + ":3260",
		backing: "ubda", port: 3306}
	peer := &stack{name: "DRBD 8.4 behind tgtd", iqn: "iqn.2026-01.org.blockhouse:drbd", portal: primaryIP + ":3261",
		backing: "ubdb", port: 3307}
	stacks := []*stack{ours, peer}
	began := time.Now()
	r := bootDatabaseRig(t)
	r.startCluster(ours)
	r.startDRBD(peer)
	r.startDatabases(stacks)
	for _, s := range stacks {
		r.sysbench(s, min(*runTime, 5*time.Second)) // load the tables into the buffer pool
	}
	fmt.Printf("The setup took %v.\n", time.Since(began).Round(time.Second))
	before := r.checkReplicas()
	for i := range *reps {
		for k := range stacks {
			r.measure(stacks[(k+i)%len(stacks)]) // rotate, so that no system is always first
		}
		if now := r.checkReplicas(); now != before {
			t.Fatalf("a replica was lost during a run:\nbefore: %s\nnow: %s", before, now)
		}
	}
	printDatabaseTable(ours, peer)
}

// measure adds a run to s. It fails if the database's flushes do not reach both backing disks.
func (r *databaseRig) measure(s *stack) {
	disks := [3]string{s.disk, s.backing, s.backing}
	var before [3]guestCounters
	for i, g := range r.guests {
		before[i] = r.counters(g, disks[i])
	}
	transactions, run := r.sysbench(s, *runTime)
	for i, g := range r.guests {
		now := r.counters(g, disks[i])
		run.flushes[i] = (now.flushes - before[i].flushes) / transactions
		run.busy[i] = 100 * (1 - (now.idle-before[i].idle)/(now.uptime-before[i].uptime))
		// A commit waits for a flush that at most all clients share. A backing disk may merge flushes.
		if least := max(1.0/databaseClients, run.flushes[0]) / 2; run.flushes[i] < least {
			r.t.Fatalf("%s: %s of the guest %s got %.3f flushes per transaction, want at least %.3f", s.name, disks[i],
				g.Name(), run.flushes[i], least)
		}
	}
	s.runs = append(s.runs, run)
	fmt.Printf("%-26s %.0f transactions per second\n", s.name, run.rate)
}

// guestCounters holds the seconds that a guest has been up and idle, and the flushes of one disk.
type guestCounters struct{ uptime, idle, flushes float64 }

func (r *databaseRig) counters(g *lab.Guest, disk string) (c guestCounters) {
	// Field 16 of a disk's statistics counts its completed flushes. Idle time includes waits for I/O.
	out := g.MustRun(fmt.Sprintf(`read -ra disk </sys/block/%s/stat; read -ra up </proc/uptime; read -ra cpu </proc/stat
echo ${up[0]} $((cpu[4] + cpu[5]))e-2 ${disk[15]}`, disk))
	if _, err := fmt.Sscan(out, &c.uptime, &c.idle, &c.flushes); err != nil {
		r.t.Fatalf("read the counters of %s: %v: %s", g.Name(), err, out)
	}
	return c
}

// sysbenchLoad returns the command of sysbench, without the server's address and the action.
func sysbenchLoad() []string {
	return []string{"sysbench", "oltp_write_only", "--db-driver=mysql", "--mysql-user=root", "--mysql-db=test", "--tables=4",
		"--table-size=10000", "--rand-type=uniform"} // the default distribution makes the clients wait for row locks
}

var sysbenchResult = regexp.MustCompile(`(?s)transactions: +(\d+) +\(([\d.]+) per sec.*95th percentile: +([\d.]+)`)

func (r *databaseRig) sysbench(s *stack, d time.Duration) (transactions float64, run databaseRun) {
	out, err := r.lab.Net.Hub().Run(append(sysbenchLoad(), "--mysql-host="+databaseIP, "--mysql-port="+strconv.Itoa(s.port),
		"--threads="+strconv.Itoa(databaseClients), fmt.Sprintf("--time=%.0f", d.Seconds()), "run")...)
	m := sysbenchResult.FindStringSubmatch(out)
	if err != nil || m == nil {
		r.t.Fatalf("sysbench on %s printed no result: %v\n%s", s.name, err, out)
	}
	if _, err := fmt.Sscan(strings.Join(m[1:], " "), &transactions, &run.rate, &run.p95); err != nil || transactions == 0 {
		r.t.Fatalf("sysbench on %s completed no transaction: %v\n%s", s.name, err, out)
	}
	return transactions, run
}

func printDatabaseTable(ours, peer *stack) {
	fmt.Printf("\nsysbench oltp_write_only with %d clients on MariaDB, medians of %d alternating runs of %v\n\n",
		databaseClients, *reps, *runTime)
	fmt.Println("| storage | transactions per second | p95 ms | flushes per transaction: initiator, primary, secondary | " +
		"busy CPU %: database, primary, secondary |\n|---|---|---|---|---|")
	for _, s := range []*stack{ours, peer} {
		var flushes, busy []string
		for i := range 3 {
			flushes = append(flushes, fmt.Sprintf("%.2f", median(s.runs, func(r databaseRun) float64 { return r.flushes[i] })))
			busy = append(busy, fmt.Sprintf("%.0f", median(s.runs, func(r databaseRun) float64 { return r.busy[i] })))
		}
		fmt.Printf("| %s | %.0f | %.0f | %s | %s |\n", s.name, median(s.runs, func(r databaseRun) float64 { return r.rate }),
			median(s.runs, func(r databaseRun) float64 { return r.p95 }), strings.Join(flushes, ", "), strings.Join(busy, ", "))
	}
	var ratios []float64
	for i := range ours.runs {
		ratios = append(ratios, ours.runs[i].rate/peer.runs[i].rate)
	}
	slices.Sort(ratios)
	fmt.Printf("\nBlockhouse reaches %.2f of DRBD's rate (median of the rounds, from %.2f to %.2f). The goal is at least 1.\n",
		ratios[len(ratios)/2], ratios[0], ratios[len(ratios)-1])
}
