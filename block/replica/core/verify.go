package core

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// This file compares replicas range by range and makes them equal.
//
// A resync copies from the primary, because the other replica is known to be missing data. A Verify
// finds unrecorded differences between replicas that should be equal, so the primary's data is no
// more trustworthy than any other. A replica whose own data is damaged reports that itself. Among
// the remaining replicas, data held by more than half of all replicas wins. Without such a
// majority, the difference is reported and left in place until an operator chooses the correct
// replica.

// maxCopyGap is the longest run of equal bytes that is copied anyway to avoid starting a new range.
const maxCopyGap = 16 << 10

// FUA is the flag for a Write that must be durable on completion. Its value equals block.FUA.
const FUA uint8 = 1

// verificationState is the state of comparing the in-sync replicas with each other.
type verificationState struct {
	// authority is the node whose replica an operator has declared correct, or "".
	authority string
	// keepDisputed is the value of KeepDisputed.
	keepDisputed bool
	// unresolved is the number of differing bytes that the running verification left unchanged.
	unresolved int64
	// repaired is the number of local bytes that this process has replaced with data from another
	// replica, during a verification or after a read error.
	repaired int64
}

// Compare starts a verification of the replicas, which Ops of kind Verify then carry out. from is
// the in-sync replica that an operator has declared correct wherever replicas differ, or "".
func (m *Member) Compare(from string) {
	m.verification.authority, m.verification.unresolved = from, 0
}

// KeepDisputed sets whether a verification only reports the readable blocks that the choice in Compare
// alone would overwrite, so that the caller can set those replicas aside. It applies from cluster format 4.
func (m *Member) KeepDisputed(keep bool) { m.verification.keepDisputed = keep }

// Differing returns the number of differing bytes that the verification left unchanged because it
// could not determine which replica is correct.
func (m *Member) Differing() int64 { return m.verification.unresolved }

// replicaDigests is one replica's contents in a range, as a digest for each SumSize block. It has
// no digests if the replica cannot read all of the blocks.
type replicaDigests struct {
	p    *peer // nil for the local replica
	sums []digest
}

// verify requests the checksums of a range from every in-sync replica. Writes to the range wait.
func (m *Member) verify(t *task) {
	copies := []replicaDigests{{}}
	for _, p := range m.peers {
		if p.mode == inSync {
			copies = append(copies, replicaDigests{p: p})
		}
	}

	t.replicas = uint8(len(copies))
	units := int((t.end - t.off + SumSize - 1) / SumSize)
	left, lost := len(copies), false
	said := func(i int, sums []uint32) {
		copies[i].sums = digests(sums, t.end-t.off)
		if left--; left > 0 || t.canceled {
			return
		}
		if lost {
			m.finishVerify(t, 0, ErrMedium)
			return
		}
		m.repairDifferences(t, copies, units)
	}

	for i := 1; i < len(copies); i++ {
		m.sendRequest(copies[i].p, Message{Type: MsgAsk, Kind: Sum, Off: t.off, Len: t.end - t.off}, func(a *Message) {
			if a == nil {
				lost = true
				said(i, nil)
				return
			}
			said(i, a.Sums)
		})
	}
	m.runAction(Action{Kind: Sum, Off: t.off, Len: t.end - t.off}, func(r Result) { said(0, r.Sums) })
}

// finishVerify completes a Verify. After ErrMedium, the runner tries smaller ranges to locate the
// damage, or retries in case a replica was dropped during the comparison.
func (m *Member) finishVerify(t *task, differ int64, err error) {
	m.unlock(t)
	m.ready().Answers = append(m.ready().Answers, Answer{ID: t.op, Err: err, Differ: differ, Replicas: int(t.replicas)})
	t.op = 0
	m.freeTask(t)
}

// correctReplica returns the index of a replica that has the correct data for block i, or -1 if
// this cannot be determined. word is the index of the replica chosen by an operator, or -1.
func correctReplica(copies []replicaDigests, i, word int) int {
	if word >= 0 && copies[word].sums != nil {
		return word
	}
	if mutation.Off(mutation.ReplicaHearsCopies) && copies[0].sums != nil {
		return 0
	}
	best, votes, readable := -1, 0, 0
	for k := range copies {
		if copies[k].sums == nil {
			continue
		}
		readable++
		n := 0
		for _, c := range copies {
			if c.sums != nil && c.sums[i].is(copies[k].sums[i]) {
				n++
			}
		}
		if n > votes {
			best, votes = k, n
		}
	}
	if votes == readable || 2*votes > len(copies) {
		return best
	}
	return -1
}

// FormatWithSetAside is the first cluster format in which every node can set a replica aside.
const FormatWithSetAside = 4

// keepsOtherVersions reports whether KeepDisputed leaves block i unchanged, because no majority
// confirms the version of the chosen replica.
func (m *Member) keepsOtherVersions(copies []replicaDigests, i, chosen int) bool {
	if !m.verification.keepDisputed || m.format < FormatWithSetAside {
		return false
	}
	majority := correctReplica(copies, i, -1)
	return majority < 0 || !copies[majority].sums[i].is(copies[chosen].sums[i])
}

// repairPlan lists the transfers that make the replicas of a range equal.
type repairPlan struct {
	pull               [][]Range // by replica: ranges to copy from it to the local replica
	push               [][]Range // by replica: ranges to copy to it from the local replica, after take
	differ, unresolved int64
}

// needsPull reports whether the local replica has incorrect data.
func (p *repairPlan) needsPull() bool {
	return slices.ContainsFunc(p.pull, func(rs []Range) bool { return len(rs) > 0 })
}

func (m *Member) planRepair(t *task, copies []replicaDigests, units, word int) repairPlan {
	p := repairPlan{pull: make([][]Range, len(copies)), push: make([][]Range, len(copies))}
	for i := range units {
		off := t.off + int64(i)*SumSize
		r := Range{off, min(SumSize, t.end-off)}
		good := correctReplica(copies, i, word)
		if good < 0 || good == word && m.keepsOtherVersions(copies, i, word) {
			p.differ, p.unresolved = p.differ+r.Len, p.unresolved+r.Len
			continue
		}
		wrong := false
		for k, c := range copies {
			if c.sums != nil && c.sums[i].is(copies[good].sums[i]) {
				continue
			}
			wrong = true
			if k == 0 {
				p.pull[good] = extend(p.pull[good], r, 0)
			} else {
				p.push[k] = extend(p.push[k], r, 0)
			}
		}
		if wrong {
			p.differ += r.Len
		}
	}
	return p
}

// repairDifferences repairs what can be repaired and counts the remaining differences.
func (m *Member) repairDifferences(t *task, copies []replicaDigests, units int) {
	word, damaged, readable := -1, false, false
	for k, c := range copies {
		if m.verification.authority != "" && (k == 0 && m.verification.authority == m.opts.Node ||
			k > 0 && m.verification.authority == c.p.node) {
			word = k
		}
		damaged, readable = damaged || c.sums == nil, readable || c.sums != nil
	}
	switch {
	case word < 0 && m.verification.authority != "":
		m.finishVerify(t, 0, fmt.Errorf("the replica on %s is no longer in sync", m.verification.authority))
		return
	case damaged && units > 1:
		m.finishVerify(t, 0, ErrMedium)
		return
	case !readable:
		// The block may only be unverifiable on every replica after a crash, which sums handles.
		m.localDigests(t, t.whole(), func(sums []digest, ok bool) {
			if !ok {
				m.finishVerify(t, 0, ErrMedium)
				return
			}
			copies[0].sums = sums
			m.repairDifferences(t, copies, units)
		})
		return
	}

	p := m.planRepair(t, copies, units, word)
	if p.needsPull() {
		if !t.excl {
			// The local replica will change, so nothing may read the range in the meantime,
			// especially not a resync. Repeat the comparison under an exclusive lock.
			m.unlock(t)
			t.excl = true
			m.lock(t)
			return
		}
		if m.pendingCAS != nil {
			m.finishVerify(t, 0, ErrMedium) // the pending CAS may add a replica that has the same bad data
			return
		}
	}

	m.pullRepairs(t, copies, &p, func(ok bool) {
		if !ok {
			m.finishVerify(t, 0, ErrMedium)
			return
		}
		m.pushRepairs(t, copies, &p, func(ok bool) {
			if !ok {
				m.finishVerify(t, 0, ErrMedium)
				return
			}
			m.verification.unresolved += p.unresolved
			m.finishVerify(t, p.differ, nil)
		})
	})
}

// pullRepairs copies the correct data from other replicas to the local one, and checks the result
// against their checksums. It handles the end of the term like fetch.
func (m *Member) pullRepairs(t *task, copies []replicaDigests, p *repairPlan, then func(ok bool)) {
	if !p.needsPull() {
		then(true)
		return
	}
	left, all := 1, true
	done := func(ok bool) {
		all = all && ok
		if left--; left > 0 || t.canceled {
			return
		}
		if !all {
			then(false)
			return
		}
		m.runAction(Action{Kind: Sum, Off: t.off, Len: t.end - t.off}, func(r Result) {
			if !t.canceled {
				then(r.Err == nil && p.pullSucceeded(t, copies, digests(r.Sums, t.end-t.off)))
			}
		})
	}

	m.markDirtyForAbsent(slices.Concat(p.pull...), func(ok bool) {
		if t.canceled {
			return
		}
		for k, rs := range p.pull {
			for _, x := range rs {
				if !ok {
					break
				}
				left++
				m.sendRequest(copies[k].p, Message{Type: MsgAsk, Kind: Read, Off: x.Off, Len: x.Len}, func(a *Message) {
					switch {
					case t.canceled:
					case a == nil || a.Err != "":
						done(false)
					default:
						m.restore(t, x, a.Data, done)
					}
				})
			}
		}
		done(ok)
	})
}

// pullSucceeded reports whether the local digests now match those of the source replicas.
func (p *repairPlan) pullSucceeded(t *task, copies []replicaDigests, now []digest) bool {
	for k, rs := range p.pull {
		for _, x := range rs {
			for i := (x.Off - t.off) / SumSize; i < (x.Off+x.Len-t.off+SumSize-1)/SumSize; i++ {
				if i >= int64(len(now)) || !now[i].is(copies[k].sums[i]) {
					return false
				}
			}
		}
	}
	return true
}

// markDirtyForAbsent marks ranges that are about to change locally in the dirty maps of the absent
// replicas, so that they are compared on return. A replica that was about to join the in-sync set
// is dropped and treated the same way.
func (m *Member) markDirtyForAbsent(rs []Range, then func(ok bool)) {
	for _, p := range m.peers {
		if p.mode == joining {
			m.dropPeer(p, "the resync source is being repaired, so the resync must be repeated", 0)
		}
	}
	p := &Persist{Sync: true}
	for peer, d := range m.resync.dirtyMaps {
		d.markAll(rs)
		p.Mark = append(p.Mark, Mark{Peer: peer, Since: d.since, Ranges: rs})
	}
	if len(p.Mark) == 0 {
		then(true)
		return
	}
	sortMarks(p.Mark)
	m.persist(p, func(r Result) { then(r.Err == nil) })
}

// pushRepairs overwrites the incorrect ranges of the other replicas with the local data.
func (m *Member) pushRepairs(t *task, copies []replicaDigests, p *repairPlan, then func(ok bool)) {
	steps := newCountdown(t, then)
	for k, rs := range p.push {
		if len(rs) > 0 {
			steps.add()
			m.transfer(copies[k].p, t, rs, func(n int64, ok bool) {
				copies[k].p.repaired += n
				steps.done(ok)
			})
		}
	}
	steps.done(true)
}

// syncRangeOnAll makes the range x of every replica in the effective set equal to the local
// replica. It reads the local range only once, because reading may repair it. then receives the
// replicas that could not be made equal, and whether the local replica was readable. It is not
// called if the term has ended.
func (m *Member) syncRangeOnAll(t *task, x Range, then func(unequal []*peer, readable bool)) {
	t.unequal = true
	m.localDigests(t, x, func(mine []digest, readable bool) {
		var unequal []*peer
		left := 1
		done := func() {
			if left--; left == 0 && !t.canceled {
				then(unequal, readable)
			}
		}
		for _, p := range m.peers {
			if p.mode != inSync && p.mode != joining {
				continue
			}
			left++
			m.syncRangeWith(p, t, x, func(then func([]digest, bool)) { then(mine, readable) }, func(_ int64, ok bool) {
				if !ok {
					unequal = append(unequal, p)
				}
				done()
			})
		}
		done()
	})
}

// syncRangeWith makes the range x of p equal to the local replica, whose checksums it obtains from the
// function own. t has locked the range, so earlier writes reach p before the checksum request, and later
// ones after it.
func (m *Member) syncRangeWith(p *peer, t *task, x Range, own func(then func([]digest, bool)),
	then func(differ int64, ok bool)) {
	var mine, its []digest
	left, failed := 2, false
	compare := func() {
		if left--; left > 0 || t.canceled {
			return
		}
		if failed {
			then(0, false)
			return
		}
		rs := differing(x.Off, x.Off+x.Len, mine, its)
		if len(rs) == 0 {
			then(0, true)
			return
		}
		m.resume(t, func() { m.transfer(p, t, rs, then) })
	}
	m.sendRequest(p, Message{Type: MsgAsk, Kind: Sum, Off: x.Off, Len: x.Len}, func(a *Message) {
		if a == nil {
			failed = true
		} else {
			its = digests(a.Sums, x.Len) // nil if p cannot read the range, so all of it is copied
		}
		compare()
	})
	own(func(sums []digest, ok bool) {
		mine, failed = sums, failed || !ok
		m.park(t)
		compare()
	})
}

// localDigests computes the local checksums of the range x, which t has locked. Damaged blocks are
// first fetched from another replica, possibly the one that is being made equal. Blocks that the
// store cannot verify after a crash also count as damaged, and are accepted unchanged only if no
// other replica has them. It handles the end of the term like fetch.
func (m *Member) localDigests(t *task, x Range, then func(sums []digest, ok bool)) {
	a := Action{Kind: Sum, Off: x.Off, Len: x.Len}
	m.runAction(a, func(r Result) {
		if t.canceled {
			return
		}
		m.offerOutdated(t, r.Unverified, func(ok bool) {
			switch {
			case !ok:
				then(nil, false)
			case r.Err == nil:
				then(digests(r.Sums, x.Len), true)
			default:
				m.digestsAfterRepair(t, a, r, then)
			}
		})
	})
}

// digestsAfterRepair is the rest of localDigests if the Sum a has failed with r.
func (m *Member) digestsAfterRepair(t *task, a Action, r Result, then func(sums []digest, ok bool)) {
	bad := r.Bad
	if len(bad) == 0 {
		bad = []Range{{a.Off, a.Len}}
	}
	left := len(bad)
	for _, part := range bad {
		m.fetchEach(t, part, len(r.Unverified) > 0, func() {
			if left--; left > 0 || t.canceled {
				return
			}
			a.Flags = AsItIs
			m.runAction(a, func(r Result) {
				if !t.canceled {
					then(digests(r.Sums, a.Len), r.Err == nil)
				}
			})
		})
	}
}

// markInDoubt marks as in doubt the ranges that the store cannot verify. Like the extents of the
// activity log, they are compared before this replica serves or joins the in-sync set. Their
// extents may already have left the log.
func (m *Member) markInDoubt(rs []Range) {
	for _, r := range rs {
		m.holdExtents(r.Off, r.Off+r.Len, nil)
		m.writes.ring.q = append(m.writes.ring.q, ringEntry{off: r.Off, end: r.Off + r.Len})
	}
	m.moveRingToDoubts()
}

// differing returns the parts of a range whose digests differ.
func differing(off, end int64, a, b []digest) []Range {
	var out []Range
	for i := range a {
		if i < len(b) && a[i].is(b[i]) {
			continue
		}
		o := off + int64(i)*SumSize
		out = extend(out, Range{o, min(SumSize, end-o)}, maxCopyGap)
	}
	return out
}
