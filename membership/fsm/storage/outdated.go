package storage

import (
	"errors"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// RecordsOutdated declares that the cluster state has gone back in time without a restore, for example because the
// system disks of all nodes were restored from images. It has no effect unless Stored still proves that. All volumes
// then wait for their newest replicas as after a restore (SAFETY §6.26). Value: bool, which reports the effect.
type RecordsOutdated struct {
	// Stored is the configuration in the metadata of a replica.
	Stored replica.Config `json:"stored"`
	Now    time.Time      `json:"now"`
}

// FSMKind implements fsm.Command.
func (RecordsOutdated) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindRecordsOutdated, 1 }

// Validate implements fsm.Validator.
func (c *RecordsOutdated) Validate() error {
	if c.Stored.UUID == "" || c.Now.IsZero() {
		return errors.New("distrust the records of volumes: a replica's configuration and a time are required")
	}
	return nil
}

// IsBehind reports whether a replica has stored a configuration that this record has never had. A replica stores
// only committed configurations.
func (v *Volume) IsBehind(stored *replica.Config) bool {
	return v.State == Ready && !v.Reaches() &&
		(stored.Epoch > v.Config.Epoch || Forked(stored, &v.Config) || v.contradictsHistory(stored))
}

// Forked reports whether two configurations of one lineage cannot both have been committed in one Raft log. Each
// epoch has one primary, and no replica is in sync in an epoch in which a later configuration has it out of sync.
func Forked(a, b *replica.Config) bool {
	if a.Epoch > b.Epoch {
		a, b = b, a
	}
	leftBefore := func(o replica.Other) bool { return a.InSync(o.Node) && o.Since > 0 && o.Since <= a.Epoch }
	return a.Lineage == b.Lineage && (a.Epoch == b.Epoch && a.Primary != b.Primary || slices.ContainsFunc(b.Others, leftBefore))
}

func (c *RecordsOutdated) apply(m *Machine, index uint64) (any, error) {
	if v := m.s.Volumes[c.Stored.UUID]; v == nil || !v.IsBehind(&c.Stored) {
		return false, nil
	}
	m.retireNextLUNs()
	raise := func(epoch uint64) uint64 { return fsm.Raise(max(epoch, c.Stored.Epoch), c.Now) }
	for _, v := range m.s.Volumes {
		// The exclusion of a shared volume does not depend on its record, and a new volume has no past.
		if v.State == Ready && !v.Reaches() {
			v = m.s.renewVolume(v)
			v.resume(raise)
			v.Changed = index
		}
	}
	for id, old := range m.s.Deleted {
		v := old.Clone()
		v.resumeDeleted(raise)
		v.Changed, m.s.Deleted[id] = index, &v
	}
	return true, nil
}
