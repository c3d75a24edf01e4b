package storage

import (
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A cluster state that is restored from a backup has outdated information about replicas. Replicas
// may have been added or removed since the backup, and other nodes may have been primary. The
// restored state is therefore not trusted about which replicas are in sync, and the erasures that
// it had scheduled are not carried out. All replicas wait until their own metadata has been
// compared, or until an operator force-promotes one. In both cases, VolumeForce starts a new
// lineage, and the other replicas are compared with the promoted replica in full.

// epochsSince exceeds the number of epochs that a volume can go through between a backup and its
// restore. A restored volume therefore starts above every epoch that one of its replicas may have
// promised since the backup.
const epochsSince = 1 << 20

// Resume prepares a saved state to be the start of a new Raft log. It is not a Raft command,
// because the state has been restored into a state machine that is not replicated yet.
func (m *Machine) Resume() { m.ResumeAbove(addEpochs) }

func addEpochs(epoch uint64) uint64 { return epoch + epochsSince }

// ResumeAbove is like Resume, but uses raise to compute the new epoch of each volume.
func (m *Machine) ResumeAbove(raise func(epoch uint64) uint64) {
	defer m.changed()
	m.retireNextLUNs()
	m.s.Workers = nil
	m.s.Gone = map[string]*Gone{}
	for _, v := range m.s.Volumes {
		if v.State != Removing {
			v.resume(raise)
		}
	}

	for _, v := range m.s.Deleted {
		v.resumeDeleted(raise)
	}
}

// resumeDeleted is resume for a deleted volume. It may have been undeleted since, so it no longer expires. Only an
// operator can have it erased.
func (v *Volume) resumeDeleted(raise func(uint64) uint64) {
	v.resume(raise)
	v.State, v.Kept.Until = Deleted, time.Time{}
}

func (v *Volume) resume(raise func(uint64) uint64) {
	v.Config.Epoch, v.MaybeUndeleted = raise(v.Config.Epoch), v.IsHidden()
	v.interruptSnapshotWork()
	v.interruptLoad()
	v.forgetWriteLoss()
	v.markUnproven()
}

// markUnproven makes every replica wait until the leader has compared their metadata.
func (v *Volume) markUnproven() {
	c := &v.Config
	c.ISR, c.Others, c.Incarnation = c.Members(), nil, ""
	v.PartialRollbacks = nil // the label of the chosen replica decides
	v.History = nil          // the chosen replica may belong to another branch

	// A replica that was still being created at the time of the backup may contain data by now.
	v.State, v.Copies, v.Dropped = Ready, c.Members(), nil
	v.Ages = nil
	if v.Reaches() {
		return // every node that serves the volume accesses the same data
	}
	v.Ages = map[string]uint64{}
	for _, n := range c.ISR {
		v.Ages[n] = core.Unproven(c.Epoch)
	}
}

// RollBack raises the epoch of every volume after a forced quorum. A later restore treats the
// replica with the highest epoch as the newest, and that replica must not belong to the discarded
// history.
//
// A volume with several replicas also gets a new lineage, because the discarded history may have
// continued without some of them (SAFETY §1.35). That history may also have undeleted a volume, so
// deleted volumes get the same treatment and no longer expire.
func (m *Machine) RollBack(index uint64, raise func(epoch uint64) uint64) {
	defer m.changed()
	m.retireNextLUNs()
	for _, v := range m.s.Volumes {
		if v.State != Removing {
			m.s.renewVolume(v).rollBack(index, raise)
		}
	}
	for id, old := range m.s.Deleted {
		v := old.Clone()
		v.rollBack(index, raise)
		v.State, v.Kept.Until = Deleted, time.Time{}
		m.s.Deleted[id] = &v
	}
}

func (v *Volume) rollBack(index uint64, raise func(epoch uint64) uint64) {
	v.Config.Epoch, v.Changed, v.History = raise(v.Config.Epoch), index, nil
	v.MaybeUndeleted = v.IsHidden()
	v.interruptSnapshotWork()
	v.interruptLoad()
	v.forgetWriteLoss()
	if v.Unproven() {
		v.markUnproven()
	} else if len(v.Config.Members()) > 1 {
		v.Config.Lineage, v.Config.Incarnation = core.RollbackLineage(index), ""
	}
}

// DetachHosts detaches the disks of all hosts that are not nodes, in a state that is rolled back.
// The discarded history may have attached these disks to other hosts. A node needs no such step,
// because it is admitted only without sessions and mounts of its earlier incarnation.
func (m *Machine) DetachHosts(index uint64) {
	defer m.changed()
	for _, v := range m.s.ListVolumes() {
		if v.Disk != nil {
			m.detachHostsOf(index, &v, func(h DiskHost) bool { return !h.Member })
		}
	}
}

// detachHostsOf detaches the disk v from the selected hosts, which other hosts may have replaced in a
// discarded history.
func (m *Machine) detachHostsOf(index uint64, v *Volume, selected func(DiskHost) bool) {
	d := v.Disk.clone()
	for _, h := range v.Disk.Hosts {
		if selected(h) {
			m.revokeDisk(d, h.Name)
			d.Last, d.Grant = "", 0 // a host that still has it mounted must not continue
		}
	}
	if d.Host(d.Last) == nil { // the same applies to a host or node that had lost the disk before
		d.Last = ""
	}
	if len(d.Hosts) != len(v.Disk.Hosts) || d.Last != v.Disk.Last {
		rec := m.s.renewVolume(m.s.Volumes[v.Config.UUID])
		rec.Disk, rec.Changed = d, index
	}
}

// Unproven reports whether the volume was restored and its authoritative replica has not been
// determined yet.
func (v *Volume) Unproven() bool {
	for _, age := range v.Ages {
		if core.IsUnproven(age) {
			return true
		}
	}
	return false
}
