package storage

import (
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A state that was saved some time ago knows little of the copies of its volumes. Members may
// have come and gone since, and others have served; so none of its words about who is in sync
// counts, and nothing that it says is to be erased is. All copies wait until somebody has
// compared what they remember themselves, or until an operator makes one the truth: then
// VolumeForce begins a new lineage, and the others are compared with that copy as a whole.

// epochsSince is more than a volume goes through between two looks at it: a restored volume
// begins above every epoch that one of its copies may have promised since it was saved.
const epochsSince = 1 << 20

// Resume makes a saved state the beginning of another log. It is no command: the state has
// been restored into a machine that nobody else has.
func (m *Machine) Resume() { m.ResumeAbove(addEpochs) }

func addEpochs(epoch uint64) uint64 { return epoch + epochsSince }

// ResumeAbove is Resume with the function that raises the epoch of each volume.
func (m *Machine) ResumeAbove(raise func(epoch uint64) uint64) {
	defer m.changed()
	m.s.Workers = nil
	m.s.Gone = map[string]*Gone{}
	for _, v := range m.s.Volumes {
		if v.State != Removing {
			v.resume(raise)
		}
	}

	// What was deleted then may have been taken back since: nobody but an operator has it erased.
	for _, v := range m.s.Deleted {
		v.resume(raise)
		v.State, v.Kept.Until = Deleted, time.Time{}
	}
}

func (v *Volume) resume(raise func(uint64) uint64) {
	v.Config.Epoch = raise(v.Config.Epoch)
	v.markUnproven()
}

// markUnproven makes every replica wait until the leader has compared their metadata.
func (v *Volume) markUnproven() {
	c := &v.Config
	c.ISR, c.Others, c.Incarnation = c.Members(), nil, ""

	// What was being made then may be full by now.
	v.State, v.Copies, v.Dropped = Ready, c.Members(), nil
	if v.Ages = nil; v.Reaches() {
		return // whoever serves it has the same data
	}
	v.Ages = map[string]uint64{}
	for _, n := range c.ISR {
		v.Ages[n] = core.Unproven(c.Epoch)
	}
}

// RollBack raises the epoch of every volume after a forced quorum. A later restore takes the replica
// with the highest epoch for the newest, and that must not be one of the discarded history.
//
// A volume with several replicas also gets a new lineage, because the discarded history may have
// continued without some of them (SAFETY §1.35). That history may also have undeleted a volume, so
// deleted volumes get the same treatment and no longer expire.
func (m *Machine) RollBack(index uint64, raise func(epoch uint64) uint64) {
	defer m.changed()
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
	v.Config.Epoch, v.Changed = raise(v.Config.Epoch), index
	if v.Unproven() {
		v.markUnproven()
	} else if len(v.Config.Members()) > 1 {
		v.Config.Lineage, v.Config.Incarnation = core.RollbackLineage(index), ""
	}
}

// DetachHosts takes their disks from all hosts that are not nodes, in a state that is rolled back.
// The discarded history may have given these disks to other hosts. A node needs no such step,
// because it is admitted only without sessions and mounts of its earlier incarnation.
func (m *Machine) DetachHosts(index uint64) {
	defer m.changed()
	for _, v := range m.s.ListVolumes() {
		if v.Disk == nil {
			continue
		}
		d := v.Disk.clone()
		for _, h := range v.Disk.Hosts {
			if !h.Member {
				m.diskTake(d, h.Name)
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
}

// Unproven tells whether the volume was restored and nobody knows yet which copy is the truth.
func (v *Volume) Unproven() bool {
	for _, age := range v.Ages {
		if core.IsUnproven(age) {
			return true
		}
	}
	return false
}
