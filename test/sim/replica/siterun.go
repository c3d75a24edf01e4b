package replica

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// These are the events and the outcomes that a run counts.
const (
	nodeFails        = "event: a node loses power"
	powerCut         = "event: all nodes lose power"
	forcedQuorum     = "event: quorum is forced on a node"
	outdatedQuorum   = "event: quorum is forced on a node with an outdated record"
	forcedPromotion  = "event: an operator promotes a replica"
	dataDiskLost     = "event: a node is lost with its data disk"
	systemDiskLost   = "event: a node loses its system disk and keeps its name"
	nodeRenamed      = "event: a node loses its system disk and gets another name"
	imagesRestored   = "event: all system disks are restored from images"
	replicaRemoved   = "event: a replica is removed"
	replicaAdded     = "event: a replica is added"
	writeFlushed     = "event: a write is flushed"
	promotionRefused = "outcome: a promotion is refused"
	removalRefused   = "outcome: MayRemove refuses a removal"
	replicaSetAside  = "outcome: a replica is set aside"
	replicaErased    = "outcome: a replica is erased"
	stateOutdated    = "outcome: a replica proves that the state is outdated"
	newestPromoted   = "outcome: the leader promotes the newest replica"
	diskReturned     = "outcome: a volume returns with a data disk under another name"
	writeDestroyed   = "outcome: the loss of a data disk destroys a flushed write"

	continuedAfterPowerCut = "outcome: the leader continues after a power cut"
	continuedByItself      = "outcome: the volume continues without a command"
	continuedFromReplica   = "outcome: a command continues the volume from a replica"
	continuedFromSpare     = "outcome: a command continues the volume from a set-aside replica"
)

// These are the cases to which the invariants do not apply. In the first two, a data disk is lost together with the
// last usable copy of a write. The product may later erase the copy that remains.
const (
	leftInRemovedReplica = "excluded: a lost disk leaves a write only in a replica whose removal is already committed"
	leftInNewReplica     = "excluded: a lost disk leaves a write only in a replica whose initial sync has not finished"
	nameOfAnotherMember  = "excluded: a complete replica is on a node with the name of another of its members"
)

// These are the invariants of a recovery.
const (
	lastCopySurvives = "no step destroys the last copy of a flushed write"
	copyContinues    = "a complete copy can continue its volume"
)

const (
	// siteSize is the size of the volume. Each write has a chunk of its own, so that no write hides the loss of another.
	siteSize = 2 * core.ExtentSize
	// serveTime is how long a volume may need until it is served.
	serveTime = 8 * time.Second
)

// RunRecoveries runs one seed of disasters and recoveries. It records a trace if loud is set.
func RunRecoveries(seed uint64, loud bool) Result {
	s := &site{active: map[string]bool{}}
	s.world = world{r: rand.New(rand.NewPCG(seed, 0x5173)), loud: loud, seen: map[string]int{}}
	s.latency = []time.Duration{time.Millisecond, 10 * time.Millisecond, 50 * time.Millisecond}[s.r.IntN(3)]
	s.state = storage.New(s)
	s.state.Bind(s)
	replicas := []int{1, 2, 2, 3, 3, 3}[s.r.IntN(6)]
	var names []string
	for i := range 3 + s.r.IntN(2) {
		h := &host{s: s, name: string(rune('a' + i)), files: &replicaFiles{}}
		s.hosts, names = append(s.hosts, h), append(names, h.name)
		h.powerOn()
	}
	nv := s.newVolume("db", names[:replicas])
	s.volume = nv.Config.UUID
	s.mustCommit(storage.VolumeCreate{Request: "create", Volume: nv})
	s.lead()
	s.client()
	s.wait(2 * time.Second)
	s.takeImages()
	disasters := s.chooseDisasters()
	for range 4 + s.r.IntN(28) {
		s.disturb(disasters)
		s.wait(s.between(50*time.Millisecond, 5*time.Second))
	}
	s.checkContinuation()
	return Result{Seed: seed, Broken: s.broken, Trace: s.trace, Seen: s.seen}
}

func (s *site) newVolume(name string, nodes []string) storage.NewVolume {
	id := uuid.NewSHA1(uuid.Nil, []byte(name))
	identity, err := storage.NewIdentity(id, bytes.NewReader(id[:]))
	s.check("a volume gets an identity", err == nil, "%v", err)
	return storage.NewVolume{Name: name, Identity: identity, Config: core.Config{UUID: id.String(), Size: siteSize, BlockSize: block,
		Epoch: 1, Primary: nodes[0], ISR: nodes, Lineage: s.unique("l")}}
}

func (s *site) wait(d time.Duration) { s.run(s.now + d) }

// primary returns the replica that serves the volume, or nil.
func (s *site) primary() *openReplica {
	if h := s.online(s.record().Config.Primary); h != nil && h.worker.replica != nil && h.worker.replica.Role() == core.Serving {
		return h.worker.replica
	}
	return nil
}

func (s *site) awaitServed(limit time.Duration) bool {
	for end := s.now + limit; s.primary() == nil && s.now < end; {
		s.wait(100 * time.Millisecond)
	}
	return s.primary() != nil
}

// client keeps writing to new blocks, and flushes most of its writes.
func (s *site) client() {
	s.after(s.between(100*time.Millisecond, 1500*time.Millisecond), func() {
		if r := s.primary(); r != nil && s.written*core.ChunkSize < siteSize {
			b := s.written * core.ChunkSize / block
			s.written++
			r.submit(core.Op{Kind: core.Write, Off: b * block, Len: block, Data: encode(uint64(s.written))}, func() {
				if s.chance(0.8) {
					r.submit(core.Op{Kind: core.Flush}, func() { s.noteFlushed(b) })
				}
			})
		}
		s.client()
	})
}

func (r *openReplica) submit(op core.Op, then func()) {
	op.ID = r.w.s.next()
	r.ops[op.ID] = then
	r.later(0, func(now env.Boot) { r.Submit(op, now) })
}

func (s *site) noteFlushed(b int64) {
	c := &s.record().Config
	s.count(writeFlushed, "block %d on %v", b, c.ISR)
	s.flushed = append(s.flushed, b)
	for _, h := range s.running() {
		if c.InSync(h.name) && h.files.has(b) {
			h.files.complete = true
		}
	}
	s.checkCopies("the flush")
}

// hasCopy reports whether a replica for which counts is true has the write to block b.
func (s *site) hasCopy(b int64, counts func(*replicaFiles) bool) bool {
	has := func(f *replicaFiles) bool { return f.has(b) && counts(f) }
	return slices.ContainsFunc(s.hosts, func(h *host) bool { return has(h.files) || slices.ContainsFunc(h.spare, has) })
}

// checkCopies checks that every flushed write is still on some disk after a step.
func (s *site) checkCopies(step string) {
	lost := slices.DeleteFunc(slices.Clone(s.flushed), func(b int64) bool { return s.hasCopy(b, anyReplica) })
	s.check(lastCopySurvives, len(lost) == 0, "after %s, no disk has the blocks %v", step, lost)
}

func (s *site) anyHost() *host { return s.hosts[s.r.IntN(len(s.hosts))] }

// victim returns a random host, and prefers the primary.
func (s *site) victim() *host {
	if h := s.online(s.record().Config.Primary); h != nil && s.chance(0.4) {
		return h
	}
	return s.anyHost()
}

// chooseDisasters returns the disasters of a run. A run that has only some kinds repeats them more often.
func (s *site) chooseDisasters() []func() {
	all := []func(){s.forceQuorum, s.loseDataDisk, s.loseSystemDisk, s.restoreImages}
	s.r.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:1+s.r.IntN(len(all))]
}

// disturb injects one event.
func (s *site) disturb(disasters []func()) {
	if s.chance(0.1) {
		s.takeImages()
	}
	if s.primary() == nil && s.chance(0.4) {
		s.promoteAny()
		return
	}
	events := []func(){s.failNode, s.failNode, s.startNode, s.startNode, s.startNode, s.cutPower, s.removeReplica, s.addReplica}
	if s.chance(0.35) {
		events = disasters
	}
	events[s.r.IntN(len(events))]()
	if len(s.running()) == 0 {
		s.startNode()
	}
}

func (s *site) failNode() {
	if h := s.victim(); h.worker != nil {
		s.count(nodeFails, "%s", h.name)
		h.powerOff()
	}
}

func (s *site) startNode() {
	if off := slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool { return h.worker != nil }); len(off) > 0 {
		off[s.r.IntN(len(off))].powerOn()
	}
}

func (s *site) stopAll() {
	for _, h := range s.hosts {
		h.powerOff()
	}
}

func (s *site) startSome() {
	for _, h := range s.hosts {
		if s.chance(0.6) {
			h.powerOn()
		}
	}
}

func (s *site) cutPower() {
	s.count(powerCut, "")
	s.stopAll()
	s.startSome()
}

// forceQuorum continues the cluster from the Raft log of one node. That log is outdated if the node was off.
func (s *site) forceQuorum() {
	h, was := s.anyHost(), s.record().Config
	s.stopAll()
	if h.snapshot == nil {
		return
	}
	s.count(forcedQuorum, "%s", h.name)
	s.continueFrom(h.systemDisk)
	if c := &s.record().Config; c.Epoch != was.Epoch {
		s.seen[outdatedQuorum]++
	}
	raise := func(counter uint64) uint64 { return fsm.Raise(counter, s.wall()) }
	s.index, s.life = raise(s.index), s.next()
	s.state.RollBack(s.index, raise)
	s.logf("the record becomes %s", describe(&s.record().Config))
	h.life = s.life
	s.fenceAbsent()
	h.powerOn()
}

func (s *site) takeImages() {
	s.logf("images are taken of the system disks")
	s.images = nil
	for _, h := range s.hosts {
		s.images = append(s.images, s.systemDiskOf(h))
	}
}

// restoreImages restores all system disks. The cluster continues from the newest log among them.
func (s *site) restoreImages() {
	s.count(imagesRestored, "")
	s.stopAll()
	newest := s.images[0]
	for i, h := range s.hosts {
		h.systemDisk = s.images[i]
		if h.life > newest.life || h.life == newest.life && h.index > newest.index {
			newest = h.systemDisk
		}
	}
	s.continueFrom(newest)
	s.after(s.between(300*time.Millisecond, 2*time.Second), s.fenceAbsent)
	s.startSome()
}

func (s *site) loseDataDisk() {
	h := s.victim()
	s.count(dataDiskLost, "%s", h.name)
	h.powerOff()
	h.files, h.spare = &replicaFiles{}, nil
	s.flushed = slices.DeleteFunc(s.flushed, s.isLostWithDisk)
	s.replaceNode(h, s.chance(0.5))
}

// isLostWithDisk reports whether the loss of a data disk has destroyed the write to block b, and counts that.
func (s *site) isLostWithDisk(b int64) bool {
	switch {
	case s.hasCopy(b, func(f *replicaFiles) bool { return !f.removed && !f.isNew() }):
		return false
	case s.hasCopy(b, func(f *replicaFiles) bool { return !f.removed }):
		s.seen[leftInNewReplica]++
	case s.hasCopy(b, anyReplica):
		s.seen[leftInRemovedReplica]++
	default:
		s.seen[writeDestroyed]++
	}
	return true
}

func anyReplica(*replicaFiles) bool { return true }

func (s *site) loseSystemDisk() {
	h, rename := s.victim(), s.chance(0.5)
	if rename {
		s.count(nodeRenamed, "%s", h.name)
	} else {
		s.count(systemDiskLost, "%s", h.name)
	}
	h.powerOff()
	s.replaceNode(h, rename)
}

// replaceNode reinstalls the machine h. "node replace" removes its replica only if another replica serves the volume.
func (s *site) replaceNode(h *host, rename bool) {
	s.fenceAbsent()
	s.wait(s.between(0, 4*time.Second))
	if s.primary() != nil {
		s.remove(h.name)
	}
	h.systemDisk = systemDisk{name: h.name}
	if rename {
		h.name = s.unique(h.name[:1])
	}
	if s.chance(0.5) {
		h.powerOn()
	}
}

func (s *site) removeReplica() {
	members := s.record().Config.Members()
	if node := members[s.r.IntN(len(members))]; s.assess().MayRemove(node) {
		s.remove(node)
	} else {
		s.count(removalRefused, "%s", node)
	}
}

func (s *site) remove(node string) {
	if s.commit(storage.ReplicaRemove{Request: s.unique("remove"), UUID: s.volume, Node: node}) != nil {
		return
	}
	s.count(replicaRemoved, "%s", node)
	for _, h := range s.hosts {
		h.files.removed = h.files.removed || h.name == node
	}
}

func (s *site) addReplica() {
	for _, h := range s.running() {
		if s.primary() != nil && len(s.record().Config.Members()) < 3 && !s.record().Shown(h.name) &&
			s.commit(storage.ReplicaAdd{Request: s.unique("add"), UUID: s.volume, Node: h.name}) == nil {
			s.count(replicaAdded, "%s", h.name)
			return
		}
	}
}

// promoteAny runs "volume recover --from" for any node that has a replica, whether or not that is the best one.
func (s *site) promoteAny() {
	up := slices.DeleteFunc(s.running(), func(h *host) bool { return h.files.disk == nil })
	if len(up) == 0 {
		s.startNode()
		return
	}
	var givenUp []string
	if s.chance(0.5) {
		givenUp = s.record().Config.Members()
	}
	s.fenceAbsent()
	s.wait(100 * time.Millisecond)
	h := up[s.r.IntN(len(up))]
	if err := s.volumeForce(h.name, givenUp); err != nil {
		s.count(promotionRefused, "%s: %v", h.name, err)
	}
}

// completeCopy returns a random complete copy and its host, or nil.
func (s *site) completeCopy() (owner *host, chosen *replicaFiles) {
	n := 0
	for _, h := range s.hosts {
		for _, f := range append([]*replicaFiles{h.files}, h.spare...) {
			if !f.complete || f.removed {
				continue
			}
			n++
			if s.r.IntN(n) == 0 {
				owner, chosen = h, f
			}
		}
	}
	return owner, chosen
}

// checkContinuation chooses a complete copy, and stops most of the other nodes. If the volume is then down, a command
// must continue it from that copy. The operator may have to stop the remaining nodes first.
func (s *site) checkContinuation() {
	h, f := s.completeCopy()
	if h == nil {
		return
	}
	if known := f.known().Config; f == h.files && f.node != h.name && slices.Contains(known.Members(), h.name) {
		// The metadata does not name its own node, so the product takes this disk for that of another member.
		s.count(nameOfAnotherMember, "%s", h.name)
		return
	}
	s.logf("the volume is to continue from %s with %s", h.name, f)
	var err error
	for _, share := range []float64{0.7, 1} {
		for _, other := range s.hosts {
			if other != h && s.chance(share) {
				other.powerOff()
			}
		}
		h.powerOn()
		s.fenceAbsent()
		if s.awaitServed(serveTime) || !f.complete {
			s.count(continuedByItself, "")
			return
		}
		if err = s.continueWith(h, f); err == nil {
			return
		}
	}
	s.check(copyContinues, false, "%s has %s, and the record has %s: %v", h.name, f, describe(&s.record().Config), err)
}

// continueWith runs "volume recover --from" for the copy f on h, and checks that the volume then has its flushed writes.
func (s *site) continueWith(h *host, f *replicaFiles) (err error) {
	want := slices.DeleteFunc(slices.Clone(s.flushed), func(b int64) bool { return !f.has(b) })
	outcome := continuedFromReplica
	if h.files == f {
		err = s.volumeForce(h.name, s.record().Config.Members())
	} else {
		outcome, err = continuedFromSpare, s.exchange(h, f)
	}
	if err != nil {
		return err
	}
	s.count(outcome, "%s", h.name)
	if !s.awaitServed(serveTime) {
		s.check(copyContinues, false, "the command for %s has succeeded, but the volume is not served", h.name)
		return nil
	}
	missing := slices.DeleteFunc(want, s.primary().w.files.has)
	s.check(copyContinues, len(missing) == 0, "the volume is missing the blocks %v of %s", missing, h.name)
	return nil
}
