package recovery

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// lostDisks is the set of disks that one node has lost.
type lostDisks int

const (
	systemDisk lostDisks = 1 << iota
	dataDisk
)

func (d lostDisks) String() string { return [...]string{"none", "system", "data", "both"}[d] }

// These are the contents of every volume at the backup, and at the disaster.
const backedUp, newest byte = 1, 2

// TestEveryCombinationOfLostDisks cuts the power of three nodes, destroys some of their disks, and follows the
// advice. The volume "all" has three replicas, and each node has the only replica of the volume with its name.
func TestEveryCombinationOfLostDisks(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	for _, repository := range []bool{false, true} {
		for i := range 64 {
			lost := []lostDisks{lostDisks(i >> 4), lostDisks(i >> 2 & 3), lostDisks(i & 3)}
			if slices.IsSorted(lost) { // the nodes are interchangeable
				t.Run(fmt.Sprintf("%v,%v,%v,repository=%t", lost[0], lost[1], lost[2], repository), func(t *testing.T) {
					t.Parallel()
					newCluster(t, setup{nodes: 3}).surviveLostDisks(lost, repository)
				})
			}
		}
	}
}

func (w *world) surviveLostDisks(lost []lostDisks, repository bool) {
	n1, volumes := w.Nodes[0], append(names(w.Nodes), "all")
	w.iqn = n1.OpenTarget(w.t.Context(), "disks")
	for i, n := range w.Nodes {
		w.must(n1, "lun create %s --target disks --size 1M --lun %d --replicas 1 --node %[1]s", n.Name, i+1)
	}
	w.must(n1, "lun create all --target disks --size 1M --lun 4 --replicas 3")
	n1.WaitInSync("all", 3)
	w.fillLUNs(len(volumes), backedUp)
	location := fmt.Sprintf("%s --passphrase-file %s/passphrase", w.t.TempDir(), w.dir)
	if repository {
		w.must(n1, "backup repository add offsite %s", location)
		w.must(n1, "schedule add backup nightly --when yearly --repository offsite")
		w.must(n1, "schedule run nightly --wait")
		time.Sleep(2 * time.Second) // a replica counts as newer than a backup by the time of its last write
	}
	w.fillLUNs(len(volumes), newest)

	want, wwids := map[string]byte{}, map[string]string{}
	for _, name := range volumes {
		wwids[name] = w.volume(n1, name).WWID
		if repository {
			want[name] = backedUp
		}
	}
	w.powerOff(w.Nodes...)
	var members, blank []*cluster.Node
	for i, n := range w.Nodes {
		w.destroy(n, lost[i])
		if lost[i]&dataDisk == 0 {
			want[n.Name], want["all"] = newest, newest
		}
		if lost[i]&systemDisk == 0 {
			members = append(members, n)
		} else {
			blank = append(blank, n)
		}
	}

	if len(members) > 0 {
		w.replaceBlankNodes(members, blank)
	} else {
		w.powerOn(blank...)
		w.must(n1, "init second")
		w.join(blank[1])
		w.join(blank[2])
		if repository {
			w.must(n1, "cluster recover %s --yes", location)
			w.must(n1, "site confirm --yes")
		}
	}
	for name, data := range want {
		if v := w.recoverVolume(name); v.WWID != wwids[name] {
			w.t.Errorf("volume %s has the WWID %s, want %s", name, v.WWID, wwids[name])
		}
		file := filepath.Join(w.t.TempDir(), name)
		w.must(n1, "volume export %s %s", name, file)
		if got, err := os.ReadFile(file); err != nil || got[0] != data {
			w.t.Errorf("volume %s begins with %v (%v), want version %d\n%s", name, got[:min(len(got), 1)], err, data, w.report())
		}
	}
}

func (w *world) fillLUNs(count int, data byte) {
	w.t.Helper()
	for lun := 1; lun <= count; lun++ {
		dev := w.OpenLUN(w.iqn, lun)
		if err := errors.Join(dev.WriteAt(w.t.Context(), bytes.Repeat([]byte{data}, 4096), 0, block.FUA), dev.Close()); err != nil {
			w.t.Fatal(err)
		}
	}
}

// destroy replaces disks of a node that is off with empty ones. The data disk is mounted on data_dir/volumes.
func (w *world) destroy(n *cluster.Node, lost lostDisks) {
	w.t.Helper()
	for disk, pattern := range map[lostDisks]string{systemDisk: "*", dataDisk: "volumes/*"} {
		files, err := filepath.Glob(filepath.Join(n.Dir, "data", pattern))
		for _, file := range files {
			if lost&disk != 0 && filepath.Base(file) != "volumes" {
				err = errors.Join(err, os.RemoveAll(file))
			}
		}
		if err != nil {
			w.t.Fatal(err)
		}
	}
}

// replaceBlankNodes restores the quorum of the members, and lets the nodes without a system disk join again.
func (w *world) replaceBlankNodes(members, blank []*cluster.Node) {
	w.t.Helper()
	w.powerOn(members...)
	via := members[0]
	if len(members) == 1 {
		w.confirmed(via, "cluster recover")
	}
	for _, n := range blank {
		if len(members) > 1 { // a forced quorum has confirmed the reset already
			w.must(via, "fence_manual %s --yes-i-reset-it %[1]s", n.Name)
		}
		w.must(via, "node replace %s --yes", n.Name)
	}
	for _, n := range blank {
		n.Start()
		w.join(n)
	}
}

// recoverVolume waits until a volume is served. If it stays down, the operator follows the advice of status,
// or else takes its first usable source.
func (w *world) recoverVolume(name string) (v api.Volume) {
	w.t.Helper()
	n, since := w.Nodes[0], time.Now()
	w.eventually("volume "+name+" is served", func() (err error) {
		v, err = api.Get[api.Volume](w.t.Context(), n.API(), api.PathVolumes+"/"+name)
		if err == nil && (v.Health == api.HealthOK || v.Health == api.HealthDegraded) {
			return nil
		}
		if time.Since(since) < 2*settleTime {
			return errors.Join(fmt.Errorf("it is down: %s", v.Cause), err)
		}
		since = time.Now()
		sources, err := api.Get[api.RecoverySources](w.t.Context(), n.API(), api.PathRecovery+"/"+name)
		command := w.advisedRecovery(name)
		if i := slices.IndexFunc(sources.Items, func(s api.RecoverySource) bool { return s.Step != "" }); i >= 0 && command == "" {
			command = fmt.Sprintf("clusteradm volume recover %s --from %s", name, sources.Items[i].From)
		}
		if command == "" {
			return errors.Join(fmt.Errorf("it has no usable source: %s", cluster.JSON(sources.Items)), err)
		}
		said, failed := n.Type(w.t.Context(), command)
		w.t.Logf("following the advice (%v):\n%s", failed, said)
		return errors.Join(fmt.Errorf("it is down: %s; its sources are %s", v.Cause, cluster.JSON(sources.Items)), err)
	})
	return v
}

// advisedRecovery returns the command with which the problem of a volume ends, if that command names a source.
func (w *world) advisedRecovery(volume string) string {
	s, _ := w.status()
	for _, p := range s.Problems {
		for _, text := range []string{p.Command, p.Action} {
			if i := strings.LastIndex(text, "clusteradm volume recover "+volume+" --from "); i >= 0 && p.Kind == "volume" {
				return text[i:]
			}
		}
	}
	return ""
}
