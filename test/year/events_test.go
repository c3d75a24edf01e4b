package year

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
	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// event is something that happens in a year.
type event struct {
	name string
	// do lets it happen to a machine. What it returns is for the person.
	do func(w *world, n *cluster.Node) *hand
	// rescan: the host must look for the volume again.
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
		return &hand{when: []string{"the clock of node " + n.Name + " is"}, what: "set it", do: func() { w.forward(-by, n) }}
	}, false},
	{"certificates are renewed", certificates, false},
	{"a machine boots in 1970", func(w *world, n *cluster.Node) *hand {
		by := time.Until(time.Unix(0, 0)) - w.clock[n.Name]
		n.Shutdown()
		w.forward(by, n)
		n.Start()
		return &hand{when: []string{"the clock of node " + n.Name + " says 1970"}, at: n, what: "set it", do: func() { w.forward(-by, n) }}
	}, false},
	{"all machines move", moved, true},
	{"a disk is put back to an older state", older, false},
	{"programs are replaced", func(w *world, _ *cluster.Node) *hand {
		for _, n := range w.Nodes {
			n.Replace()
			n.Start()
			w.obey(nil)
		}
		return nil
	}, false},
}

// worse are events that take long, and only make year has.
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
	{"a package while a copy comes up to date", func(w *world, n *cluster.Node) *hand {
		n.PowerCut()
		time.Sleep(time.Second) // and the host writes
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
	{"a disk answers errors", func(w *world, n *cluster.Node) *hand {
		w.disks[n.Name].Die()
		return &hand{when: []string{"the disk of " + n.Name}, what: "replace the disk", do: func() {
			n.Shutdown()
			w.disks[n.Name].Mend()
			empty(w, disk(n))
			n.Start()
		}}
	}, false},
}

// install puts another file in the place of a machine's clusterd, and restarts it, as a package does:
// workers go on with the program that they have.
func install(w *world, n *cluster.Node) {
	n.Programs = w.t.TempDir()
	copied(w, filepath.Join(cluster.Bin(w.t), "clusterd"), n.Programs)
	n.Replace()
	n.Start()
}

// upgrade is the first event of a year that begins with the programs of a release: each machine is
// stopped, gets those of this tree, and starts.
var upgrade = event{"an upgrade", func(w *world, _ *cluster.Node) *hand {
	for _, n := range w.Nodes {
		n.Shutdown()
		n.Programs = ""
		n.Start()
		w.obey(nil)
	}
	return nil
}, false}

// fullDisk: somebody's file takes all the room of a disk. The person makes room when status says
// which disk is full.
func fullDisk(w *world, n *cluster.Node) *hand {
	dir := []string{data(n), disk(n)}[w.rnd.IntN(2)]
	junk := filepath.Join(dir, "junk")
	if err := testproc.Fill(junk); err != nil {
		w.t.Fatal(err)
	}
	return &hand{when: []string{n.Name + ": data_dir is full", n.Name + ": the disk of its volumes is full"}, what: "remove " + junk, do: func() {
		if err := os.Remove(junk); err != nil {
			w.t.Fatal(err)
		}
	}}
}

// deadDisk: the disk for volumes is dead after a reboot. The person puts an empty one in its place
// when status says whose disk it is.
func deadDisk(w *world, n *cluster.Node) *hand {
	n.Shutdown()
	empty(w, disk(n))
	remount(w, disk(n), unix.MS_RDONLY)
	n.Start()
	return &hand{when: []string{"the disk of " + n.Name}, what: "replace the disk", do: func() { remount(w, disk(n), 0) }}
}

func remount(w *world, dir string, flags uintptr) {
	w.t.Helper()
	if err := unix.Mount("", dir, "", unix.MS_REMOUNT|flags, ""); err != nil {
		w.t.Fatalf("remount %s: %v", dir, err)
	}
}

// empty removes what lies in a folder, and leaves what is mounted there.
func empty(w *world, dir string) {
	w.t.Helper()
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

// replaced: a machine dies for good. Once the person has done about it what status says, a new one
// with its name joins.
func replaced(w *world, n *cluster.Node) *hand {
	if n.Running() {
		n.PowerCut()
	}
	empty(w, data(n))
	empty(w, disk(n))
	return joins(w, n)
}

// neverReturns: a machine dies for good while it has the only replica of a LUN and of a plain volume.
// The person gives both up, as the commands lead, and a new machine joins under its name.
func neverReturns(w *world, n *cluster.Node) *hand {
	for _, command := range []string{"lun create lost --target " + w.iqn, "volume create unused"} {
		if out, err := w.desk(n).Command(w.t.Context(), "clusteradm "+command+" --size 1M --node "+n.Name); err != nil {
			w.t.Fatal(out)
		}
	}
	return replaced(w, n)
}

// joins has the person make a machine that is off a member, when status asks for one.
func joins(w *world, n *cluster.Node) *hand {
	return &hand{when: []string{"join a third node"}, what: "a new machine joins", do: func() {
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

// moved: all machines have other addresses. The person knows them, and fills in what status prints.
// The host is off meanwhile: none of its paths leads anywhere.
func moved(w *world, n *cluster.Node) *hand {
	w.led.Halt()
	w.disconnect()
	for _, x := range w.Nodes {
		x.Shutdown()
		x.Move(w.Spare())
	}
	w.Start()
	return &hand{when: []string{"clusteradm node address "}, at: n, what: "say where the others are", do: func() {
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

// older: what a machine has on its disks is that of before the last writes, as after a snapshot of
// it was restored.
func older(w *world, n *cluster.Node) *hand {
	n.Shutdown()
	was := filepath.Join(w.t.TempDir(), "was")
	copied(w, data(n), was)
	n.Start()
	w.obey(nil)
	time.Sleep(300 * time.Millisecond) // and the host writes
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

// cloned: a copy of a running machine is switched on. The person switches it off when status says
// that there are two.
func cloned(w *world, n *cluster.Node) *hand {
	x := n.Clone()
	x.Start()
	return &hand{when: []string{"more than one machine runs as node " + n.Name}, at: w.desk(x), what: "switch the copy off", do: func() {
		x.PowerCut()
		w.Scrap(x)
	}}
}

// certificates: years pass until every machine has a new certificate.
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
