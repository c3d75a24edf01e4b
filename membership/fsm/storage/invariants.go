package storage

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

func init() {
	if invariants.Enabled {
		invariants.Register(newChecker)
	}
}

// checker checks the invariants of the storage state, and remembers what it needs of the previous
// state.
type checker struct {
	m          *Machine
	generation invariants.Counter
	volumes    map[string]*volumeHistory // by UUID
	workers    map[string]Worker         // by node
	format     uint32                    // the cluster format at the previous check
	ended      int                       // Machine.endedTombstones at the previous check
}

// volumeHistory is the previous state of a volume. It is a copy, so that the checker also detects a
// record that was modified in place.
type volumeHistory struct {
	config       replica.Config
	identity     Identity
	lastSnapshot uint64
	settings     Settings
	revision     uint64
}

func newChecker(m *Machine) invariants.Checker {
	return &checker{m: m, volumes: map[string]*volumeHistory{}, workers: map[string]Worker{}}
}

// Size implements invariants.Sizer.
func (c *checker) Size() int { return len(c.m.s.Volumes) + len(c.m.s.Deleted) + len(c.m.s.Targets) }

// Check implements invariants.Checker.
func (c *checker) Check() error {
	s := c.m.s
	defer func() { c.format = c.m.format() }()
	return cmp.Or(c.checkVolumes(), s.checkUniqueVolumes(), s.checkTargets(), c.checkRemovals(), c.checkWorkers(),
		s.checkAddresses(), s.checkPaths(), c.generation.Advance("the LUN map generation", s.Generation))
}

func (c *checker) checkVolumes() error {
	s := c.m.s
	for _, volumes := range []map[string]*Volume{s.Volumes, s.Deleted} {
		for id, v := range volumes {
			err := cmp.Or(s.checkVolumeKey(id, v), validConfig(&v.Config), v.checkReplicas(), v.checkSnapshots(),
				s.checkDisk(v), c.checkOwner(v), c.checkChange(v), v.checkReserve())
			if err != nil {
				return fmt.Errorf("volume %s: %w", v.Name, err)
			}
		}
	}
	return nil
}

// checkReserve checks that only the files of the nodes' volume directories reserve space.
func (v *Volume) checkReserve() error {
	if v.Reserve.Bytes < 0 || v.IsReserved() && (v.Store != "" || v.IsView() || v.Reserve.Index == 0) {
		return fmt.Errorf("invalid reserved space %+v", v.Reserve)
	}
	return nil
}

// checkVolumeKey checks that no node is told to erase a volume that still exists (SAFETY §4).
func (s *State) checkVolumeKey(id string, v *Volume) error {
	switch deleted := s.Deleted[id] != nil; {
	case v.Config.UUID != id:
		return fmt.Errorf("the UUID is %s, but the record is stored under %s", v.Config.UUID, id)
	case s.Gone[id] != nil:
		return errors.New("the volume has both a record and a tombstone")
	case deleted != (v.State == Deleted):
		return fmt.Errorf("the state %q does not match the list of deleted volumes", v.State)
	}
	return nil
}

// checkReplicas checks the fields that refer to the members of the volume (SAFETY §1).
func (v *Volume) checkReplicas() error {
	c := &v.Config
	for _, o := range c.Others {
		if o.Since > c.Epoch {
			return fmt.Errorf("%s is out of sync since epoch %d, but the epoch is %d", o.Node, o.Since, c.Epoch)
		}
	}
	for _, node := range c.ISR {
		if v.State == Ready && !v.Made(node) {
			return fmt.Errorf("%s is in sync, but has not created its replica", node)
		}
	}
	for _, node := range slices.Concat(v.Copies, v.Filling) {
		if !v.isMember(node) {
			return fmt.Errorf("%s is recorded as having a replica, but is not a member", node)
		}
	}
	for node := range v.Dropped {
		if v.isMember(node) {
			return fmt.Errorf("%s must erase its replica, but is a member", node)
		}
	}
	for node := range v.Ages {
		if !c.InSync(node) {
			return fmt.Errorf("%s has a data generation, but is not in sync", node)
		}
	}
	for node := range v.PartialRollbacks {
		if c.Other(node) == nil {
			return fmt.Errorf("%s has only a part of a rollback, but is in sync or is not a member", node)
		}
	}
	for old, replacement := range v.Replacing {
		if !v.isMember(old) || !v.isMember(replacement) {
			return fmt.Errorf("%s replaces %s, but one of them is not a member", replacement, old)
		}
	}
	return nil
}

func (v *Volume) checkSnapshots() error {
	names := invariants.Unique[string]{}
	for i := range v.Snapshots {
		s := &v.Snapshots[i]
		switch {
		case s.ID > v.LastSnapshot || i > 0 && s.ID <= v.Snapshots[i-1].ID:
			return fmt.Errorf("snapshot %d is out of order, and the last ID is %d", s.ID, v.LastSnapshot)
		case s.State == SnapshotCreating && v.CreatingSnapshot() != s:
			return errors.New("two snapshots are being taken")
		case s.State == SnapshotReady && len(s.Nodes) == 0:
			return fmt.Errorf("snapshot %s is ready, but no replica has it", s.Name)
		case slices.ContainsFunc(s.Nodes, func(node string) bool { return !v.isMember(node) }):
			return fmt.Errorf("snapshot %s is on %v, but the members are %v", s.Name, s.Nodes, v.Config.Members())
		case s.Protected() && s.Removed:
			return fmt.Errorf("snapshot %s is held, but it was removed", s.Name)
		case !s.Listed():
			continue
		}
		if err := names.Add("name", s.Name, "a snapshot"); err != nil {
			return err
		}
	}
	return nil
}

// checkDisk checks that the target of a disk admits exactly the hosts that have attached the disk.
func (s *State) checkDisk(v *Volume) error {
	d := v.Disk
	if d == nil || len(d.Hosts) == 0 {
		return nil
	}
	var initiators []string
	for _, h := range d.Hosts {
		initiators = append(initiators, h.Initiator)
	}
	slices.Sort(initiators)
	switch t := s.Targets[d.Target]; {
	case t == nil || t.Disk != v.Config.UUID:
		return fmt.Errorf("the disk is attached, but %q is not its target", d.Target)
	case t.ACL.Open || !slices.Equal(t.ACL.Initiators, initiators):
		return fmt.Errorf("the disk is attached to %v, but its target has the access list %+v", initiators, t.ACL)
	case !d.Shared && len(d.Hosts) > 2: // a second host may join the holder
		return fmt.Errorf("the exclusive disk is attached to %d hosts", len(d.Hosts))
	}
	return nil
}

func (c *checker) checkOwner(v *Volume) error {
	if v.IsHidden() && (v.Owner == "" || v.State != Ready && v.State != Removing) {
		return fmt.Errorf("the volume is hidden, but its owner is %q and its state is %s", v.Owner, v.State)
	}
	if v.MaybeUndeleted && !v.IsHidden() {
		return fmt.Errorf("the volume may have been undeleted, but it is %s and not hidden", v.State)
	}
	if v.Owner == "" || c.m.tenants == nil {
		return nil
	}
	if _, exists := c.m.tenants.Quota(v.Owner); !exists {
		return fmt.Errorf("the owner %s is not a tenant", v.Owner)
	}
	return nil
}

// checkChange compares a volume with its previous state, and remembers the current state.
func (c *checker) checkChange(v *Volume) error {
	now, identity := &v.Config, v.Identity
	identity.Name = "" // a rename sets it
	switch was := c.volumes[now.UUID]; {
	case was == nil:
	case now.Epoch < was.config.Epoch:
		return fmt.Errorf("the epoch decreased from %d to %d", was.config.Epoch, now.Epoch)
	case now.Epoch == was.config.Epoch && !sameConfig(now, &was.config):
		return fmt.Errorf("the configuration changed from %+v to %+v without a new epoch", was.config, *now)
	case now.Size < was.config.Size:
		return fmt.Errorf("the size decreased from %d to %d", was.config.Size, now.Size)
	case identity != was.identity && (identity.UUID == was.identity.UUID || v.Revision == was.revision), now.BlockSize != was.config.BlockSize:
		return errors.New("the SCSI identity or the block size changed")
	case v.LastSnapshot < was.lastSnapshot:
		return fmt.Errorf("the last snapshot ID decreased from %d to %d", was.lastSnapshot, v.LastSnapshot)
	case v.Revision < was.revision:
		return fmt.Errorf("the revision decreased from %d to %d", was.revision, v.Revision)
	case v.Revision == was.revision && c.format >= FormatWithRevisions && !v.Settings().Equal(was.settings):
		return fmt.Errorf("the settings changed from %+v to %+v without a new revision", was.settings, v.Settings())
	case now.Epoch == was.config.Epoch:
		was.lastSnapshot, was.settings, was.revision, was.identity = v.LastSnapshot, v.Settings(), v.Revision, identity
		return nil
	}
	c.volumes[now.UUID] = &volumeHistory{now.Clone(), identity, v.LastSnapshot, v.Settings(), v.Revision}
	return nil
}

func sameConfig(a, b *replica.Config) bool {
	return a.Primary == b.Primary && a.Incarnation == b.Incarnation && a.Lineage == b.Lineage &&
		a.Preferred == b.Preferred && a.Size == b.Size && a.Want == b.Want && a.MinInSync == b.MinInSync &&
		slices.Equal(a.ISR, b.ISR) && slices.Equal(a.Others, b.Others)
}

// checkRemovals checks that a removed volume leaves a tombstone, without which no node erases it. If
// checks were skipped, the tombstone may have ended since.
func (c *checker) checkRemovals() error {
	ended := c.m.endedTombstones - c.ended
	c.ended = c.m.endedTombstones
	for id := range c.volumes {
		if c.m.s.Volumes[id] != nil || c.m.s.Deleted[id] != nil {
			continue
		}
		if c.m.s.Gone[id] == nil {
			ended--
		}
		if ended < 0 {
			return fmt.Errorf("volume %s has disappeared without a tombstone", id)
		}
		delete(c.volumes, id)
	}
	return nil
}

// checkUniqueVolumes checks that neither operators nor initiators can confuse two volumes.
func (s *State) checkUniqueVolumes() error {
	unique := invariants.Unique[[2]string]{}
	add := func(what, key, id string) error {
		if key == "" {
			return nil
		}
		return unique.Add("key", [2]string{what, key}, id)
	}
	addIdentity := func(id string, x *Identity) error {
		return cmp.Or(add("product", x.Product, id), add("NAA", x.NAA, id), add("serial", x.Serial, id))
	}
	for id, v := range s.Volumes {
		if err := cmp.Or(add("name", v.Name, id), add("LV", v.LV, id), addIdentity(id, &v.Identity)); err != nil {
			return err
		}
	}
	for id, v := range s.Deleted {
		if err := addIdentity(id, &v.Identity); err != nil {
			return err
		}
	}
	return nil
}

func (s *State) checkTargets() error {
	tids, generations := invariants.Unique[int]{}, invariants.Unique[uint64]{}
	for iqn, t := range s.Targets {
		if t.IQN != iqn || t.Generation > s.Generation {
			return fmt.Errorf("target %s is stored under the name %s with generation %d, and the last generation is %d",
				t.IQN, iqn, t.Generation, s.Generation)
		}
		if err := cmp.Or(tids.Add("TID", t.TID, iqn), s.checkLUNs(t, generations), s.checkBoundAccounts(t)); err != nil {
			return fmt.Errorf("target %s: %w", iqn, err)
		}
	}
	return nil
}

// checkLUNs checks that each LUN maps a volume that can be served, under a generation of its own
// (SAFETY §4).
func (s *State) checkLUNs(t *Target, generations invariants.Unique[uint64]) error {
	for number, l := range t.LUNs {
		switch v := s.Volumes[l.Volume]; {
		case l.Number != number || l.Target != t.IQN:
			return fmt.Errorf("LUN %d of %s is stored as LUN %d", l.Number, l.Target, number)
		case v == nil || v.State == Removing:
			return fmt.Errorf("LUN %d maps the removed volume %s", number, l.Volume)
		case l.Generation > s.Generation:
			return fmt.Errorf("LUN %d has generation %d, but the last generation is %d", number, l.Generation, s.Generation)
		}
		if err := generations.Add("LUN generation", l.Generation, t.IQN); err != nil {
			return err
		}
	}
	return nil
}

func (s *State) checkBoundAccounts(t *Target) error {
	for _, name := range t.Auth.Incoming {
		if s.Accounts[name] == nil {
			return fmt.Errorf("the bound account %s does not exist", name)
		}
	}
	return nil
}

// checkWorkers checks that a late report cannot revive a dead storage worker (SAFETY §1.15).
func (c *checker) checkWorkers() error {
	for node, w := range c.m.s.Workers {
		if was, known := c.workers[node]; known && w.older(&was) {
			return fmt.Errorf("the worker record of %s went back from %+v to %+v", node, was, *w)
		}
		c.workers[node] = *w
	}
	return nil
}
