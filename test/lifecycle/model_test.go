package lifecycle

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// model is what the cluster must return: the contents of the volumes and of their snapshots.
type model struct {
	volumes []*modelVolume
	// names counts the names that were given out. No name is used twice.
	names int
	// inUse lists the volumes that the current operation needs, so nested operations do not delete them.
	inUse []*modelVolume
}

// modelVolume is a volume or a clone that no command has erased.
type modelVolume struct {
	uuid, name string
	blockSize  int
	// data has every flushed write.
	data      []byte
	snapshots []*modelSnapshot
	// deleted is set while the volume can only be undeleted.
	deleted bool
	// unreachable is set while all replicas are on machines that are off.
	unreachable bool
	// quota is the snapshot quota that a command has set, or 0.
	quota int64
	// replaced lists the UUIDs of the volumes whose identity this volume has taken.
	replaced []string
}

// modelSnapshot is a snapshot that no command has removed.
type modelSnapshot struct {
	name string
	// data is nil for a snapshot that a schedule has taken at an unknown time, until it is first read.
	data []byte
	held bool
	// exemptUntil is the offset of the clocks until which the quota must spare an undo snapshot.
	exemptUntil time.Duration
	// expired is set once a retention rule has allowed the cluster to delete the snapshot. The snapshot
	// must still read back for as long as it is listed as ready.
	expired bool
}

const (
	// tightQuota is the smallest snapshot quota. No volume can reach ampleQuota.
	tightQuota = 1 << 20
	ampleQuota = 1 << 30
	// undoGrace is how long a quota spares an undo snapshot, less a margin for the duration of the test.
	undoGrace = 6 * 24 * time.Hour
	// scheduleKeeps is the number of snapshots that the schedule keeps of each volume.
	scheduleKeeps = 2
)

func (m *model) newName(prefix string) string {
	m.names++
	return fmt.Sprint(prefix, m.names)
}

// forget removes a volume that a command has erased.
func (m *model) forget(v *modelVolume) {
	m.volumes = slices.DeleteFunc(m.volumes, func(x *modelVolume) bool { return x == v })
}

// where returns the volumes that meet a condition.
func (m *model) where(ok func(*modelVolume) bool) []*modelVolume {
	return slices.DeleteFunc(slices.Clone(m.volumes), func(v *modelVolume) bool { return !ok(v) })
}

func (v *modelVolume) usable() bool { return !v.deleted && !v.unreachable }

func (v *modelVolume) snapshot(name string) *modelSnapshot {
	if i := slices.IndexFunc(v.snapshots, func(s *modelSnapshot) bool { return s.name == name }); i >= 0 {
		return v.snapshots[i]
	}
	return nil
}

func (v *modelVolume) forget(s *modelSnapshot) {
	v.snapshots = slices.DeleteFunc(slices.Clone(v.snapshots), func(x *modelSnapshot) bool { return x == s })
}

// padded returns a copy of data that is extended with zeroes to at least size bytes.
func padded(data []byte, size int) []byte {
	return append(slices.Clone(data), make([]byte, max(0, size-len(data)))...)
}

// majorityClock returns the offset of the middle clock of the three machines.
func (w *world) majorityClock() time.Duration {
	var offsets []time.Duration
	for _, n := range w.Nodes[:copies] {
		offsets = append(offsets, w.clock[n.Name])
	}
	slices.Sort(offsets)
	return offsets[copies/2]
}

// applyRetention marks the snapshots that the retention rules allow the cluster to delete, and adds
// the snapshots that the schedule has taken. These rules are the only ones: a quota that was set may
// evict what is neither held nor a recent undo snapshot, and a schedule expires its older snapshots.
func (w *world) applyRetention(v *modelVolume, listed []api.Snapshot) {
	for _, x := range listed {
		if x.Purpose == "schedule" && x.State == api.SnapshotReady && v.snapshot(x.Name) == nil {
			v.snapshots = append(v.snapshots, &modelSnapshot{name: x.Name})
		}
	}
	newer := 0
	for _, s := range slices.Backward(v.snapshots) {
		if s.held {
			continue
		}
		if v.quota == tightQuota && (s.exemptUntil == 0 || w.majorityClock() > s.exemptUntil) {
			s.expired = true
		}
		if strings.HasPrefix(s.name, snapshotSchedule) {
			s.expired = s.expired || newer >= scheduleKeeps
			newer++
		}
	}
}

// snapshotsByVolume returns the listed snapshots by the UUID of their volume, oldest first.
func (w *world) snapshotsByVolume() map[string][]api.Snapshot {
	w.t.Helper()
	all := map[string][]api.Snapshot{}
	for _, x := range list[api.Snapshot](w, api.PathSnapshots) {
		all[x.VolumeUUID] = append(all[x.VolumeUUID], x)
	}
	return all
}

// findSnapshot returns the listed snapshot with that name. Its state is empty if there is none.
func findSnapshot(listed []api.Snapshot, name string) api.Snapshot {
	if i := slices.IndexFunc(listed, func(x api.Snapshot) bool { return x.Name == name }); i >= 0 {
		return listed[i]
	}
	return api.Snapshot{}
}

// checkListed verifies that the cluster lists every snapshot of the model as ready, and returns the
// list. It removes the snapshots that a retention rule has deleted.
func (w *world) checkListed() map[string][]api.Snapshot {
	w.t.Helper()
	all := w.snapshotsByVolume()
	for _, v := range w.where((*modelVolume).usable) {
		w.applyRetention(v, all[v.uuid])
		for _, s := range v.snapshots {
			switch x := findSnapshot(all[v.uuid], s.name); {
			case x.State == api.SnapshotReady:
			case s.expired:
				w.remove(api.SnapshotPath(v.uuid, s.name))
				v.forget(s)
			default:
				w.t.Fatalf("DATA LOSS: snapshot %s@%s is gone: state %q, cause %q", v.name, s.name, x.State, x.Cause)
			}
		}
	}
	return all
}

// checkAll reads back every volume, and every snapshot on every running node that has it. It lists
// the backups, but does not restore them.
func (w *world) checkAll() {
	w.t.Helper()
	w.checkBackups()
	all := w.checkListed()
	for _, v := range w.where((*modelVolume).usable) {
		w.checkVolume(v)
		for _, s := range v.snapshots {
			w.checkSnapshot(v, s, findSnapshot(all[v.uuid], s.name).Nodes)
		}
	}
	deleted := list[api.DeletedVolume](w, api.PathDeleted)
	for _, v := range w.where(func(v *modelVolume) bool { return v.deleted }) {
		if !slices.ContainsFunc(deleted, func(d api.DeletedVolume) bool { return d.UUID == v.uuid }) {
			w.t.Fatalf("DATA LOSS: deleted volume %s was erased before the end of its retention period", v.name)
		}
	}
}

// checkVolume compares what the host reads from a volume with the model.
func (w *world) checkVolume(v *modelVolume) {
	w.t.Helper()
	w.same("volume "+v.name, w.readVolume(v), v.data)
}

// checkSnapshot reads a snapshot on each of the nodes that runs. A node reads its own copy first.
func (w *world) checkSnapshot(v *modelVolume, s *modelSnapshot, nodes []string) {
	w.t.Helper()
	for _, n := range w.running() {
		if !slices.Contains(nodes, n.Name) {
			continue
		}
		var got []byte
		what := fmt.Sprintf("DATA LOSS unless snapshot %s@%s is readable", v.name, s.name)
		testwait.Until(w.t, what, stepLimit, func() (err error) {
			got, err = w.export(n, v, s.name)
			if err != nil && s.expired && findSnapshot(w.snapshotsByVolume()[v.uuid], s.name).State != api.SnapshotReady {
				return nil
			}
			return err
		})
		if got == nil {
			return
		}
		if s.data == nil {
			s.data = got
		}
		w.same(fmt.Sprintf("snapshot %s@%s on %s", v.name, s.name, n.Name), got, s.data)
	}
}

// same fails the test if got differs from want.
func (w *world) same(what string, got, want []byte) {
	w.t.Helper()
	w.comparisons++
	if !bytes.Equal(got, want) {
		w.t.Fatalf("DATA LOSS: %s: %s", what, difference(got, want))
	}
}

const sector = 512

// difference describes where got differs from want.
func difference(got, want []byte) string {
	var sectors []int
	for o := 0; o+sector <= min(len(got), len(want)); o += sector {
		if !bytes.Equal(got[o:o+sector], want[o:o+sector]) {
			sectors = append(sectors, o/sector)
		}
	}
	return fmt.Sprintf("it has %d bytes and should have %d; %d sectors differ, starting with %v",
		len(got), len(want), len(sectors), sectors[:min(len(sectors), 10)])
}
