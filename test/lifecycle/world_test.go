package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

// world consists of three machines, a host and a simulated operator. One volume is replicated on all
// machines, and a ledger verifies the host's concurrent I/O on it. The model has all other volumes.
type world struct {
	*cluster.Cluster
	t     *testing.T
	rnd   *rand.Rand
	clock map[string]time.Duration  // clock offset, by machine
	disks map[string]*testproc.Disk // volume disks by machine; empty if disks cannot fail

	iqn string
	lun scsi.LUN
	dev *multipath.Device
	led *ledger.Ledger
	// blackout is set when most machines have lost power since the host opened the volume.
	blackout bool
	// emptied is set when the operator knows that a disk has lost its files in the current event.
	emptied bool

	// patience is how long the operator waits for the cluster to recover automatically.
	patience time.Duration
	// pause is the time between two commands of each of the ledger's writers.
	pause time.Duration

	model
	backupModel
	*tally
	kinds []kind // the kinds that the generator runs
	// incidents and routines are the events that remain before any event is repeated.
	incidents, routines []event
	depth               int // number of operations in progress
	turn                int // number of requests, which selects the next machine
}

const (
	volume     = "data"
	volumeSize = 8 << 20
	copies     = 3

	initiatorName = "iqn.2026-11.io.blockhouse:host"
)

// setup describes a world.
type setup struct {
	seed    uint64
	profile string
	// programs is the directory of the binaries. If it is empty, those of this tree are used.
	programs string
	// failingDisks makes the volume disks support fault injection, which makes them slow.
	failingDisks bool
}

// newWorld starts a cluster with the volume of the ledger and an empty model.
func newWorld(t *testing.T, s setup) *world {
	t.Helper()
	cluster.Bin(t) // build now, so that the operator's time limits exclude it
	w := &world{t: t, rnd: rand.New(rand.NewPCG(s.seed, 0)), clock: map[string]time.Duration{}, tally: newTally(),
		disks: map[string]*testproc.Disk{}, patience: 4 * time.Second, pause: 3 * time.Millisecond}
	w.Cluster = cluster.New(t, copies, cluster.Profile(s.profile))
	for _, n := range w.Nodes {
		testproc.SmallFS(t, data(n), "128m")
		if s.failingDisks {
			below := filepath.Join(n.Dir, "platter")
			testproc.SmallFS(t, below, "256m")
			w.disks[n.Name] = testproc.FailingFS(t, disk(n), below)
		} else {
			testproc.SmallFS(t, disk(n), "256m")
		}
		n.Env = append(n.Env, "BLOCKHOUSE_WALL="+filepath.Join(n.Dir, "wall"))
		n.Programs = s.programs
	}
	w.Up()

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	w.iqn = w.Leader().OpenTarget(ctx, "disks")
	l := w.CreateLUN(api.LUNCreate{Target: w.iqn, Volume: volume, Size: volumeSize, BlockSize: 4096, Replicas: copies, LUN: 1})
	w.lun = scsi.LUN(l.LUN)
	w.led = ledger.New(nil, volumeSize/ledger.Unit/8)
	t.Cleanup(func() {
		if w.dev != nil {
			_ = w.dev.Close() // close first, because after a failure a write may block indefinitely
		}
		w.led.Halt()
	})
	w.scan()
	w.obey(nil)
	return w
}

// data returns the data directory of a machine's clusterd. disk returns the mount point of the
// volume disk inside it.
func data(n *cluster.Node) string { return filepath.Join(n.Dir, "data") }
func disk(n *cluster.Node) string { return filepath.Join(data(n), "volumes") }

// replicaFile returns the file that has the data of a machine's replica.
func replicaFile(n *cluster.Node, uuid string) string { return filepath.Join(disk(n), uuid+".img") }

// scan makes the host reopen the volume at the machines' current addresses.
func (w *world) scan() {
	w.t.Helper()
	w.led.Halt()
	if w.dev != nil {
		w.disconnect()
	}
	o := multipath.Options{NoPathTimeout: -1, Session: initiator.Config{InitiatorName: initiatorName}}
	for _, n := range w.Nodes {
		o.Paths = append(o.Paths, multipath.Target{Portal: n.IP + ":3260", IQN: w.iqn, LUN: w.lun})
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	w.Wait("the host finds the volume", time.Minute, func() (bool, string) {
		d, err := multipath.Open(ctx, o)
		if err == nil {
			w.dev = d
		}
		return err == nil, fmt.Sprint(err)
	})
	w.led.Use(w.dev)
}

// disconnect makes the host close the volume. A flush error is acceptable only after a blackout.
func (w *world) disconnect() {
	w.t.Helper()
	if err := w.dev.Close(); err != nil && (!w.blackout || !errors.Is(err, block.ErrFlushFailed)) {
		w.t.Fatalf("close the volume on the host: %v", err)
	}
	w.dev, w.blackout = nil, false
}

// some returns a random machine.
func (w *world) some() *cluster.Node { return w.Nodes[w.rnd.IntN(len(w.Nodes))] }

// desk returns a running machine, other than not, on which the operator types commands.
func (w *world) desk(not *cluster.Node) *cluster.Node {
	for _, n := range w.Nodes {
		if n != not && n.Running() {
			return n
		}
	}
	w.t.Fatal("no machine runs")
	return nil
}

// forward moves the clocks of the given machines by d.
func (w *world) forward(d time.Duration, nodes ...*cluster.Node) {
	w.t.Helper()
	for _, n := range nodes {
		w.clock[n.Name] += d
		// A node that read a truncated file would see its clock step back by years.
		file := filepath.Join(n.Dir, "wall")
		if err := os.WriteFile(file+".new", []byte(w.clock[n.Name].String()), 0o600); err != nil {
			w.t.Fatal(err)
		}
		if err := os.Rename(file+".new", file); err != nil {
			w.t.Fatal(err)
		}
	}
}

// play runs one event under load, lets the operator follow the advice of status, and verifies that
// no data was lost.
func (w *world) play(e event) {
	t, began := w.t, time.Now()
	t.Helper()
	w.led.Load(3, 1, w.pause)
	time.Sleep(100 * time.Millisecond)
	at := w.some()
	t.Logf("%s: %s", at.Name, e.name)
	hand := e.do(w, at)
	w.obey(hand)
	w.emptied = false
	w.led.Halt()
	if e.rescan {
		w.scan()
	}
	w.checkLedger(e.name)
	w.compare(e.name)
	t.Logf("%s: %s: recovered after %v", at.Name, e.name, time.Since(began).Round(100*time.Millisecond))
}

// checkLedger reads back the volume of the ledger.
func (w *world) checkLedger(after string) {
	w.t.Helper()
	if wrong := w.led.Verify(); len(wrong) > 0 {
		w.t.Fatalf("after %q the host saw wrong data:\n%s", after, strings.Join(wrong, "\n"))
	}
}

// compare verifies that every machine has a replica with all acknowledged writes.
func (w *world) compare(after string) {
	w.t.Helper()
	var v api.Volume
	w.Wait("every machine has an in-sync replica", 30*time.Second, func() (ok bool, saw string) {
		ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
		defer cancel()
		var err error
		v, err = api.Get[api.Volume](ctx, w.Nodes[0].API(), api.PathVolumes+"/"+volume)
		return err == nil && len(v.ISR) == copies, fmt.Sprint(err, cluster.JSON(v))
	})
	files := map[string]string{}
	for _, n := range w.Nodes {
		files[n.Name] = replicaFile(n, v.UUID)
	}
	if wrong := w.led.Copies(files); len(wrong) > 0 {
		w.t.Fatalf("after %q the replicas have wrong data:\n%s", after, strings.Join(wrong, "\n"))
	}
}

// hand is a manual action on a machine that no command can perform.
type hand struct {
	// when reports whether a problem in status triggers the action.
	when func(api.Problem) bool
	what string
	do   func()
	// at is the machine on which the operator runs status. If it is nil, any machine is used.
	at *cluster.Node
}

// hasCode returns a trigger for the problems of the named object that have one of the codes. The
// name is empty for a problem of the whole cluster.
func hasCode(name string, codes ...api.ProblemCode) func(api.Problem) bool {
	return func(p api.Problem) bool { return p.Name == name && slices.Contains(codes, p.Code) }
}

// advises returns a trigger for the problems whose remedy contains text.
func advises(text string) func(api.Problem) bool {
	return func(p api.Problem) bool { return strings.Contains(p.Action, text) || strings.Contains(p.Command, text) }
}

// blank matches a placeholder in a suggested command. The simulated operator cannot fill in
// placeholders.
var blank = regexp.MustCompile(`\b[A-Z]{3,}\b`)

// ifLost matches the advice for an encrypted replica that does not open. Only the operator knows
// whether the condition is true.
var ifLost = regexp.MustCompile(`only if the data or the key file is lost, run (clusteradm .*)`)

// obey makes the operator follow the advice of status until status reports a healthy cluster.
func (w *world) obey(h *hand) {
	w.t.Helper()
	ctx, end := w.t.Context(), time.Now().Add(3*time.Minute)
	var since time.Time // since when status has printed the same commands
	var before []string
	var status string
	var did strings.Builder
	well := 0
	for time.Now().Before(end) {
		on := w.desk(nil)
		if h != nil && h.at != nil {
			on = h.at
		}
		var commands []string
		commands, status = on.Told(ctx)
		if w.emptied {
			for _, m := range ifLost.FindAllStringSubmatch(status, -1) {
				commands = append(commands, m[1])
			}
		}
		if h != nil {
			s, _ := on.Status() // an unresponsive daemon reports no problem
			if i := slices.IndexFunc(s.Problems, h.when); i >= 0 {
				w.t.Logf("status reports %q: %s", s.Problems[i].What, h.what)
				h.do()
				h = nil
				continue
			}
		}
		// Require several healthy results in a row, because some problems appear with a delay.
		if h == nil && strings.Contains(status, "state: ok\n") && len(commands) == 0 && w.members(status) {
			if well++; well == 3 {
				return
			}
			time.Sleep(100 * time.Millisecond)
			continue
		}
		well = 0
		if !slices.Equal(before, commands) {
			before, since = commands, time.Now()
		}
		if time.Since(since) > w.patience {
			for _, c := range commands {
				if strings.HasPrefix(c, "clusteradm volume recover ") && strings.Contains(c, " --as ") &&
					strings.Contains(did.String(), "# clusteradm volume recover ") {
					// Status also offers to discard the loser. The ledger then shows whether the winner has all data.
					w.discardSetAside()
					continue
				}
				if c == "clusteradm cluster save FILE" {
					c = w.saveCommand()
				} else if blank.MatchString(c) || w.boots(c) {
					continue
				}
				out, err := on.Type(ctx, c)
				fmt.Fprintf(&did, "%s", out)
				w.t.Logf("typed (%v): %s", err, out)
			}
			since = time.Now()
		}
		time.Sleep(200 * time.Millisecond)
	}
	w.t.Fatalf("the advice of status does not lead to a healthy cluster:\n%s\ncommands run:\n%s", status, did.String())
}

// saveCommand returns a command that saves the cluster with a file and a passphrase of the operator's choice.
func (w *world) saveCommand() string {
	file := filepath.Join(w.t.TempDir(), "saved")
	if err := os.WriteFile(file+".passphrase", []byte("the operator's passphrase\n"), 0o600); err != nil {
		w.t.Fatal(err)
	}
	return "clusteradm cluster save " + file + " --passphrase-file " + file + ".passphrase"
}

// boots reports whether a command would remove a machine that the operator has already powered on.
func (w *world) boots(command string) bool {
	name, gives := strings.CutPrefix(command, "clusteradm node replace ")
	return gives && w.Node(name).Running()
}

// members reports whether status lists all machines as online.
func (w *world) members(status string) bool {
	for _, n := range w.Nodes {
		i := strings.Index(status, "\n  "+n.Name+" ")
		if i < 0 || !strings.HasPrefix(strings.TrimSpace(status[i+len(n.Name)+3:]), "online") {
			return false
		}
	}
	return true
}
