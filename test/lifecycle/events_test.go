package lifecycle

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// event is an incident or a maintenance task in the life of a cluster.
type event struct {
	name string
	// do applies the event to a machine. It returns the manual action that the operator must take,
	// or nil.
	do func(w *world, n *cluster.Node) *hand
	// rescan is set if the host must rediscover the volume afterward.
	rescan bool
}

var events = []event{
	{"a machine is rebooted", func(_ *world, n *cluster.Node) *hand {
		n.Shutdown()
		n.Start()
		return nil
	}, false},
	{"a machine loses power", func(_ *world, n *cluster.Node) *hand {
		n.PowerCut()
		n.Start()
		return nil
	}, false},
	{"all machines are rebooted", func(w *world, _ *cluster.Node) *hand {
		for _, n := range w.Nodes {
			n.Shutdown()
		}
		w.Start()
		return nil
	}, false},
	{"all machines lose power", func(w *world, _ *cluster.Node) *hand {
		for _, n := range w.Nodes {
			n.PowerCut()
		}
		w.blackout = true
		w.Start()
		return nil
	}, false},
	{"a new address", func(w *world, n *cluster.Node) *hand {
		n.Shutdown()
		n.Move(w.Spare())
		n.Start()
		return nil
	}, true},
	{"a full disk", fullDisk, false},
	{"a dead disk", deadDisk, false},
	{"the volume grows", grow, false},
	{"a machine is replaced", replaced, false},
	{"a machine with the only replica of two volumes never returns", neverReturns, false},
	{"a machine is cloned", cloned, false},
	{"a clock steps", func(w *world, n *cluster.Node) *hand {
		by := []time.Duration{-time.Hour, time.Hour, 40 * 24 * time.Hour}[w.rnd.IntN(3)]
		w.forward(by, n)
		return &hand{when: hasCode(n.Name, api.ProblemNodeClockSkew), what: "set the clock", do: func() { w.forward(-by, n) }}
	}, false},
	{"certificates are renewed", certificates, false},
	{"a machine boots in 1970", func(w *world, n *cluster.Node) *hand {
		by := time.Until(time.Unix(0, 0)) - w.clock[n.Name]
		n.Shutdown()
		w.forward(by, n)
		n.Start()
		return &hand{when: hasCode(n.Name, api.ProblemNodeClockBeforeCertificate), at: n, what: "set the clock", do: func() {
			w.forward(-by, n)
		}}
	}, false},
	{"all machines move", moved, true},
	{"a disk is rolled back to an older state", older, false},
	{"binaries are replaced", func(w *world, _ *cluster.Node) *hand {
		for _, n := range w.Nodes {
			n.Replace()
			n.Start()
			w.obey(nil)
		}
		return nil
	}, false},
}

// worse lists the slow events, which only `make year` runs.
var worse = []event{
	{"all machines lose power, and one is dead", func(w *world, n *cluster.Node) *hand {
		for _, x := range w.Nodes {
			x.PowerCut()
		}
		w.blackout = true
		for _, x := range w.Nodes {
			if x != n {
				x.Start()
			}
		}
		return replaced(w, n)
	}, false},
	{"a system disk is dead", func(w *world, n *cluster.Node) *hand {
		n.PowerCut()
		empty(w, data(n))
		return joins(w, n)
	}, false},
}

// diskFaults lists the slow events that need setup.failingDisks.
var diskFaults = []event{
	{"a package upgrade during a resync", func(w *world, n *cluster.Node) *hand {
		n.PowerCut()
		time.Sleep(time.Second) // let the host write meanwhile
		w.disks[n.Name].Slow(5 * time.Millisecond)
		n.Start()
		for _, x := range w.Nodes {
			ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
			v, err := api.Get[api.Volume](ctx, x.API(), api.PathVolumes+"/"+volume)
			cancel()
			w.t.Logf("%s gets a package; in sync: %v %v", x.Name, v.ISR, err)
			install(w, x)
		}
		w.disks[n.Name].Slow(0)
		return nil
	}, false},
	{"a disk returns errors", func(w *world, n *cluster.Node) *hand {
		w.disks[n.Name].Die()
		return &hand{when: advises("the disk on " + n.Name), what: "replace the disk", do: func() {
			n.Shutdown()
			w.disks[n.Name].Repair()
			empty(w, disk(n))
			n.Start()
		}}
	}, false},
}

// install replaces a machine's clusterd binary and restarts the control process, as a package
// upgrade does. The workers keep running the old binary.
func install(w *world, n *cluster.Node) {
	n.Programs = w.t.TempDir()
	copied(w, filepath.Join(cluster.Bin(w.t), "clusterd"), n.Programs)
	n.Replace()
	n.Start()
}

// upgrade is the first event of a run that starts with the binaries of a release. Each machine is
// stopped and then started with the binaries of this tree.
var upgrade = event{"an upgrade", func(w *world, _ *cluster.Node) *hand {
	for _, n := range w.Nodes {
		n.Shutdown()
		n.Programs = ""
		n.Start()
		w.obey(nil)
	}
	// The leader may record the last node's format only after status has become healthy.
	testwait.Until(w.t, "the advice of status activates the newest format", stepLimit, func() error {
		w.obey(nil)
		var u api.Upgrade
		w.call("GET", api.PathUpgrade, nil, &u)
		if u.Format.InForce != machines.Format {
			return fmt.Errorf("cluster format %d is active, want %d", u.Format.InForce, machines.Format)
		}
		return nil
	})
	return nil
}, false}

// fullDisk fills a disk with an unrelated file. The operator frees the space once status reports
// which disk is full.
func fullDisk(w *world, n *cluster.Node) *hand {
	dir := []string{data(n), disk(n)}[w.rnd.IntN(2)]
	junk := filepath.Join(dir, "junk")
	if err := testproc.Fill(junk); err != nil {
		w.t.Fatal(err)
	}
	return &hand{when: hasCode(n.Name, api.ProblemNodeDataDirFull, api.ProblemNodeVolumeDiskFull),
		what: "remove " + junk, do: func() {
			if err := os.Remove(junk); err != nil {
				w.t.Fatal(err)
			}
		}}
}

// deadDisk simulates a volume disk that is dead after a reboot. The operator replaces it with an
// empty disk once status reports which node is affected.
func deadDisk(w *world, n *cluster.Node) *hand {
	n.Shutdown()
	empty(w, disk(n))
	remount(w, disk(n), unix.MS_RDONLY)
	n.Start()
	return &hand{when: advises("the disk on " + n.Name), what: "replace the disk", do: func() { remount(w, disk(n), 0) }}
}

func remount(w *world, dir string, flags uintptr) {
	w.t.Helper()
	if err := unix.Mount("", dir, "", unix.MS_REMOUNT|flags, ""); err != nil {
		w.t.Fatalf("remount %s: %v", dir, err)
	}
}

// empty removes the contents of a directory, except for the mount point "volumes".
func empty(w *world, dir string) {
	w.t.Helper()
	w.emptied = true
	list, err := os.ReadDir(dir)
	if err != nil {
		w.t.Fatal(err)
	}
	for _, e := range list {
		if path := filepath.Join(dir, e.Name()); path != filepath.Join(filepath.Dir(path), "volumes") {
			if err := os.RemoveAll(path); err != nil {
				w.t.Fatal(err)
			}
		}
	}
}

func grow(w *world, _ *cluster.Node) *hand {
	size := w.dev.Info().Size + 64<<10
	if size > 2*volumeSize {
		return nil
	}
	out, err := w.desk(nil).Type(w.t.Context(), fmt.Sprintf("clusteradm volume resize %s --size %dK", volume, size>>10))
	if err != nil {
		w.t.Fatal(out)
	}
	w.Wait("the host sees the new size", 30*time.Second, func() (bool, string) {
		return w.dev.Info().Size == size, fmt.Sprint(w.dev.Info().Size, " of ", size)
	})
	return nil
}

// replaced destroys a machine permanently. After the operator has followed the advice of status, a
// new machine joins under the same name.
func replaced(w *world, n *cluster.Node) *hand {
	if n.Running() {
		n.PowerCut()
	}
	empty(w, data(n))
	empty(w, disk(n))
	return joins(w, n)
}

// neverReturns destroys a machine that has the only replica of a LUN and of a plain volume. The
// operator gives up both, because the data disk will not return, and a new machine joins under the
// same name.
func neverReturns(w *world, n *cluster.Node) *hand {
	for _, command := range []string{"lun create lost --target " + w.iqn, "volume create unused"} {
		if out, err := w.desk(n).Command(w.t.Context(), "clusteradm "+command+" --size 1M --node "+n.Name); err != nil {
			w.t.Fatal(out)
		}
	}
	h := replaced(w, n)
	join := h.do
	h.do = func() {
		if out, err := w.desk(n).Type(w.t.Context(), "clusteradm node replace "+n.Name+" --give-up lost,unused"); err != nil {
			w.t.Fatal(out)
		}
		join()
	}
	return h
}

// joins returns the operator action that starts a stopped machine and joins it to the cluster when
// status suggests adding a node.
func joins(w *world, n *cluster.Node) *hand {
	return &hand{when: hasCode("", api.ProblemClusterNoArbiter), what: "a new machine joins", do: func() {
		by := w.desk(n)
		token, err := by.Command(w.t.Context(), "clusteradm token create -q")
		if err != nil {
			w.t.Fatal(token)
		}
		n.Start()
		if out, err := n.Type(w.t.Context(), "clusteradm join "+strings.TrimSpace(token)+"@"+by.IP); err != nil {
			w.t.Fatal(out)
		}
	}}
}

// moved changes the addresses of all machines. The operator fills the new addresses into the
// command that status prints. The host is disconnected meanwhile, because none of its paths works.
func moved(w *world, n *cluster.Node) *hand {
	w.led.Halt()
	w.disconnect()
	for _, x := range w.Nodes {
		x.Shutdown()
		x.Move(w.Spare())
	}
	w.Start()
	return &hand{when: advises("clusteradm node address "), at: n, what: "enter the new addresses", do: func() {
		for _, x := range w.Nodes {
			if x == n {
				continue
			}
			if out, err := n.Type(w.t.Context(), "clusteradm node address "+x.Name+" "+x.IP); err != nil {
				w.t.Fatal(out)
			}
		}
	}}
}

// older rolls a machine's disks back to a state before the latest writes, as restoring a snapshot
// of the machine would.
func older(w *world, n *cluster.Node) *hand {
	n.Shutdown()
	was := filepath.Join(w.t.TempDir(), "was")
	copied(w, data(n), was)
	n.Start()
	w.obey(nil)
	time.Sleep(300 * time.Millisecond) // let the host write meanwhile
	n.Shutdown()
	empty(w, data(n))
	empty(w, disk(n))
	copied(w, was+"/.", data(n))
	n.Start()
	return nil
}

func copied(w *world, from, to string) {
	w.t.Helper()
	if out, err := exec.Command("cp", "-a", "--sparse=always", from, to).CombinedOutput(); err != nil {
		w.t.Fatalf("copy %s: %v: %s", from, err, out)
	}
}

// cloned powers on a clone of a running machine. The operator powers off the clone once status
// reports the duplicate.
func cloned(w *world, n *cluster.Node) *hand {
	x := n.Clone()
	x.Start()
	return &hand{when: hasCode(n.Name, api.ProblemNodeCloned), at: w.desk(x),
		what: "power off the clone", do: func() {
			x.PowerCut()
			w.Scrap(x)
		}}
}

// certificates advances the clocks by four years and waits until every machine has a new
// certificate.
func certificates(w *world, _ *cluster.Node) *hand {
	ends := func(n *cluster.Node) time.Time {
		f, err := pki.LoadFiles(filepath.Join(data(n), "pki"))
		if err != nil {
			w.t.Fatal(err)
		}
		return f.Leaf().NotAfter
	}
	before := map[string]time.Time{}
	for _, n := range w.Nodes {
		before[n.Name] = ends(n)
	}
	w.forward(4*365*24*time.Hour, w.Nodes...)
	w.Wait("every machine has a new certificate", time.Minute, func() (bool, string) {
		for _, n := range w.Nodes {
			if e := ends(n); !e.After(before[n.Name]) {
				return false, n.Name + " has one until " + e.String()
			}
		}
		return true, ""
	})
	return nil
}
