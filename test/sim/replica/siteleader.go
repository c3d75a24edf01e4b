package replica

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// This file models node/feature/volumerecovery for a volume without users. A method that has the name of a function
// in that package must make the same decisions.

func (s *site) assess() recovery.Assessment {
	v := s.record()
	return recovery.Assess(v, func(node string) recovery.Node {
		if h := s.online(node); h != nil {
			return recovery.Node{Online: true, Report: h.worker.report(v)}
		}
		return recovery.Node{Dead: !s.active[node], Reset: !s.active[node]}
	})
}

// metadata returns what the host responds when the leader queries its replica.
func (h *host) metadata() recovery.Metadata {
	d := h.files.known()
	if h.files.disk == nil || d.Config.UUID == "" || d.Boot == "" {
		return recovery.Metadata{Error: "it has no usable replica"}
	}
	m := recovery.Metadata{Config: d.Config, Commit: d.Commit, Age: d.Age, Ages: d.Ages,
		Suspect: d.MayHaveLostWrites(h.worker.bootID()) && len(d.Active) > 0}
	if h.files.discarded {
		m.Error = recovery.DiscardedError
	}
	return m
}

func (s *site) queryReplicas() (seen map[string]recovery.Metadata, silent []string) {
	seen = map[string]recovery.Metadata{}
	for _, node := range slices.Sorted(maps.Keys(s.active)) {
		h := s.online(node)
		if h == nil && s.active[node] {
			silent = append(silent, node)
		} else if h != nil && (h.metadata().Readable() || s.record().Shown(node)) {
			seen[node] = h.metadata()
		}
	}
	return seen, silent
}

// lead runs the leader's tasks periodically.
func (s *site) lead() {
	s.after(s.between(300*time.Millisecond, time.Second), func() {
		// A worker has examined its files before the leader can query them.
		if up := s.running(); len(up) > 0 && !slices.ContainsFunc(up, func(h *host) bool { return h.worker.woken }) {
			s.promoteNewestReplicas()
			if next, possible := s.assess().AfterPowerCut(); possible && s.shrinkInSyncSet(next) == nil {
				s.count(continuedAfterPowerCut, "%v", next.ISR)
			}
		}
		s.lead()
	})
}

func (s *site) promoteNewestReplicas() {
	v := s.record()
	if !v.Unproven() {
		s.recordReturned(v)
		return
	}
	seen, silent := s.queryReplicas()
	verdict := recovery.Choose(v.Config.Members(), seen)
	verdict.WaitFor(silent)
	if verdict.Discarded {
		verdict.WaitFor(slices.DeleteFunc(slices.Sorted(maps.Keys(s.active)), s.IsStorage))
	}
	found := slices.DeleteFunc(slices.Clone(verdict.Members), func(node string) bool { return !v.Shown(node) && !s.active[node] })
	if verdict.Node == "" {
		found = append(found, v.Config.Members()...)
	}
	found = slices.Compact(slices.Sorted(slices.Values(found)))
	changed := !verdict.Unrecorded && !slices.Equal(found, slices.Sorted(slices.Values(v.Config.Members())))
	if changed && s.recordReplicas(found, verdict.Epoch) != nil || verdict.Node == "" {
		return
	}
	s.isolateReplica(verdict.Node)
	if s.commitPromotion(verdict.Node, s.forcedLineage(verdict.Node, true)) == nil {
		s.count(newestPromoted, "%s", verdict.Node)
	}
}

// recordReturned includes the conditions under which the leader calls it.
func (s *site) recordReturned(v *storage.Volume) {
	unlisted := slices.ContainsFunc(s.running(), func(h *host) bool { return h.worker.unlisted })
	if !unlisted || len(s.assess().States().Dead) < len(v.Config.ISR) {
		return
	}
	seen, silent := s.queryReplicas()
	if verdict, returned := recovery.Returned(v, seen); returned && len(silent) == 0 && s.recordReplicas(verdict.Members, verdict.Epoch) == nil {
		s.count(diskReturned, "%v", verdict.Members)
	}
}

func (s *site) recordReplicas(nodes []string, epoch uint64) error {
	return s.commit(storage.ReplicasFound{Request: s.unique("found"), UUID: s.volume, Epoch: s.record().Config.Epoch, Members: nodes, Above: epoch})
}

func (s *site) shrinkInSyncSet(n core.Config) error {
	return s.commit(storage.VolumeCAS{Request: s.unique("shrink"), Epoch: s.record().Config.Epoch, Config: n, By: n.Primary})
}

func (s *site) isolateReplica(node string) {
	v, p := s.record(), s.assess().States()
	stuck := len(p.Able) == 0 && len(p.Silent) == 0
	hasLivePeer := slices.ContainsFunc(v.Config.ISR, func(n string) bool { return n != node && !slices.Contains(p.Dead, n) })
	if (stuck && hasLivePeer || v.Unproven() && len(v.Config.ISR) > 1) && v.Config.InSync(node) {
		_ = s.shrinkInSyncSet(replica.Narrow(&v.Config, node, []string{node})) // VolumeForce reports the obstacle
	}
}

func (s *site) forcedLineage(node string, newest bool) string {
	v := s.record()
	seen, _ := s.queryReplicas()
	known := seen[node].Config
	from := known.LastInSync(node)
	if newest {
		from = core.NoEpoch
	} else if v.Unproven() && (len(recovery.Rivals(node, seen)) > 0 || recovery.Choose(v.Config.Members(), seen).Forked) {
		from = 0
	}
	return core.ForcedLineage(s.unique("l"), known.Lineage, from)
}

func (s *site) commitPromotion(node, lineage string) error {
	c := &s.record().Config
	return s.commit(storage.VolumeForce{Request: s.unique("force"), UUID: s.volume, Epoch: c.Epoch, Node: node,
		Complete: s.online(node).metadata().Overruled(node, c),
		Lineage:  lineage, Operator: "operator", Reason: "recovery", Now: s.wall()})
}

var errMayStillServe = errors.New("an in-sync replica is not confirmed to be off")

// volumeForce models "volume recover --from NODE". The caller handles spare copies.
func (s *site) volumeForce(node string, givenUp []string) error {
	unrecorded, err := s.recordUnrecorded(node)
	if err != nil {
		return err
	}
	if !unrecorded {
		if err := s.assess().MayContinue(node, givenUp); err != nil {
			return err
		}
		if resumed, err := s.resumeWithSurvivors(node, givenUp); resumed || err != nil {
			return err
		}
		if err := s.assess().MayPromote(node, givenUp); err != nil {
			return err
		}
	}
	lineage := s.forcedLineage(node, false)
	s.isolateReplica(node)
	if err := s.commitPromotion(node, lineage); err != nil {
		return err
	}
	s.count(forcedPromotion, "%s", node)
	return nil
}

func (s *site) recordUnrecorded(node string) (bool, error) {
	c, p := &s.record().Config, s.assess().States()
	if c.InSync(node) || (c.Other(node) != nil || len(p.Waiting) > 0) && !c.RolledBack() || len(p.Able) > 0 {
		return false, nil
	}
	seen, _ := s.queryReplicas()
	found, ok := seen[node]
	if !ok || slices.Contains(recovery.Recorded(c, seen), node) {
		return false, nil
	}
	if own := found.Config.Other(node); own != nil && own.State == core.NewCopy {
		return false, errors.New("the unlisted replica never completed its initial sync")
	}
	if len(p.Silent) > 0 {
		return false, errMayStillServe
	}
	nodes := slices.DeleteFunc(c.Members(), func(n string) bool {
		return n == node || !slices.Contains(found.Config.Members(), n) && !slices.Contains(p.Waiting, n)
	})
	return true, s.recordReplicas(append(nodes, node), found.Config.Epoch)
}

// resumeWithSurvivors reports whether the waiting replicas serve the volume again. It advances the time.
func (s *site) resumeWithSurvivors(node string, givenUp []string) (bool, error) {
	p := s.assess().States()
	unnamed := slices.ContainsFunc(p.Unopened, func(n string) bool { return !slices.Contains(givenUp, n) })
	switch {
	case !slices.Contains(p.Waiting, node) || len(p.Able) > 0 || unnamed || s.record().Unproven():
		return false, nil
	case len(p.Silent) > 0:
		return false, errMayStillServe
	case len(p.Waiting) == 1:
		return false, nil
	}
	if lost := slices.Concat(p.Dead, p.Unopened); len(lost) > 0 {
		if err := s.shrinkInSyncSet(s.assess().WithoutLost(node, lost)); err != nil {
			return false, err
		}
	}
	return s.awaitServed(8*time.Second) || p.KeepsWaiting(givenUp) || len(s.assess().States().Able) > 0, nil
}

// exchange continues the volume from a set-aside replica of h, as releaseSetAside, volumeAdopt and exchange do. The
// replicas of the replaced volume become spare copies. The run ends afterward, because the simulation follows only
// one UUID.
func (s *site) exchange(h *host, f *replicaFiles) error {
	old := s.record()
	for _, x := range s.hosts {
		if x.worker != nil {
			x.worker.close()
		}
		x.spare, x.files = append(x.spare, x.files), &replicaFiles{}
	}
	nv := s.newVolume("recovering", []string{h.name})
	h.files = &replicaFiles{disk: f.disk, meta: &metaFile{}}
	h.files.meta.write(&core.Persist{Promised: 1, Lineage: nv.Config.Lineage, Config: &nv.Config, Boot: h.worker.bootID(), Sync: true})
	if err := s.commit(storage.VolumeAdopt{Request: s.unique("adopt"), Epoch: 1, Volume: nv}); err != nil {
		return err
	}
	s.volume = nv.Config.UUID
	if !s.awaitServed(serveTime) {
		return errors.New("the spare copy is not served")
	}
	kept := s.newVolume("replaced", []string{h.name})
	kept.Identity.UUID = kept.Config.UUID
	return s.commit(storage.VolumeReplace{Request: s.unique("exchange"), Old: old.Config.UUID, Identity: old.PortableIdentity(),
		Name: old.Name, Spare: true, Kept: storage.Replacement{By: s.volume, Name: kept.Name, Identity: kept.Identity}})
}
