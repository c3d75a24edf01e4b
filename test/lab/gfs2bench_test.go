//go:build bench

package lab

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

var (
	gfs2Boots = flag.Int("boots", 5, "the number of times that each cluster stack is booted and measured")
	gfs2Time  = flag.Duration("time", time.Second, "the duration of one measurement of POSIX locks")
)

// gfs2Samples is the number of times that each row is measured after one boot.
const gfs2Samples = 3

// gfs2Rows names the measurements, in the order in which gfs2Bench.sample returns them.
var gfs2Rows = []string{
	"first mount, ms",
	"mount on the second host, ms",
	"uncontended locks per second, first host",
	"uncontended locks per second, second host",
	"contended locks per second, both hosts together",
	"contended locks per second, the slower host",
}

// gfs2Stack is a cluster stack under GFS2, with its results.
type gfs2Stack struct {
	name    string
	start   func()      // starts the daemons on the freshly booted hosts
	results [][]float64 // by boot and row
}

// gfs2Bench is a filesystem that two guests mount under one cluster stack after another.
type gfs2Bench struct{ *sharedFS }

// TestGFS2Bench is `make bench NAME=gfs2`. It compares POSIX locks and mounts under Blockhouse with those under corosync
// and dlm_controld. The same two guests boot each stack in turn, and mount the same filesystem with the same command.
func TestGFS2Bench(t *testing.T) {
	testproc.Need(t, "corosync", "dlm_controld")
	cluster.Tags = "" // the binaries that users run
	b := gfs2Bench{newSharedFS(t, "10.99.0.1/24")}
	b.l.Build("./test/lab/cmd/lablockrate")
	b.c = cluster.New(t, 1, cluster.Within(b.l.Net.Hub(), b.br.IP()), slow("10s")).Up()
	b.launch(2, Config{Nice: -5, Lifetime: time.Hour}, api.LUNCreate{Replicas: 1})
	b.silence()
	b.unmount()
	b.corosync(b.hosts)

	stacks := []*gfs2Stack{
		{name: "Blockhouse", start: b.startBlockhouse},
		{name: "dlm_controld", start: func() { b.startCorosync(0) }},
		{name: "dlm_controld with plock_ownership=1", start: func() { b.startCorosync(1) }},
	}
	for range *gfs2Boots {
		for _, s := range slices.Backward(stacks) {
			for _, h := range b.hosts {
				h.Guest = h.Reboot()
			}
			s.start()
			s.results = append(s.results, b.measure())
			b.step("%s: %.0f", s.name, s.results[len(s.results)-1])
		}
	}
	for row, name := range gfs2Rows {
		ours := stacks[0].column(row)
		line := fmt.Sprintf("%s: Blockhouse %.0f", name, middle(ours))
		for _, s := range stacks[1:] {
			theirs := s.column(row)
			var ratios []float64
			for boot := range ours {
				ratios = append(ratios, ours[boot]/theirs[boot])
			}
			line += fmt.Sprintf("; %s %.0f, ratio %.2f (%.2f to %.2f)", s.name, middle(theirs), middle(ratios),
				slices.Min(ratios), slices.Max(ratios))
		}
		t.Log("PROOF " + line)
	}
}

// column returns the result of a row for each boot.
func (s *gfs2Stack) column(row int) (values []float64) {
	for _, r := range s.results {
		values = append(values, r[row])
	}
	return values
}

// middle returns the median, or the upper of the two middle values.
func middle(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

func (b gfs2Bench) startBlockhouse() {
	for _, h := range b.hosts {
		b.join(h)
	}
	for _, h := range b.hosts { // the cluster may still report the state of the previous boot
		h.MustRun("until dlm_tool ls; do sleep 0.2; done")
	}
}

// startCorosync starts corosync and dlm_controld without a rate limit and without debug output. The initiators have
// other names than under Blockhouse, which fences the hosts while their clusterd is absent.
func (b gfs2Bench) startCorosync(ownership int) {
	for _, h := range b.hosts {
		h.StartInitiator(initiatorOf("corosync-" + h.cfg.Name))
	}
	b.startDLMControld(fmt.Sprintf("--foreground --plock_rate_limit 0 --plock_ownership %d", ownership), b.hosts...)
}

// measure returns the median of each row under the running stack.
func (b gfs2Bench) measure() (medians []float64) {
	for _, h := range b.hosts {
		h.disk = b.attach(h)
	}
	var samples gfs2Stack
	for range gfs2Samples {
		samples.results = append(samples.results, b.sample())
	}
	for row := range gfs2Rows {
		medians = append(medians, middle(samples.column(row)))
	}
	return medians
}

// sample mounts the filesystem, measures each of gfs2Rows once, and unmounts the filesystem.
func (b gfs2Bench) sample() (values []float64) {
	for _, h := range b.hosts {
		values = append(values, b.number(h.MustRun(`mkdir -p /mnt/g; begin=${EPOCHREALTIME/./}
mount -i -t gfs2 `+h.disk+` /mnt/g
echo $((${EPOCHREALTIME/./} - begin))`))/1000)
	}
	for _, h := range b.hosts {
		values = append(values, b.lockRates("own-"+h.cfg.Name, h)...)
	}
	contended := b.lockRates("contended", b.hosts...)
	b.unmount()
	return append(values, contended[0]+contended[1], slices.Min(contended))
}

// lockRates makes one process on each host lock the same byte of a file, and returns the locks per second of each.
func (b gfs2Bench) lockRates(file string, hosts ...*host) (rates []float64) {
	barrier, err := os.MkdirTemp(b.l.Share, "barrier")
	if err != nil {
		b.t.Fatal(err)
	}
	var cmds []*Cmd
	for _, h := range hosts {
		cmds = append(cmds, h.Start(fmt.Sprintf("GODEBUG=asyncpreemptoff=1 exec lablockrate /mnt/g/%s %v %s %d",
			file, *gfs2Time, b.l.InGuest(barrier), len(hosts))))
	}
	for i, c := range cmds {
		out, err := c.Wait(DefaultTimeout + *gfs2Time)
		if err != nil {
			b.t.Fatalf("measure POSIX locks on %s: %v\n%s", hosts[i].cfg.Name, err, out)
		}
		rates = append(rates, b.number(out))
	}
	return rates
}

func (b gfs2Bench) unmount() {
	for _, h := range b.hosts {
		h.MustRun("umount /mnt/g")
	}
}

func (b gfs2Bench) number(output string) float64 {
	n, err := strconv.ParseFloat(strings.TrimSpace(output), 64)
	if err != nil {
		b.t.Fatal(err)
	}
	return n
}
