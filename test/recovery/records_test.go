package recovery

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// This file tests that replicas take precedence over an older record (SAFETY §6.20).

func (w *world) volume(n *cluster.Node, name string) (v api.Volume) {
	w.t.Helper()
	w.eventually("volume "+name+" is served", func() (err error) {
		if v, err = api.Get[api.Volume](w.t.Context(), n.API(), api.PathVolumes+"/"+name); err == nil && v.Health == api.HealthFaulted {
			err = fmt.Errorf("it is faulted: %s", v.Cause)
		}
		return err
	})
	return v
}

// awaitLabel waits until the label of a volume's replica on n satisfies ok.
func (w *world) awaitLabel(n *cluster.Node, name string, ok func(*storage.LabelState) bool) {
	w.t.Helper()
	path := filepath.Join(n.Dir, "data", "volumes", w.volume(n, name).UUID+storage.LabelSuffix)
	w.eventually("the label is current", func() error {
		var l storage.Label
		b, err := os.ReadFile(path)
		if err == nil && (json.Unmarshal(b, &l) != nil || l.State == nil || !ok(l.State)) {
			err = fmt.Errorf("it is %s", b)
		}
		return err
	})
}

// configure changes every setting of a volume, and holds its snapshot "kept".
func (w *world) configure(n *cluster.Node, name string) {
	w.t.Helper()
	for _, command := range []string{"volume cache %s --mode write-through", "volume limit %s --iops 5000", "volume label %s app=db",
		"snapshot quota %s 3G", "volume reserve %s", "snapshot hold %s kept"} {
		w.must(n, command, name)
	}
	w.awaitLabel(n, name, func(l *storage.LabelState) bool { return len(l.Holds) == 1 })
}

// checkConfigured checks that a volume has the settings that configure sets.
func (w *world) checkConfigured(n *cluster.Node, name string) {
	w.t.Helper()
	w.volume(n, name)
	w.awaitLabel(n, name, func(l *storage.LabelState) bool { return l.Settings.SnapshotQuota == 3<<30 })
	shown := strings.Join(strings.Fields(w.must(n, "volume show %s -o json", name)), "")
	for _, want := range []string{`"write_through":true`, `"iops":5000`, `"app":"db"`, `"reserved":`} {
		if !strings.Contains(shown, want) {
			w.t.Errorf("volume %s does not have %s: %s", name, want, shown)
		}
	}
}

func (w *world) checkHeld(n *cluster.Node, name string) {
	w.t.Helper()
	w.must(n, "snapshot show %s kept", name)
	if v := w.volume(n, name); v.Snapshots == nil || v.Snapshots.Quota != 3<<30 {
		w.t.Errorf("the snapshots of volume %s have lost their quota: %+v", name, v.Snapshots)
	}
	if out, err := w.run(n, "snapshot remove %s kept --yes", name); err == nil || !strings.Contains(out, "holds snapshot") {
		w.t.Errorf("the snapshot of volume %s is not held: %s", name, out)
	}
}

func TestSettingsSurviveARestoreAnAdoptionAndABackup(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 1})
	n := w.Nodes[0]
	w.must(n, "volume create old --size 4M")
	w.must(n, "snapshot create old kept")
	w.must(n, "snapshot quota old 1M")
	w.save()
	w.must(n, "volume create new --size 4M")
	w.must(n, "snapshot create new kept")
	w.configure(n, "new")
	w.configure(n, "old")

	w.restoreAlone("")
	w.checkConfigured(n, "old")
	w.checkHeld(n, "old")

	if out, err := w.run(n, "volume create new --size 4M"); err == nil || !strings.Contains(out, "volume recover new") {
		t.Fatalf("an empty volume can take the name of a lost one: %s", out)
	}
	w.must(n, "volume adopt new --as found")
	w.checkConfigured(n, "found")
	w.checkHeld(n, "found")
	w.must(n, "volume create new --size 4M")

	w.must(n, "backup repository add vault %s", t.TempDir())
	w.must(n, "backup create vault old")
	var backups api.List[api.Backup]
	if err := json.Unmarshal([]byte(w.must(n, "backup list vault -o json")), &backups); err != nil || len(backups.Items) != 1 {
		t.Fatal(err, backups)
	}
	w.must(n, "backup restore vault %s copy", backups.Items[0].ID)
	w.checkConfigured(n, "copy")
}

func TestRestoreDetachesAHostThatHadLostItsDisk(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 1})
	n := w.Nodes[0]
	w.must(n, "volume create db --size 4M")
	attach := func(host string) {
		client := hostClient(t, n, host)
		w.eventually(host+" gets the disk", func() error {
			_, err := api.Post[api.DiskGrant](t.Context(), client, api.PathDisks, api.DiskAttach{Volume: "db"})
			return err
		})
		w.awaitLabel(n, "db", func(l *storage.LabelState) bool { return slices.Equal(l.Hosts, []string{host}) })
	}
	attach("web1")
	w.save()
	w.must(n, "disk detach db --host web1 --yes")
	attach("web2")
	w.restoreAlone("")
	if w.volume(n, "db"); strings.Contains(w.must(n, "disk list"), "web1") {
		t.Error("the former host has the disk again")
	}
}

// The only replica of a volume changes while n3 is off, and then the quorum is forced on n3.
func TestVolumeChangedBeforeAForcedQuorum(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n3 := w.Nodes[0], w.Nodes[2]
	w.addLUN("n1")
	w.must(n1, "snapshot create v kept")
	w.loseN3()
	w.must(n1, "fence_manual n3 --yes-i-reset-it n3")
	w.must(n1, "volume resize v --size 64M")
	w.eventually("the host writes to the new part", func() error { _, err := w.sectorAt(n1, "v", 60<<20, "tail"); return err })
	w.configure(n1, "v")
	w.forceOnN3()

	w.rewrite("v")
	if got, err := w.sectorAt(n1, "v", 60<<20, ""); got != "tail" {
		t.Errorf("the end of the volume reads %q: %v", got, err)
	}
	w.checkConfigured(n1, "v")
	w.checkHeld(n3, "v")
}

// After the save, one volume grows and the only replica of another moves with its snapshot. The first
// volume then loses a node, so an operator must promote its other replica.
func TestRestoreAfterAResizeAndAMove(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n2, n3 := w.Nodes[0], w.Nodes[1], w.Nodes[2]
	w.iqn = n1.OpenTarget(t.Context(), "disks")
	w.must(n1, "lun create v --target disks --size 4M --lun 1 --replicas 2 --node n1,n2")
	w.must(n1, "volume create moved --size 4M --node n3")
	w.must(n1, "snapshot create moved kept")
	w.save()
	w.must(n1, "volume resize v --size 64M")
	w.eventually("the host writes to the new part", func() error { _, err := w.sectorAt(n1, "v", 60<<20, "tail"); return err })
	files := filepath.Join(n3.Dir, "data", "volumes", w.volume(n1, "moved").UUID+".img")
	w.must(n1, "volume replica replace moved n3 n1 --yes")
	w.eventually("the old replica is erased", func() error {
		if _, err := os.Stat(files); err == nil {
			return fmt.Errorf("%s exists", files)
		}
		return nil
	})
	w.must(n1, "snapshot hold moved kept")
	w.must(n1, "snapshot quota moved 3G")
	w.awaitLabel(n1, "moved", func(l *storage.LabelState) bool { return l.Settings.SnapshotQuota != 0 })

	w.powerOff(w.Nodes...)
	for _, n := range []*cluster.Node{n1, n2, n3} {
		w.lose(n, "raft")
	}
	n1.Start()
	w.confirmed(n1, w.restoreCommand())
	w.powerOn(n3)
	w.must(n1, "volume force-promote v --node n1 --confirm v")
	w.rewrite("v")
	if got, err := w.sectorAt(n1, "v", 60<<20, ""); got != "tail" {
		t.Errorf("the end of the volume reads %q: %v", got, err)
	}
	w.eventually("the snapshot is ready", func() error {
		out, err := w.run(n1, "snapshot list moved")
		if err == nil && !strings.Contains(out, " ready ") {
			err = fmt.Errorf("it is not: %s", out)
		}
		return err
	})
	w.checkHeld(n1, "moved")
}
